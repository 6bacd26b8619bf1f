"""The parts of scripts/checks/package."""
