"""Blocking commands on keys of several nodes: one client waits, and another one writes."""
import random
import time

from ... import require
from .comparison import Client, Comparison

KEYS = ["a", "b", "c", "d", "e"]
PATIENCE_S = 30


def run(comparison: Comparison, source: random.Random) -> None:
    for number in range(120):
        keys = source.sample(KEYS, source.randint(2, 4))
        setup, command, write = source.choice([lists, sorted_sets, streams, groups])(source, keys)
        # The transaction fills several keys at once, so the order of the keys in the command decides.
        writes = ["MULTI", *(write.format(key) for key in source.sample(keys[:1] if "MOVE" in command else keys, 1) + keys[1:2]), "EXEC"]
        contents = [f"EXISTS {key}" for key in KEYS] + [f"XPENDING {key} g" for key in KEYS] + [f"LRANGE {key} 0 -1" for key in KEYS]

        def observe(clients: list[Client]) -> list[bytes]:
            waiter, writer = clients[number % 4], clients[(number + 1) % 4]
            writer.run(f"DEL {' '.join(KEYS)}", *setup)
            waiter.connection.send([[word.encode() for word in command.split()]])
            await_blocked(waiter)
            writer.run(*writes)
            return [waiter.connection.reply(), *writer.run(*contents)]

        comparison.case(f"{command} ; {' ; '.join(writes)}", observe)


def await_blocked(waiter: Client) -> None:
    """Waits until a client of the waiter's node is blocked."""
    deadline = time.monotonic() + PATIENCE_S
    observer = Client(waiter.connection.port)
    while b" flags=b " not in observer.call("CLIENT", "LIST"):
        require(time.monotonic() < deadline, "no client is blocked")
    observer.connection.close()


def lists(source: random.Random, keys: list[str]) -> tuple[list[str], str, str]:
    names = " ".join(keys)
    commands = [f"BLPOP {names} 0", f"BRPOP {names} 0", f"BLMPOP 0 {len(keys)} {names} RIGHT COUNT 2",
                f"BLMOVE {keys[0]} {keys[1]} LEFT RIGHT 0"]
    return [], source.choice(commands), "RPUSH {0} {0}1 {0}2 {0}3"


def sorted_sets(source: random.Random, keys: list[str]) -> tuple[list[str], str, str]:
    names = " ".join(keys)
    return [], source.choice([f"BZPOPMIN {names} 0", f"BZMPOP 0 {len(keys)} {names} MAX COUNT 5"]), "ZADD {0} 1 {0}1 2 {0}2"


def streams(_source: random.Random, keys: list[str]) -> tuple[list[str], str, str]:
    return [f"XADD {key} 1-1 old 1" for key in keys], f"XREAD BLOCK 0 STREAMS {' '.join(keys)}{' 1-1' * len(keys)}", "XADD {0} 2-* new {0}"


def groups(_source: random.Random, keys: list[str]) -> tuple[list[str], str, str]:
    command = f"XREADGROUP GROUP g me COUNT 1 BLOCK 0 STREAMS {' '.join(keys)}{' >' * len(keys)}"
    return [f"XGROUP CREATE {key} g 0 MKSTREAM" for key in keys], command, "XADD {0} 2-* new {0}"
