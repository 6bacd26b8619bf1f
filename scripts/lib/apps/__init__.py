"""How scripts/apps installs and runs the applications of scripts/apps.d."""
