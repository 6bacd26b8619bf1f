"""WATCH from several clients: EXEC is refused exactly when the other server refuses it."""
import time

from . import writes
from .comparison import CLIENTS

TRANSACTION = ["MULTI", "INCR {w}commits", "EXEC"]
INTERLEAVINGS, STEPS = 60, 30


def run(comparison, random):
    for command in writes.commands_for(comparison.oracle_name):
        for key in sorted(set(command.split()) & set(writes.KEYS)):
            change = random.choice([[command], ["MULTI", command, "EXEC"], [writes.in_script(command)]])
            between_watch_and_exec(comparison, key, change)
    for change in (["FLUSHDB"], ["FLUSHALL"], ["SET @n 1", "DEL @n"], ["INCR @s", "DECR @s"], ["MULTI", "DEL @s", "DISCARD"],
                   ["MULTI", "DEL @s", "GET", "EXEC"]):
        for key in ("@s", "@n"):
            between_watch_and_exec(comparison, key, change)
    for change in (["SELECT 1", "SET @s 1", "FLUSHDB", "SELECT 0"], ["MOVE @s 1"], ["COPY @s @s DB 2"]):
        between_watch_and_exec(comparison, "@s", change)
    comparison.case("WATCH of 200 keys while 5000 others are written", busy_database)
    comparison.case("WATCH of a key that expires", expiry)
    for _ in range(INTERLEAVINGS):
        steps = [(0, ["FLUSHDB"]), *((random.randrange(CLIENTS), random_step(random)) for _ in range(STEPS))]
        steps += [(index, TRANSACTION) for index in range(CLIENTS)]
        comparison.case(str(steps), lambda clients: [clients[index].run(*commands) for index, commands in steps])


def between_watch_and_exec(comparison, key, change):
    """One client watches a key, and another one sends the commands of `change`."""

    def observe(clients):
        watcher, writer = clients[comparison.cases % 2], clients[2 + comparison.cases // 2 % 2]
        watcher.run(*writes.prefixed("{w}", [f"DEL @commits {' '.join(writes.KEYS)}", *writes.SETUP, f"WATCH {key}"]))
        return writer.run(*writes.prefixed("{w}", change)) + watcher.run(*TRANSACTION, "GET {w}commits")

    comparison.case(f"WATCH {key}; another client: {change}", observe)


def busy_database(clients):
    clients[0].call("DEL", "{w}commits")
    for client in clients[1:]:
        client.call("WATCH", *(f"{{w}}watched{number}" for number in range(200)))
    clients[0].run(*(["SET", f"{{w}}other{number}", 1] for number in range(5000)))
    return [client.run(*TRANSACTION) for client in clients[1:]]


def expiry(clients):
    # On a slow machine the key may be gone before WATCH has run: then it gets more time.
    millis = 50
    while clients[0].run("UNWATCH", "DEL {w}commits", f"SET {{w}}s 1 PX {millis}", "WATCH {w}s", "EXISTS {w}s")[-1] == b":0\r\n":
        millis *= 2
    # No command looks at the key meanwhile, since that would remove it.
    time.sleep(millis / 1000 + 0.05)
    clients[1].call("WATCH", "{w}s")
    return clients[0].run(*TRANSACTION) + clients[1].run(*TRANSACTION)


def random_step(random):
    key, other = (f"{{w}}{random.randrange(6)}" for _ in range(2))
    return random.choice([
        [f"WATCH {key}"], [f"WATCH {key} {other}"], [f"WATCH {key}", f"GET {key}"], ["UNWATCH"], ["MULTI", "DISCARD"], ["RESET"],
        [f"INCR {key}"], [f"DEL {key}"], [f"RENAME {key} {other}"], ["MULTI", f"INCR {key}", "EXEC"], ["MULTI", "EXEC"],
        ["MULTI", f"GET {key}", "EXEC"], ["MULTI", "UNWATCH", "PING", "EXEC"], ["MULTI", "GET", "EXEC"], TRANSACTION,
    ])
