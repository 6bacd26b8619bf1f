"""Finds a short list of commands that shows a difference again."""
from . import compare, nested_commands

ATTEMPTS_MAX = 400


def minimise(new_pair, rules, history):
    """The shortest list found whose last command is answered differently; None when not even the whole one is."""
    attempts = 0

    def shows(commands):
        nonlocal attempts
        attempts += 1
        pair, split = new_pair(), nested_commands.ReplySplitter()
        try:
            for connection, command in commands:
                [ours], [theirs] = pair.exchange(connection, [command])
                found = split.of(connection, command, ours, theirs)
        finally:
            pair.close()
        quiet = compare.KnownDifferences(rules.rules)
        return not all(quiet.explain(*part) for part in found)

    last, before = history[-1:], history[:-1]
    # How far back one has to begin: twice as far each time.
    reach = 0
    while not shows(before[len(before) - reach :] + last):
        if reach >= len(before):
            return None
        reach = min(len(before), max(1, reach * 2))
    kept = before[len(before) - reach :]
    # Take away ever smaller pieces while the rest still shows it.
    piece = max(1, len(kept) // 2)
    while kept and attempts < ATTEMPTS_MAX:
        start, shorter = 0, False
        while start < len(kept) and attempts < ATTEMPTS_MAX:
            rest = kept[:start] + kept[start + piece :]
            if shows(rest + last):
                kept, shorter = rest, True
            else:
                start += piece
        if piece == 1 and not shorter:
            break
        piece = max(1, piece // 2)
    return kept + last
