"""Values of every type and encoding, random writes, and the comparison of two servers."""
import contextlib
import random
import threading

from .. import Failed, resp, wait_until

FAR_MS = 4_102_444_800_000
DATABASES = (0, 1, 15)


def values(server, scale):
    """Commands that write every type in every encoding of `server`. Large values have about `scale` members."""
    noise = random.Random(1).randbytes
    yield from (["SET", f"string:{number}", value] for number, value in enumerate(
        ["", "text", 7, -300, 70_000, 2**40, "007", "a" * 100, noise(100), "b" * 100_000, noise(scale * 10)]))
    yield from (["SET", key, "unusual key"] for key in ["", 12, "k" * 300, b"\0\r\n\xff"])
    yield from (["SET", f"deadline:{at}", "v", "PXAT", at] for at in [FAR_MS, 33 * 10**12, 253_402_300_799_000])
    yield from (["PFADD", f"hll:{count}", *range(count)] for count in [3, scale])
    yield from [["SETBIT", "bitmap", 100_000, 1], ["GEOADD", "geo", 13.4, 52.5, "berlin"]]
    mixed = ["a", "", 0, 127, -1, 4095, -4097, 2**15, 2**23, 2**31, -2**63, "1.5"]
    shapes = {"small": mixed, "int16": [1, 2], "int32": [1, 2**20], "int64": [-1, 2**40], "long": [*mixed, "x" * 9000],
              "large": [*range(scale // 2), *(noise(30) for _ in range(scale // 2))]}
    if scale > 16:
        # Too long for one RESTORE.
        shapes["huge"] = [noise(40_000) for _ in range(30)]
        yield ["SET", "string:huge", noise(1_200_000), "PXAT", FAR_MS]
    scores = ["inf", "-inf", 0, 1, -2.5, 0.1, 1e300, 5e-324, 2**53]
    for shape, members in shapes.items():
        yield ["RPUSH", f"list:{shape}", *members]
        yield ["SADD", f"set:{shape}", *members]
        yield ["ZADD", f"zset:{shape}", *(word for at, it in enumerate(members) for word in (scores[at % len(scores)], it))]
        for name in ["hash"] if server == "redis7" else ["hash", "fields"]:
            yield ["HSET", f"{name}:{shape}", *(word for it in members for word in (it, it))]
        if server != "redis7":
            yield from (["HPEXPIREAT", f"fields:{shape}", FAR_MS + at, "FIELDS", 1, it] for at, it in enumerate(members[1:200]))
        key = f"stream:{shape}"
        for at, it in enumerate(members[-(scale // 8):], 1):
            yield ["XADD", key, f"{at}-{at % 3}", "field", it, *(["padding", noise(300)] if at % 5 else [])]
        yield from [["XGROUP", "CREATE", key, "workers", 0], ["XGROUP", "CREATE", key, "idle", "$"],
                    ["XGROUP", "CREATECONSUMER", key, "idle", "new"],
                    ["XREADGROUP", "GROUP", "workers", "one", "COUNT", 2, "STREAMS", key, ">"],
                    ["XREADGROUP", "GROUP", "workers", "two", "COUNT", 3, "STREAMS", key, ">"], ["XDEL", key, "2-2"]]
        yield from (["PEXPIREAT", f"{name}:{shape}", FAR_MS] for name in ["list", "stream"])
    yield from [["XGROUP", "CREATE", "stream:empty", "g", "$", "MKSTREAM"], ["XADD", "stream:trimmed", "MAXLEN", 0, "5-5", "f", "v"]]


def fill(connection, server, scale, databases=DATABASES):
    for db in databases:
        connection.pipeline([["SELECT", db], *values(server, scale if db == 0 else 16)])
    connection.query("SELECT", 0)


def random_writes(draw, server, is_cluster):
    """A few commands, of which some may fail. Their keys have one hash tag, except in commands that take keys of any slots."""
    tag = draw.randrange(8)

    def key(kind):
        return f"{{{tag}}}{kind}:{draw.randrange(3)}"

    word, short, stream = draw.randrange(20), draw.randrange(1, 30), key("x")
    choices = [
        ["SET", key("s"), word], ["SET", key("s"), word, "PX", short], ["SET", key("s"), word, "NX", "GET", "EX", 9000],
        ["SETEX", key("s"), 9000, word], ["GETEX", key("s"), "PERSIST"], ["GETEX", key("s"), "PX", short], ["GETDEL", key("s")],
        ["INCR", key("s")], ["INCRBYFLOAT", key("s"), 0.1], ["APPEND", key("s"), 1], ["SETRANGE", key("s"), 2, 5],
        ["BITOP", "XOR", key("b"), key("b"), key("s")], ["BITFIELD", key("b"), "INCRBY", "u5", word, 3],
        ["PEXPIRE", key(draw.choice("slhzt")), short], ["EXPIRE", key(draw.choice("slhzt")), 9000, draw.choice(["NX", "GT", "LT"])],
        ["PERSIST", key(draw.choice("slhzt"))], ["RENAME", key("l"), key("l")], ["COPY", key("h"), key("h"), "REPLACE"],
        ["RPUSH", key("l"), word, short], ["LMOVE", key("l"), key("l"), "LEFT", "RIGHT"], ["BLMPOP", 0.001, 1, key("l"), "LEFT"],
        ["LTRIM", key("l"), 0, 50], ["SORT", key("l"), "STORE", key("l")], ["SADD", key("t"), word, short], ["SPOP", key("t"), 2],
        ["SUNIONSTORE", key("t"), key("t"), key("t")], ["HSET", key("h"), word, short], ["HINCRBYFLOAT", key("h"), word, 0.5],
        ["HDEL", key("h"), word], ["ZINCRBY", key("z"), 0.1, word], ["ZPOPMIN", key("z")], ["GEOADD", key("z"), word, short, word],
        ["ZUNIONSTORE", key("z"), 2, key("z"), key("z"), "AGGREGATE", "MAX"], ["PFADD", key("p"), draw.random()],
        ["PFCOUNT", key("p")], ["PFMERGE", key("p"), key("p")], ["PUBLISH", "channel", word],
        ["XADD", stream, "*", "f", word], ["XADD", stream, "MAXLEN", "~", 20, "LIMIT", 200, "*", "f", word],
        ["XTRIM", stream, "MINID", "~", 5], ["XGROUP", "CREATE", stream, "g", 0, "MKSTREAM"],
        ["XREADGROUP", "GROUP", "g", word % 3, "COUNT", 2, "STREAMS", stream, ">"], ["XAUTOCLAIM", stream, "g", "c", 0, 0, "COUNT", 2],
        ["EVAL", "local id = redis.call('xpending', KEYS[1], 'g')[2]; return redis.call('xack', KEYS[1], 'g', id)", 1, stream],
        ["EVAL", "return redis.call('restore', KEYS[2], 9000000, redis.call('dump', KEYS[1]), 'replace')", 2, key("h"), key("h")],
    ]
    if server != "redis7":
        choices += [["HPEXPIRE", key("h"), short, "FIELDS", 2, word, short], ["HPERSIST", key("h"), "FIELDS", 1, word],
                    ["HEXPIRE", key("h"), 9000, draw.choice(["NX", "GT", "LT"]), "FIELDS", 2, word, short],
                    ["HSETEX", key("h"), "EX", 9000, "FIELDS", 1, word, short], ["HGETEX", key("h"), "PX", short, "FIELDS", 1, word]]
    if not is_cluster:
        # MOVE takes keys without a deadline, which may be a millisecond later on another node.
        choices += [["SELECT", draw.choice(DATABASES)], ["MOVE", f"m{word}", draw.choice(DATABASES)],
                    ["MSET", f"m{word}", 1, f"m{short}", 2], ["DEL", f"m{word}", f"m{short}"], ["COPY", f"m{word}", f"m{short}", "REPLACE"],
                    ["SUNIONSTORE", f"u{word}", f"u{word}", key("t")], ["BITOP", "XOR", f"b{word}", f"b{word}", key("s")]]
    commands = draw.choices(choices, k=8)
    return [["MULTI"], *commands, ["EXEC"]] if draw.random() < 0.3 else commands


@contextlib.contextmanager
def writing(ports, next_commands):
    """Sends `next_commands()` to each port again and again, and ignores errors. Yields a list of the sent batches' lengths."""
    stop, sent, failures = threading.Event(), [], []

    def write():
        try:
            connections = [resp.Connection(port) for port in ports]
            while not stop.is_set():
                commands = next_commands()
                for connection in connections:
                    connection.send(commands)
                    sent.append(len([connection.reply() for _ in commands]))
        except OSError as error:
            failures.append(error)

    thread = threading.Thread(target=write)
    thread.start()
    try:
        yield sent
    finally:
        stop.set()
        thread.join()
    if failures:
        raise Failed(f"the writer has failed: {failures[0]}")


def pairs(words):
    return dict(zip(words[::2], words[1::2], strict=True))


def _stream(connection, key, is_exact):
    """Unless `is_exact`, without what a source does not always send to its replicas: the read counter, consumers without pending
    entries, and when consumers were seen."""
    info = pairs(connection.query("XINFO", "STREAM", key, "FULL", "COUNT", 0))
    groups = []
    for group in map(pairs, info[b"groups"]):
        consumers = [(it[b"name"], it[b"pending"], is_exact and it[b"seen-time"]) for it in map(pairs, group[b"consumers"])
                     if is_exact or it[b"pending"]]
        groups.append((group[b"name"], group[b"last-delivered-id"], is_exact and group[b"entries-read"], group[b"pending"], consumers))
    return [info[name] for name in [b"last-generated-id", b"max-deleted-entry-id", b"entries-added", b"entries"]], groups


def _value(connection, key, kind, is_exact):
    if kind == b"hash":
        fields = sorted(pairs(connection.query("HGETALL", key)).items())
        reply = connection.call("HPEXPIRETIME", key, "FIELDS", len(fields), *(field for field, _ in fields))
        return fields, [-1] * len(fields) if reply.startswith(b"-") else resp.decode(reply)
    if kind == b"zset":
        return [(member, float(score)) for member, score in pairs(connection.query("ZRANGE", key, 0, -1, "WITHSCORES")).items()]
    if kind == b"set":
        return sorted(connection.query("SMEMBERS", key))
    if kind == b"stream":
        return _stream(connection, key, is_exact)
    if kind == b"list":
        return connection.query("LRANGE", key, 0, -1)
    string = connection.query("GET", key) or b""
    # Redis caches the count of a HyperLogLog in its header, and annulet does not.
    return (string[:8], string[16:]) if string.startswith(b"HYLL") and not is_exact else string


def content(ports, is_exact=True):
    """The type, deadline and value of all keys of some servers, by database and key."""
    found = {}
    for connection in map(resp.Connection, ports):
        for db in range(16):
            # A Redis Cluster has one database.
            if connection.call("SELECT", db) == b"+OK\r\n":
                for key in connection.query("KEYS", "*"):
                    kind, deadline = connection.pipeline([["TYPE", key], ["PEXPIRETIME", key]])
                    found[db, key] = (kind, deadline, _value(connection, key, kind, is_exact))
        connection.close()
    return found


def _first_difference(one, other):
    if isinstance(one, (list, tuple)) and isinstance(other, (list, tuple)) and len(one) == len(other):
        return next(_first_difference(*both) for both in zip(one, other, strict=True) if both[0] != both[1])
    return f"{str(one)[:300]} against {str(other)[:300]}"


def assert_equal(source_ports, port, is_exact=True):
    """Fails unless a server has the keys of some others, once those with short lives have expired. Returns their number."""
    state = {}

    def is_equal():
        state["source"], state["copy"] = content(source_ports, is_exact), content([port], is_exact)
        return state["source"] == state["copy"]

    if not wait_until(is_equal, 2):
        source, copy = state["source"], state["copy"]
        keys = sorted(key for key in source.keys() | copy.keys() if source.get(key) != copy.get(key))
        raise Failed(f"{len(keys)} keys differ:" + "".join(
            f"\n  {key}: {_first_difference(source.get(key), copy.get(key))}" for key in keys[:5]))
    return len(state["source"])
