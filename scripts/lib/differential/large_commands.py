"""Commands with thousands of members or megabytes, which annulet runs on other threads than short ones."""
from . import compare
from ..resp import Connection


def numbers(count, before=""):
    return [f"{before}{number}" for number in range(count)]


def pairs(count, first, second):
    return [word for number in range(count) for word in (first(number), second(number))]


def scores(count, change=0):
    return pairs(count, lambda number: number + change * (number % 2), lambda number: f"m{number}")


def ids(count):
    return [f"{number + 1}-0" for number in range(count)]


def lists():
    yield from [["RPUSH", "{a}l", *numbers(60_000)], ["RPUSH", "{a}l", *["x"] * 30_000], ["LREM", "{a}l", 0, "x"], ["LLEN", "{a}l"]]
    yield from [["LINSERT", "{a}l", "BEFORE", 59_990, "new"], ["LPOS", "{a}l", "new"], ["LPOP", "{a}l", 55_000], ["RPOP", "{a}l", 100_000]]
    yield from [["LPOP", "{a}l", 100_000], ["LREM", "{a}l", 0, "x"], ["RPUSH", "{a}l", *numbers(20_000)], ["SET", "{a}d", "old"]]
    yield from [["SORT", "{a}l", "DESC", "STORE", "{a}d"], ["LRANGE", "{a}d", 0, 9], ["LRANGE", "{a}l", 0, 9]]
    yield from [["SORT", "{a}l", "ALPHA", "LIMIT", 3, 4], ["SORT", "{a}l", "DESC", "STORE", "{a}l"], ["LRANGE", "{a}l", 0, 9]]


def sets():
    yield from [["SADD", "{a}s", *numbers(30_000)], ["SMISMEMBER", "{a}s", *numbers(31_000)], ["SREM", "{a}s", *numbers(20_000)]]
    yield from [["SCARD", "{a}s"], ["SADD", "{a}one", "a"], ["SPOP", "{a}one", 5000], ["SPOP", "{a}one", 5000], ["SPOP", "{a}s", 5000, "x"]]
    yield from [["PFADD", "{a}p", *numbers(20_000)], ["PFCOUNT", "{a}p"]]


def sorted_sets():
    yield from [["ZADD", "{a}z", *scores(30_000)], ["ZADD", "{a}z", "GT", "CH", *scores(30_000, 1)],
                ["ZMSCORE", "{a}z", *numbers(9000, "m")]]
    yield from [["ZPOPMIN", "{a}z", 11_000], ["ZPOPMAX", "{a}z", 1], ["ZRANGESTORE", "{a}zz", "{a}z", 0, -1], ["ZCARD", "{a}zz"]]
    yield from [["ZRANGESTORE", "{a}zz", "{a}z", 5, 4], ["EXISTS", "{a}zz"], ["ZREMRANGEBYSCORE", "{a}z", "-inf", 25_000],
                ["ZCARD", "{a}z"]]
    yield from [["ZREMRANGEBYRANK", "{a}z", 0, -1], ["ZADD", "{a}z", 1, "a", *["nan", "b"] * 6000], ["EXISTS", "{a}z"]]
    yield from [["GEOADD", "{a}g", *[word for at in range(3000) for word in (at / 100, at / 200, f"m{at}")]],
                ["GEOPOS", "{a}g", *numbers(6000, "m")]]
    yield from [["GEORADIUS", "{a}g", 0, 0, 20_000, "km", "STORE", "{a}gg"], ["ZCARD", "{a}gg"], ["ZCARD", "{a}g"]]


def hashes():
    fields = pairs(20_000, lambda number: f"f{number}", lambda number: number)
    yield from [["HSET", "{a}h", *fields], ["HMGET", "{a}h", *numbers(12_000, "f")], ["HDEL", "{a}h", *numbers(15_000, "f")],
                ["HLEN", "{a}h"]]
    yield from [["SADD", "{a}h", *numbers(20_000)], ["ZADD", "{a}h", *scores(6000)], ["APPEND", "{a}h", "z" * 9_000_000]]


def streams():
    yield from (["XADD", "{a}x", entry, "f", entry] for entry in ids(3000))
    yield from [["XGROUP", "CREATE", "{a}x", "g", 0], ["XREADGROUP", "GROUP", "g", "c", "COUNT", 3000, "STREAMS", "{a}x", ">"]]
    yield from [["XCLAIM", "{a}x", "g", "d", 0, *ids(2900), "JUSTID"], ["XAUTOCLAIM", "{a}x", "g", "e", 0, 0, "COUNT", 2500, "JUSTID"]]
    yield from [["XPENDING", "{a}x", "g"], ["XACK", "{a}x", "g", *ids(12_000)], ["XPENDING", "{a}x", "g"], ["XDEL", "{a}x", *ids(12_000)],
                ["XLEN", "{a}x"]]


def strings():
    yield from [["SETRANGE", "{a}t", 20_000_000, "w"], ["APPEND", "{a}t", "x" * 100], ["GETRANGE", "{a}t", 19_999_995, -1]]
    yield from [["SETBIT", "{a}t", 200_000_000, 1], ["BITFIELD", "{a}t", "SET", "u8", 300_000_000, 7, "GET", "u8", 300_000_000]]
    yield from [["BITCOUNT", "{a}t"], ["STRLEN", "{a}t"], ["GETDEL", "{a}t"], ["EXISTS", "{a}t"]]


def run(servers):
    """Sends every command once to each port of annulet and to the real server. Returns the number of different replies."""
    commands = [[str(word).encode() for word in words] for group in (lists, sets, sorted_sets, hashes, streams, strings)
                for words in group()]
    theirs, found = replies(servers.oracle_port, commands), 0
    for port in servers.annulet_ports:
        for command, our, their in zip(commands, replies(port, commands), theirs, strict=True):
            if our != their:
                found += 1
                print(f"{compare.shown_command(command[:4])} ({len(command)} words)")
                print(f"    annulet: {our[:100]}\n    {servers.oracle_name}: {their[:100]}")
    print(f"{len(commands)} large commands, {found} unexplained differences")
    return found


def replies(port, commands):
    connection = Connection(port)
    connection.call(b"FLUSHALL")
    found = [connection.call(*command) for command in commands]
    connection.close()
    return found
