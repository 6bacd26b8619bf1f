"""Fills DataNodes with keys that expire. Under the policy volatile-lru, a full node evicts only these keys."""
import itertools
import random

from . import require

BATCH_BYTES = 2 << 20
TIME_TO_LIVE_S = 3600
# The settings of such nodes. 70 % is what "auto" means for a node that has its container to itself.
FULL_NODE_ENV = {"ANNULET_DATANODE__MAXMEMORY": "70%", "ANNULET_DATANODE__MAXMEMORY_POLICY": "volatile-lru",
                 "ANNULET_DATANODE__UNSHARDED_MAXMEMORY_POLICY": "noeviction"}
_numbers = itertools.count()
# Each value is another part of these bytes, so that it does not shrink even with a dictionary.
_noise = memoryview(random.randbytes(16 << 20))


def set_requests(value_bytes, count):
    """Encoded requests that set `count` new keys to values that cannot be compressed."""
    request = b"*5\r\n$3\r\nSET\r\n$15\r\nfill:%%010d\r\n$%d\r\n%%s\r\n$2\r\nEX\r\n$4\r\n%d\r\n" % (value_bytes, TIME_TO_LIVE_S)
    starts = random.choices(range(len(_noise) - value_bytes), k=count)
    return b"".join([request % (next(_numbers), _noise[start:start + value_bytes]) for start in starts])


def write(connection, value_bytes, total_bytes):
    """Sets new keys whose values take `total_bytes` together."""
    count = max(1, BATCH_BYTES // value_bytes)
    for _ in range(-(-total_bytes // (count * value_bytes))):
        connection.socket.sendall(set_requests(value_bytes, count))
        for _ in range(count):
            reply = connection.file.readline()
            require(reply == b"+OK\r\n", f"a SET of {value_bytes} bytes on port {connection.port} was answered {reply!r}")


def fill(connections, value_bytes=10_000):
    """Writes until the node of each connection is full."""
    for connection in connections:
        while True:
            memory = connection.info("memory")
            if int(memory["used_memory_dataset"]) > int(memory["maxmemory"]) * 0.93 or connection.info("stats")["evicted_keys"] != "0":
                break
            write(connection, value_bytes, 8 * BATCH_BYTES)
