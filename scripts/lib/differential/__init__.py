"""The generator of commands and the comparisons of scripts/checks/differential."""
