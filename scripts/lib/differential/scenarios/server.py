"""Settings and commands on the server."""
import re

from ... import programs
from ...processes import Processes
from ...resp import slot_of
from ...servers import CLUSTER_OFFSET, start_redis
from .comparison import Client

CALL = "EVAL 'return redis.call(unpack(ARGV))' 1 k"


def channels(clients):
    clients[3].run("SUBSCRIBE news")
    replies = []
    for client in clients[:3]:
        for request in "PUBSUB NUMSUB news x", "PUBSUB CHANNELS n*", "PUBSUB NUMPAT", "PUBSUB CHANNELS a b", "PUBLISH x y":
            replies += client.run(f"{CALL} {request}", "MULTI", request, "SET k v", f"{CALL} {request}", "EXEC")
    return replies + clients[3].run("RESET")


def monitor(clients):
    lines = clients[3].run("MULTI", "MONITOR", "EXEC", "MONITOR")
    for client in clients[:3]:
        # Alone: Redis 8.8 does not answer a failed AUTH behind unsent replies.
        client.run("AUTH u p")
        client.run(["set", "k", bytes(range(256))], "CONFIG GET x", "nosuch", f"{CALL} INCR k", "SELECT 1", f"{CALL} GET k",
                   "SELECT 0", "MULTI", "DEL k", f"{CALL} INCR k", "PING", "exec", "MULTI", "GET k", "DISCARD", "MGET a b c", "ECHO end")
        while b'"end"' not in (line := clients[3].connection.reply()):
            lines.append(re.sub(rb"^\+\d+\.\d{6}|127\.0\.0\.1:\d+", b"", line))
    return lines + clients[3].run("GET k", "RESET")


def slot_stats(comparison):
    """Compares the cluster port of a slot's owner with a Valkey in cluster mode, which the oracle is not."""
    slot = slot_of(b"stats")
    commands = ["FLUSHALL", "MSET {stats}a 1 {stats}b 2", *(f"CLUSTER SLOT-STATS {it}" for it in (
        f"SLOTSRANGE {slot} {slot}", "ORDERBY key-count LIMIT 1", "orderby KEY-COUNT desc limit 1", "SLOTSRANGE 2 1", "SLOTSRANGE 0 16384",
        "SLOTSRANGE 1", "ORDERBY cpu-usec", "ORDERBY key-count LIMIT 0", "ORDERBY key-count ASC DESC", "nosuch 1")), "FLUSHALL"]
    nodes = (Client(it.connection.port + CLUSTER_OFFSET) for it in comparison.ours)
    owner = next(it for it in nodes if it.call("EXISTS", "stats")[:1] == b":")
    with Processes() as processes:
        process = start_redis(processes, programs.server("valkey"), "--cluster-enabled", "yes")
        valkey = Client(process.port)
        valkey.call("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
        process.wait_for("serve its slots", lambda: valkey.call("EXISTS", "stats")[:1] == b":")
        for hello in "HELLO 2", "HELLO 3":
            comparison.expect(f"CLUSTER SLOT-STATS after {hello}", owner.run(hello, *commands)[1:], valkey.run(hello, *commands)[1:])


def run(comparison, random):
    if not comparison.unsharded and b"annulet_version" in comparison.ours[0].call("INFO"):
        slot_stats(comparison)
    comparison.case("MONITOR", monitor)
    comparison.same("CLIENT PAUSE x", "CLIENT PAUSE 100000 WRITE", "GET k", "MULTI", "GET k", "EXEC",
                    ["EVAL", "#!lua flags=no-writes\nreturn 1", 0], "CLIENT UNPAUSE", "CLIENT PAUSE 20", "DEL k")
    comparison.case("PUBSUB in scripts and transactions", channels)
    for name in "hash-max-ziplist-entries", "hash-max-ziplist-value", "list-max-ziplist-size", "zset-max-ziplist-value":
        default = comparison.theirs[0].call("CONFIG", "GET", name).split()[-1].decode()
        for value in "7", "-1", "1kb", "x", default:
            comparison.case(f"{name} {value}", lambda clients: clients[0].run(
                f"CONFIG SET {name} {value}", f"CONFIG GET {name.replace('ziplist', 'listpack')}"))
    for step in 1, 7, 10, 30, 100:
        # Through each node, so that all have the setting.
        comparison.case("the setting", lambda clients: [it.call("CONFIG", "SET", "stream-node-max-entries", step) for it in clients])
        for _ in range(20):
            adds = [f"XADD s {id} f v" for id in range(1, random.randrange(2, 250))]
            trims = [f"XTRIM s {random.choice(['MAXLEN', 'MINID'])} ~ {random.randrange(250)}"
                     f" {random.choice(['', 'LIMIT 0', 'LIMIT 25'])}" for _ in range(3)]
            comparison.same("DEL s", *adds, *trims, "XADD s MAXLEN ~ 5 999 f v", "XLEN s")
