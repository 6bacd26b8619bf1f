"""Hostile requests of clients that know the password."""
import contextlib
import time

from ..resp import encode

PATTERNS = (
    lambda length: b"*" + b"a" * length + b"b",
    lambda length: b"*a" * (length // 2) + b"b",
    lambda length: b"*[a-c]" * (length // 6) + b"[^a]",
    lambda length: b"*?" * (length // 2) + b"b",
    lambda length: b"*\\a" * (length // 3) + b"b",
)
CROWD_BATCH = 5000
CROWD_KEYS_MAX = 10_000_000


def hard_patterns(attack):
    """KEYS and SCAN with patterns of many stars, beside a long key"""
    length = attack.size(1000, 200_000)
    with attack.client() as client:
        attack.set(client, b"a" * length, b"v")
        pattern = attack.random.choice(PATTERNS)(attack.size(10, 20_000))
        if attack.random.random() < 0.5:
            client.send(b"KEYS", pattern)
        else:
            client.send(b"SCAN", 0, b"MATCH", pattern, b"COUNT", 1_000_000)
        attack.finish(client)


def lcs(attack):
    """LCS of long strings"""
    length = attack.size(1000, 50_000)
    with attack.client() as client:
        for key in (b"{lcs}1", b"{lcs}2"):
            attack.set(client, key, attack.random.randbytes(length).replace(b"\n", b"a"))
        client.send(b"LCS", b"{lcs}1", b"{lcs}2", *attack.random.choice([(), (b"LEN",), (b"IDX", b"WITHMATCHLEN")]))
        attack.finish(client)


def one_value_many_times(attack):
    """MGET that names one value very often"""
    with attack.client(small_window=attack.random.random() < 0.5) as client:
        attack.set(client, b"amplified", b"x" * attack.size(100, 100_000))
        client.send(b"MGET", *[b"amplified"] * attack.size(1000, 200_000))
        attack.finish(client)


def many_keys(attack):
    """MSET, EXISTS, MGET and DEL of very many keys in all slots"""
    names = [b"many:%d" % attack.random.randrange(1 << 40) for _ in range(attack.size(1000, 200_000))]
    with attack.client() as client:
        client.send(b"MSET", *[word for name in names for word in (name, b"v")])
        client.read_some(0.5)
        client.send(attack.random.choice([b"EXISTS", b"TOUCH", b"MGET"]), *names)
        client.read_some(0.5)
    # In any case: they have no time to live.
    with attack.client() as client:
        client.send(attack.random.choice([b"DEL", b"UNLINK"]), *names)
        client.read_some()


def large_offsets(attack):
    """SETRANGE and APPEND far behind the end of a string, and its removal"""
    key = b"range:%d" % attack.random.randrange(4)
    with attack.client() as client:
        attack.set(client, key, b"v")
        for _ in range(attack.random.randrange(1, 5)):
            client.send(b"SETRANGE", key, attack.size(1000, 30_000_000), b"end")
            client.read_line()
        client.send(b"GETRANGE", key, 0, attack.size(1000, 30_000_000))
        attack.finish(client)


def crowded_hash_tag(attack):
    """MSET of small keys that all share one hash tag, more with each turn"""
    with attack.client() as client:
        end = time.monotonic() + 2
        while time.monotonic() < end and not attack.shared.stop.is_set():
            with attack.shared.crowd.get_lock():
                first = attack.shared.crowd.value
                attack.shared.crowd.value = (first + CROWD_BATCH) % CROWD_KEYS_MAX
            keys = b"".join(b"$19\r\n{crowd}:%011d\r\n$1\r\nv\r\n" % number for number in range(first, first + CROWD_BATCH))
            client.send_bytes(b"*%d\r\n$4\r\nMSET\r\n" % (2 * CROWD_BATCH + 1) + keys)
            client.read_line()


def slow_ones_in_one_packet(attack):
    """64 slow commands in one packet"""
    with attack.client() as client:
        for key in (b"{packet}1", b"{packet}2"):
            attack.set(client, key, attack.random.randbytes(4000))
        slow = attack.random.choice([(b"LCS", b"{packet}1", b"{packet}2", b"LEN"), (b"KEYS", b"*a*b*c*d"),
                                     (b"SCAN", b"0", b"COUNT", b"100000")])
        client.send_bytes(encode(slow) * 64)
        attack.finish(client)


def unread_replies(attack):
    """Pipelines of requests whose replies are read late or never"""
    with attack.client(small_window=True) as client:
        attack.set(client, b"unread", b"x" * attack.size(10, 1_000_000))
        requests = encode([b"GET", b"unread"]) * 5000
        end = time.monotonic() + 2
        while time.monotonic() < end:
            client.send_bytes(requests)
        attack.finish(client)


def large_values_over_links(attack):
    """Values of many megabytes, read and written through nodes that do not own them"""
    with attack.client() as client:
        value = b"x" * attack.size(1_000_000, 30_000_000)
        for number in range(3):
            attack.set(client, b"large:%d" % number, value)
        client.send_bytes(b"".join(encode([b"GET", b"large:%d" % (number % 3)]) for number in range(6)))
        attack.finish(client)


def versions_of_a_large_value(attack):
    """A large value that is asked for and overwritten, again and again, while nobody reads"""
    with attack.client(small_window=True) as reader, attack.client() as writer:
        for _ in range(20):
            attack.set(writer, b"{version}", attack.random.randbytes(1000) * 5000)
            reader.send(b"GET", b"{version}")
        attack.finish(reader)


def unfinished_requests(attack):
    """Requests that promise 512 MiB and send some of it, on several connections"""
    with contextlib.ExitStack() as held:
        for _ in range(10):
            client = held.enter_context(attack.client())
            client.send_bytes(b"*3\r\n$3\r\nSET\r\n$10\r\nunfinished\r\n$536870912\r\n" + bytes(attack.size(1000, 30_000_000)))
        time.sleep(0.5)


def gone_before_the_answer(attack):
    """Slow commands whose clients hang up at once"""
    with attack.client() as client:
        attack.set(client, b"b" * 100_000, b"v")
    for _ in range(20):
        with attack.client() as client:
            client.send(b"KEYS", b"*" + b"b" * 5000 + b"c")


def all_sent_before_reading(attack):
    """A large pipeline that is sent whole before the first reply is read; all replies must come"""
    count, value = attack.size(20_000, 500_000), b"p" * 800
    with attack.client() as client:
        client.socket.settimeout(10 * attack.shared.wait_seconds_max)
        # Without a time to live: the replies would become shorter in the middle of a long pipeline.
        client.send(b"SET", b"pipeline", value)
        client.read_line()
        expected = count * len(b"$800\r\n\r\n" + value)
        began, received = time.monotonic(), 0
        try:
            client.send_bytes(encode([b"GETRANGE", b"pipeline", b"0", b"-1"]) * count)
            while received < expected:
                data = client.socket.recv(1 << 20)
                if not data:
                    break
                received += len(data)
        except TimeoutError:
            waited = time.monotonic() - began
            attack.shared.fault("a pipeline hangs", f"{count} requests; {received} bytes of replies after {waited:.0f} s")


# Without those that would rightly disturb the checked load: FLUSHALL, CLIENT, CONFIG, SHUTDOWN and the like.
COMMANDS = b"""append copy dbsize decr decrby del echo exists expire expireat expiretime get getdel getex getrange getset hello
incr incrby incrbyfloat info keys lcs mget move mset msetnx object persist pexpire pexpireat pttl randomkey rename renamenx
scan select set setex setnx setrange strlen time ttl type unlink command multi exec eval lpush blpop subscribe
monitor sort zadd hset""".split()


def any_command(attack):
    """Any command with any arguments"""
    choose = attack.random.choice
    words = [b"{any}1", b"{any}2", b"0", b"-1", b"9223372036854775807", b"-9223372036854775808", b"1e400", b"nan", b"", b"*", b"GET",
             b"EX", b"PX", b"COUNT", b"MATCH", b"IDX", b"KEEPTTL", b"\0\r\n", b"x" * 70_000, b"{any}" + b"k" * 70_000]
    with attack.client() as client:
        requests = [[choose(COMMANDS), *(choose(words) for _ in range(attack.random.randrange(6)))] for _ in range(300)]
        client.send_bytes(b"".join(map(encode, requests)))
        client.read_some(1)


KINDS = (hard_patterns, lcs, one_value_many_times, many_keys, large_offsets, crowded_hash_tag, slow_ones_in_one_packet,
         unread_replies, large_values_over_links, versions_of_a_large_value, unfinished_requests,
         gone_before_the_answer, all_sent_before_reading, any_command)
