"""Counts how often each command succeeded, so that none is compared with errors and missing keys only."""
import collections

EMPTY = (b"$-1\r\n", b"*-1\r\n", b"_\r\n", b"*0\r\n", b"~0\r\n", b"%0\r\n")
# A command should succeed once in so many commands of a run.
COMMANDS_EACH = 2000


class Coverage:
    """Numbers of replies that are neither errors nor empty, by the name of the command."""

    def __init__(self, names):
        self.counts = collections.Counter(dict.fromkeys(names, 0))

    def add(self, command, reply):
        if reply[:1] == b"-" or reply in EMPTY:
            return
        for length in (2, 1):
            name = b"|".join(command[:length]).decode("latin1").upper()
            if name in self.counts:
                self.counts[name] += 1
                return

    def rare(self, commands):
        """Those that succeeded less than they should in a run of so many commands, and how often."""
        rare = [(count, name) for name, count in self.counts.items() if count < commands / COMMANDS_EACH]
        return ", ".join(f"{name.lower()} {count}" for count, name in sorted(rare)) or "none"
