"""Settings and commands on the server."""
import re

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


def run(comparison, random):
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
