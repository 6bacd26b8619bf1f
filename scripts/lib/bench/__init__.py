"""The measurements of scripts/bench: one module in `parts` for each benchmark."""
