"""The attacks and the checked load of scripts/checks/hostile."""
