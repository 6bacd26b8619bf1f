"""Random commands that the seed decides, in batches for one connection after the other."""
import random

from . import grammar, command_filter
from .arguments import Arguments

# How often a template of a group has its turn, against one of another. Other groups run when they are asked for.
WEIGHTS = {
    "strings": 1, "hashes": 1, "lists": 1, "sets": 1, "sorted_sets": 1, "lex_sets": 1, "streams": 1, "keys": 1,
    "sort": 1, "keyspace": 0.5, "transactions": 0.7, "encodings": 0.1, "connections": 0.4, "server": 0.3, "unknown_commands": 0.1,
    "flushes": 0.02,
}  # fmt: skip
# That of commands without a template: see derived_templates.py.
OTHERS_WEIGHT = 0.5

# What transactions and scripts contain.
INSIDE = ("strings", "hashes", "lists", "sets", "sorted_sets", "lex_sets", "streams", "keys", "sort")

# Of so many commands one is broken: an argument more, one less, or another in its place.
BROKEN_ONE_IN = 16


class CommandGenerator:
    """An endless stream of batches."""

    def __init__(self, seed, only, connections, others=(), oracle_name=None):
        self.random = random.Random(seed)
        self.connections = connections
        weights = {only: 1} if only else WEIGHTS
        pairs = [(template, weight) for group, weight in weights.items() for template in grammar.load(group, oracle_name)]
        pairs += [([command], OTHERS_WEIGHT) for command in others]
        self.templates, self.weights = zip(*pairs, strict=True)
        inside = [template[0] for group in INSIDE for template in grammar.load(group, oracle_name)]
        self.arguments = Arguments(self.random, inside)
        self.begin()

    def begin(self):
        """Says that all connections are new."""
        self.fresh = set(range(self.connections))

    def connection(self):
        self.current = self.random.randrange(self.connections)
        return self.current

    def batch(self, commands_max):
        """Some commands for the connection chosen last; a few more than asked for when a template has several.

        Every other connection begins in RESP3.
        """
        batch = []
        if self.current in self.fresh:
            self.fresh.remove(self.current)
            if self.current % 2:
                batch.append((b"HELLO", b"3"))
        length = self.random.randint(1, commands_max)
        while len(batch) < length:
            [template] = self.random.choices(self.templates, self.weights)
            commands = [self.command(command, len(template) == 1) for command in template]
            if all(command_filter.is_comparable(command, len(template) > 1) for command in commands):
                batch += commands
        return batch

    def command(self, template, is_alone):
        words = self.arguments.fill(template)
        if is_alone and self.random.randrange(BROKEN_ONE_IN) == 0:
            words = self.broken(words)
        if self.random.randrange(8) == 0:
            words[0] = self.random.choice((words[0].lower(), words[0].capitalize()))
        return tuple(words)

    def broken(self, words):
        at = self.random.randint(1, len(words))
        match self.random.randrange(3):
            case 0 if at > 1:
                return words[: at - 1] + words[at:]
            case 1:
                return words[:at] + [self.arguments.thing()] + words[at:]
        return words[:at] + [self.arguments.thing()] + words[at + 1 :]
