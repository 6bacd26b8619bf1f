"""The modules of scripts/checks/dashboard."""
