"""The attacks and the checked load of scripts/hostile."""
