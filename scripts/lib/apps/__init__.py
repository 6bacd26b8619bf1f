"""How scripts/checks/apps installs and runs the applications of scripts/checks/apps.d."""
