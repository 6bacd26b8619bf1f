"""A node at its memory limit: which commands, transactions and scripts are refused, and that those have no effect."""
import os
import time

from ... import Failed
from .. import compare
from . import writes

LIMIT = "32mb"
# Takes a server from far below its limit to far above it, however it counts memory.
BALLAST = [f"SETRANGE {{m}}ballast{number} 1000000 x" for number in range(40)]
BALLAST_KEYS = " ".join(command.split()[1] for command in BALLAST)
FLAGS = ["", "#!lua\n", *(f"#!lua flags={flags}\n" for flags in ("allow-oom", "no-writes", "no-writes,allow-oom", "allow-stale"))]
FIRST_CALLS = ["", "redis.call('GET', KEYS[1])", "redis.call('DEL', KEYS[1])", "redis.call('DEL', KEYS[1] .. 'none')",
               "redis.pcall('SET', KEYS[1], 1)", "redis.pcall('LPOP', KEYS[1])", "redis.call('PUBLISH', 'none', 1)"]
TIMEOUT_S = 20


def run(comparison, _random):
    comparison.same("CONFIG SET maxmemory-policy noeviction")
    on_a_full_node(comparison)
    for node in range(min(comparison.nodes, 2)):
        filling = f"for i = 0, {len(BALLAST) - 1} do redis.call('SETRANGE', '{{m}}ballast' .. i, 1000000, 'x') end"
        for commands in (["MULTI", *BALLAST, "INCR @n", "EXEC"], *([writes.in_script("INCR @n", it + filling)] for it in FLAGS[:2])):
            comparison.case(f"the limit is reached within {commands[-2:]}", lambda clients: crossing(clients[node], commands))
        for command in ("INCR @n", "DEL @s", *(writes.in_script("INCR @n", flags) for flags in FLAGS[:3])):
            comparison.case(f"the node fills up between {command!r} and EXEC", lambda clients: before_exec(clients, node, command))
    comparison.case("a small write after a large one was refused", after_a_refused_job)
    comparison.same("CONFIG SET maxmemory 0")


def requests(oracle_name):
    """Yields pipelines to send to a full node."""
    for command in writes.commands_for(oracle_name):
        yield [command]
        yield [writes.in_script(command, FIRST_CALLS[2])]
    for command in ("GET @s", "LPOP @l", "INCR @s"):
        yield from ([writes.in_script(command, flags + first)] for flags in FLAGS for first in FIRST_CALLS)
        yield from ([writes.in_script(command, flags).replace("EVAL", "EVAL_RO")] for flags in FLAGS)
        yield from (["MULTI", first, command, "EXEC"] for first in ("GET @t", "DEL @t", "SET @t 1"))
        yield from (["MULTI", "DEL @t", writes.in_script(command, flags), "EXEC"] for flags in FLAGS)


def on_a_full_node(comparison):
    cases = [(request, node) for request in requests(comparison.oracle_name) for node in range(min(comparison.nodes, 2))]
    for clients in (comparison.ours, comparison.theirs):
        for number in range(len(cases)):
            clients[0].run(*writes.prefixed(f"{{m}}{number}", writes.SETUP))
        fill(clients[0])
    for number, (request, node) in enumerate(cases):
        commands = writes.prefixed(f"{{m}}{number}", request + writes.READS)
        # Of a transaction only the reply to EXEC counts: the node that queues it need not be the one that is full.
        comparison.case(f"full, through node {node}: {request}", lambda clients: clients[node].run(*commands)[len(request) - 1 :])


def after_a_refused_job(clients):
    """Workers of a queue that its producers have filled need small writes to finish their jobs."""
    empty(clients[0])
    is_refused = any(clients[0].call("RPUSH", "{m}jobs", os.urandom(1_000_000))[:1] == b"-" for _ in BALLAST)
    return [is_refused, clients[1].call("SET", "{m}status", "done")]


def crossing(client, commands):
    empty(client)
    return client.run(*writes.prefixed("{m}", [*commands, f"EXISTS {BALLAST_KEYS} @n"]))


def before_exec(clients, node, command):
    """Returns the reply to EXEC, the keys after it, and whether its message was published."""
    client, subscriber, other = clients[node], clients[2], clients[3]
    empty(other)
    subscriber.call("SUBSCRIBE", "news")
    client.run(*writes.prefixed("{m}", [*writes.SETUP, "MULTI", "PUBLISH news queued", "LPOP @l", command]))
    fill(other)
    result, *keys = client.run("EXEC", *writes.prefixed("{m}", writes.READS))
    is_refused = result[:1] == b"-"
    if is_refused:
        client.call("PUBLISH", "news", "refused")
    message = compare.reply_to([b"SUBSCRIBE"], subscriber.connection)
    subscriber.connection.send([[b"UNSUBSCRIBE"]])
    while b"unsubscribe" not in subscriber.connection.reply():
        pass
    # The count that PUBLISH returns in a transaction is left out: see docs/reference/limits.md.
    return [result if is_refused else result.split(b"\r\n")[2:], message, *keys]


def fill(client):
    client.call("CONFIG", "SET", "maxmemory", 0)
    repeat_until(client, BALLAST, b":1000001\r\n")
    client.call("CONFIG", "SET", "maxmemory", LIMIT)
    repeat_until(client, ["SET {m}probe 1"], b"-OOM\r\n")


def empty(client):
    client.run(f"DEL {BALLAST_KEYS}", "FLUSHALL SYNC")
    repeat_until(client, ["SET {m}probe 1"], b"+OK\r\n")


def repeat_until(client, commands, reply):
    """Repeats the commands until each gets this reply: servers apply settings and free memory in the background."""
    deadline = time.monotonic() + TIMEOUT_S
    while (replies := set(client.run(*commands))) != {reply}:
        if time.monotonic() > deadline:
            raise Failed(f"port {client.connection.port} answers {commands[0]} with {replies}, not {reply}")
        time.sleep(0.01)
