"""DUMP on one server and RESTORE on the other, in both directions, for each type in each of its encodings."""
from ... import resp

# Numbers at the ends of each width in which Redis packs them, and texts that only look like numbers.
EDGES = [sign * 2**bits + step for bits in (7, 12, 15, 23, 31, 63) for sign in (1, -1) for step in (-1, 0)] + [0, "", "-0", "01", "1.0"]
# In the year 2100, in milliseconds.
DEADLINE = 4_102_444_800_000


def run(comparison, random):
    for name, commands, read in values(random):
        if read is read_expiring_hash and comparison.oracle_name.startswith("redis-7.0"):
            comparison.exceptions["Redis 7.0 has no hash fields that expire."] += 1
            continue
        ours, theirs = comparison.ours[random.randrange(2)], comparison.theirs[0]
        for direction, source, target in (("to", theirs, ours), ("from", ours, theirs)):
            created = source.run("DEL k", *commands)
            assert not any(reply[:1] == b"-" for reply in created), (name, created)
            if source is ours and (reason := refusal(comparison.oracle_name, read, ours)):
                comparison.exceptions[reason] += 1
                refused = theirs.call("RESTORE", "k", 0, resp.decode(ours.call("DUMP", "k")), "REPLACE")
                comparison.expect(f"RESTORE of {name} from annulet is refused", [b"-ERR"], [refused[:4]])
                continue
            restored = target.run("DEL k", ["RESTORE", "k", DEADLINE, resp.decode(source.call("DUMP", "k")), "ABSTTL"], "PEXPIRETIME k")
            seen = {source: [b"+OK\r\n", b":%d\r\n" % DEADLINE, *read(source)], target: [*restored[1:], *read(target)]}
            comparison.expect(f"RESTORE of {name} {direction} annulet", seen[ours], seen[theirs])
    payload = resp.decode(comparison.theirs[0].run("SET k value", "DUMP k")[1])
    for words in ([0, payload], [-1, payload, "REPLACE"], [0, payload[1:], "REPLACE"], [0, payload[:-1], "REPLACE"], [0, "", "REPLACE"],
                  [1, payload, "REPLACE", "ABSTTL"], [0, payload, "REPLACE", "IDLETIME", 5], [0, payload, "REPLACE", "FREQ", 256]):
        comparison.same("SET k old", ["RESTORE", "k", *words], "GET k")


def refusal(oracle_name, read, ours):
    """Returns why the real server cannot take our key `k` (docs/reference/limits.md), or None if it has to."""
    if read is read_expiring_hash and oracle_name.startswith("valkey"):
        return "Valkey does not read Redis's format of hash fields that expire."
    if read is read_stream and oracle_name.startswith("redis-7.0"):
        groups = resp.items(pairs(ours.call("XINFO", "STREAM", "k", "FULL"))[b"groups"])
        consumers = [pairs(it) for group in groups for it in resp.items(pairs(group)[b"consumers"])]
        if any(it[b"seen-time"] != it[b"active-time"] for it in consumers):
            return "Redis 7.0 has no active time of a consumer."
    return None


def values(random):
    """Yields a name, the commands that create the key `k`, and a function that reads all of it."""
    for value in [*EDGES, "a" * 100_000, *(random.randbytes(length) for length in (63, 64, 16_383, 16_384))]:
        yield f"the string {value!r:.30}", [["SET", "k", value]], lambda client: client.run("GET k")
    for count in (3, 5000):
        yield f"a HyperLogLog of {count}", [["PFADD", "k", *range(count)]], lambda client: client.run("PFADD k a", "PFCOUNT k")
    shapes = {"16-bit numbers": [1, -2], "32-bit numbers": [1, 2**20], "64-bit numbers": [1, -(2**40)], "edges": EDGES,
              "many members": [random.randbytes(20) for _ in range(700)], "long members": ["a" * 70, "b" * 5000, random.randbytes(20_000)]}
    for shape, members in shapes.items():
        scores = [word for it in members for word in (random.choice([0, -7, 0.1, 1e100, 2**53, "inf", "-inf"]), it)]
        hset = ["HSET", "k", *(word for it in members for word in (it, random.choice(members)))]
        entries = [["XADD", "k", f"{index // 2 + 1}-{index}", random.choice(["f", it]), it] for index, it in enumerate(members)]
        yield f"a list of {shape}", [["RPUSH", "k", *members]], lambda client: client.run("LRANGE k 0 -1")
        yield f"a set of {shape}", [["SADD", "k", *members]], lambda client: [sorted(resp.items(client.call("SMEMBERS", "k")))]
        yield f"a sorted set of {shape}", [["ZADD", "k", *scores]], read_sorted_set
        yield f"a hash of {shape}", [hset], read_hash
        expiries = [["HPEXPIREAT", "k", DEADLINE + index, "FIELDS", 1, it] for index, it in enumerate(members[1:4])]
        yield f"a hash of {shape} that expire", [hset, *expiries], read_expiring_hash
        yield f"a stream of {shape}", entries, read_stream
    history = [f"XADD k {number}-1 f v" for number in range(1, 6)]
    for command in ("XGROUP CREATE k g 0", "XREADGROUP GROUP g c COUNT 3 STREAMS k >", "XACK k g 1-1",
                    "XCLAIM k g d 0 2-1 RETRYCOUNT 7", "XGROUP CREATE k h $", "XDEL k 3-1", "XSETID k 18446744073709551615-1",
                    "XTRIM k MAXLEN 0", "XGROUP CREATECONSUMER k g idle"):
        history = [*history, command]
        yield f"a stream after {command}", history, read_stream
    yield "an empty stream", ["XGROUP CREATE k g $ MKSTREAM"], read_stream


def pairs(reply):
    items = resp.items(reply) or []
    return {resp.decode(name): value for name, value in zip(items[::2], items[1::2], strict=True)}


def read_hash(client):
    return [pairs(client.call("HGETALL", "k"))]


def read_expiring_hash(client):
    [fields] = read_hash(client)
    return [fields, client.call("HPEXPIRETIME", "k", "FIELDS", len(fields), *sorted(fields))]


def read_sorted_set(client):
    return [[(member, float(resp.decode(score))) for member, score in pairs(client.call("ZRANGE", "k", 0, -1, "WITHSCORES")).items()]]


def read_stream(client):
    """Returns the entries, the counters, and the groups with their consumers and pending entries."""

    def fields(reply, names):
        found = pairs(reply)
        return [found.get(name) for name in names.split()]

    *stream, groups = fields(client.call("XINFO", "STREAM", "k", "FULL", "COUNT", 0),
                             b"length last-generated-id max-deleted-entry-id entries-added recorded-first-entry-id entries groups")
    groups = [fields(group, b"name last-delivered-id entries-read pending consumers") for group in resp.items(groups or b"") or []]
    consumers = [[fields(it, b"name seen-time pending") for it in resp.items(group.pop())] for group in groups]
    return [*stream, groups, consumers]
