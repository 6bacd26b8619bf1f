"""The checks of scripts/docs."""
