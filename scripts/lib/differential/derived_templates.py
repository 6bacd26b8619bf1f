"""Templates for the commands that no file in templates/ has, from what annulet's COMMAND says of them: a new command is compared
from its first day, if both servers have it. A template written by hand gets better arguments."""
from . import grammar
from .. import resp


def described(servers):
    """What annulet's COMMAND says of each command that both servers have, by its name: `GET`, `XGROUP|CREATE`."""
    ours, theirs = (commands(port) for port in (servers.annulet_ports[0], servers.oracle_port))
    return {name: entry for name, entry in ours.items() if name in theirs}


def commands(port):
    """Entries of COMMAND by their names."""
    connection = resp.Connection(port)
    found = {}
    for entry in map(resp.items, resp.items(connection.call(b"COMMAND"))):
        # A command with subcommands does nothing by itself.
        entries = list(map(resp.items, resp.items(entry[9]))) or [entry]
        found.update((name_of(entry), entry) for entry in entries)
    connection.close()
    return found


def others(described, written):
    """A template for each command with keys at fixed places, whose reply is defined and comes at once. `written` are the
    names that need none."""
    found = []
    for name, entry in described.items():
        arity, first, last, step = (int(entry[index][1:]) for index in (1, 3, 4, 5))
        wanted = first > 0 and name not in written and "|" not in name and b"nondeterministic" not in entry[7]
        if wanted and b"blocking" not in entry[2] and b"movablekeys" not in entry[2]:
            found.append(template(name, arity, first, last, step))
    return found


def template(name, arity, first, last, step):
    """A command as `grammar.parse` makes it: keys in one slot, any word for every other argument."""
    words = [name] + ["word"] * (abs(arity) - 1)
    for position in range(first, len(words) if last < 0 else last + 1, step):
        words[position : position + 1] = ["tagged"]
    if arity < 0:
        more = ["tagged"] + ["word"] * (step - 1) if last == -1 else ["word"]
        words.append((grammar.MAYBE, [more, more + more]))
    return words


def name_of(entry):
    return resp.decode(entry[0]).decode().upper()
