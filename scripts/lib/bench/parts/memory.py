"""What a key and an idle connection take."""
import functools
import itertools
import time

from ... import Unavailable
from ...resp import Connection, encode
from .. import debian_packages
from ..load import FILL_BATCH, expect, fill
from ..machine import allow_open_files
from ..report import Column

NAME = "memory"
TITLE = "Memory"
TEXT = """`resident` is the number of bytes by which the server's resident memory (RSS) grows for each key or connection.
`accounted` is the growth per key that the server itself reports as `used_memory` in INFO.

All key names have 16 bytes. A test name such as `16 + 64` means a 16-byte key with a 64-byte string value.
Hash fields and their values have 8 bytes each, and set members have 16 bytes.

The test `full cache` writes four times a `maxmemory` of 64 MiB at 10 MB/s under `allkeys-lru`, and counts the keys that remain.
Its values are the records of Debian's packages from `apt-cache dumpavail`, as JSON and without their checksums.
annulet compresses cold values in a full cache, so its figure depends on the data.

The connection tests open 10,000 connections. Each connection sends either one PING, or a few requests that return 16 KiB in total.
Memory is measured after the connections have been idle for ten seconds. The kernel's memory for sockets is not counted."""
COLUMNS = (Column("resident_bytes", "resident, B", "{:,.1f}"), Column("accounted_bytes", "accounted, B", "{:,.1f}"),
           Column("total_mb", "total, MB", "{:,.1f}"), Column("keys_per_mb", "keys per MB", "{:,.0f}"))
SERIES = ("annulet", "valkey", "redis8")
RATIO = ("resident_bytes", "valkey")

KEY = b"%016d"
STRING_KEYS, COLLECTION_KEYS = 4_000_000, 1_000_000
# Bytes of the value, and the time to live in seconds.
STRINGS = ((16, None), (64, None), (16, 86_400))
# The command that creates a collection, and the words of each of its members.
COLLECTIONS = {"hash of 5": ("HSET", [(b"f%07d" % number, b"v%07d" % number) for number in range(5)]),
               "set of 3": ("SADD", [(b"m%015d" % number,) for number in range(3)])}
FULL_CACHE = "full cache of Debian's package records as JSON"
CACHE_BYTES, QUICK_CACHE_BYTES = 64 << 20, 8 << 20
CACHE_FILLS = 4
CACHE_BYTES_PER_S = 10_000_000
CACHE_BATCH = 100
CONNECTIONS = 10_000
# Beside the connections: what servers and this program have open anyway.
OTHER_FILES = 500
# A figure counts once it has not changed by more than this for so long (connections: as long as TEXT says).
STILL_BYTES = 256 << 10
EMPTY_STILL_S = 1.0
KEYS_STILL_S = 3.0
CONNECTIONS_STILL_S = 10.0
STILL_TIMEOUT_S = 60.0


def run(bench):
    for value_bytes, ttl_s in STRINGS:
        measure(bench, f"16 + {value_bytes}" + (" with a TTL" if ttl_s else ""), STRING_KEYS,
                functools.partial(fill, value_bytes=value_bytes, key=KEY, ttl_s=ttl_s))
    for test, (command, members) in COLLECTIONS.items():
        measure(bench, test, COLLECTION_KEYS, functools.partial(create_collections, command=command, members=members))
    if bench.wants(FULL_CACHE):
        measure_full_cache(bench)
    try:
        allow_open_files(bench.scaled(CONNECTIONS) + OTHER_FILES)
    except Unavailable as why:
        bench.notes.append(f"Idle connections were not measured: {why}.")
        return
    value = b"v" * 960
    pipeline = encode([b"SET", b"idle", value]) + encode([b"GET", b"idle"]) * 16
    replies = b"+OK\r\n" + b"$960\r\n%s\r\n" % value * 16
    for what, requests, reply in (("one PING", encode([b"PING"]), b"+PONG\r\n"), ("16 KiB of replies", pipeline, replies)):
        measure(bench, f"idle connection, {what}", CONNECTIONS, functools.partial(connect, requests=requests, reply=reply))


def create_collections(port, count, command, members):
    client, request = Connection(port), encode([command, KEY % 0, *(word for member in members for word in member)])
    for first in range(0, count, FILL_BATCH):
        numbers = range(first, min(first + FILL_BATCH, count))
        expect(client, b"".join(request.replace(KEY % 0, KEY % number) for number in numbers), b":%d\r\n" % len(members) * len(numbers))


def connect(port, count, requests, reply):
    """Connections that have worked once and now do nothing."""
    clients = []
    for _ in range(count):
        client = Connection(port)
        expect(client, requests, reply)
        clients.append(client)
    return clients


def measure(bench, test, full_count, create):
    """Starts each server, calls `create(port, count)`, and records by how much the server grew per key or connection."""
    count, wait_share = bench.scaled(full_count), 1 / 30 if bench.quick else 1
    for series in bench.series if bench.wants(test) else ():
        bench.log(f"{test}: {series}")
        server = bench.servers.single(series, bench.cores.all)
        before, accounted_before = still(server, EMPTY_STILL_S * wait_share), accounted(server)
        held = create(server.port, count)
        grown = still(server, (CONNECTIONS_STILL_S if held else KEYS_STILL_S) * wait_share) - before
        # INFO needs a connection of its own, which the limit of connections may not leave.
        for client in held or ():
            client.close()
        accounted_bytes = None if held else (accounted(server) - accounted_before) / count
        bench.processes.stop_all()
        bench.record(test, series, resident_bytes=grown / count, total_mb=grown / 1e6, accounted_bytes=accounted_bytes, count=count)


def measure_full_cache(bench):
    """Writes more to each server than it can hold, and records by how much it grew for each key that remains."""
    try:
        values = debian_packages.records()
    except Unavailable as why:
        bench.notes.append(f"The full cache was not measured: {why}.")
        bench.log(bench.notes[-1])
        return
    maxmemory, wait_share = (QUICK_CACHE_BYTES, 1 / 30) if bench.quick else (CACHE_BYTES, 1)
    for series in bench.series:
        bench.log(f"{FULL_CACHE}: {series}")
        server = bench.servers.single(series, bench.cores.all)
        client = Connection(server.port)
        client.query("CONFIG", "SET", "maxmemory", maxmemory, "maxmemory-policy", "allkeys-lru")
        before, accounted_before = still(server, EMPTY_STILL_S * wait_share), accounted(server)
        write_paced(client, values, CACHE_FILLS * maxmemory)
        grown = still(server, KEYS_STILL_S * wait_share) - before
        count, accounted_bytes = client.query("DBSIZE"), accounted(server) - accounted_before
        bench.processes.stop_all()
        bench.record(FULL_CACHE, series, resident_bytes=grown / count, total_mb=grown / 1e6, accounted_bytes=accounted_bytes / count,
                     count=count, keys_per_mb=count / grown * 1e6)


def write_paced(client, values, total_bytes):
    """Sets new keys to the values in turn, at `CACHE_BYTES_PER_S`, until the values add up to `total_bytes`."""
    entries, written_bytes, began = enumerate(itertools.cycle(values)), 0, time.monotonic()
    while written_bytes < total_bytes:
        batch = list(itertools.islice(entries, CACHE_BATCH))
        expect(client, b"".join(encode(["SET", KEY % number, value]) for number, value in batch), b"+OK\r\n" * len(batch))
        written_bytes += sum(len(value) for _, value in batch)
        time.sleep(max(0, began + written_bytes / CACHE_BYTES_PER_S - time.monotonic()))


def accounted(server):
    return int(Connection(server.port).info()["used_memory"])


def still(server, seconds):
    """Resident bytes once they have not changed for so long: freed memory goes back to the system a while later."""
    deadline = time.monotonic() + STILL_TIMEOUT_S
    reference, since = server.resident_bytes(), time.monotonic()
    while time.monotonic() < min(since + seconds, deadline):
        time.sleep(0.1)
        now = server.resident_bytes()
        if abs(now - reference) > STILL_BYTES:
            reference, since = now, time.monotonic()
    return server.resident_bytes()
