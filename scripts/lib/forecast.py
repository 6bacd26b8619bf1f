"""Compares what `annulet analyze` forecasts on three nodes with what four nodes, and then two, reach under the same load.

The client sends GET, and SET after a miss. A trace is a file of big-endian 32-bit keys, which may be compressed with xz. Eviction and
expiry count in seconds, so a preloaded library moves the wall clock of the servers forward as if 1,000 requests arrived each second.
"""
import collections
import itertools
import json
import lzma
import mmap
import os
import random
import struct
import time
import unittest.mock

from . import records, require
from .processes import Processes, run
from .resp import Connection
from .servers import Cluster, start_together

REQUESTS, REQUESTS_PER_SECOND, BATCH = 1_000_000, 1000, 100
FORECAST_ERROR_MAX, SHARE_ERROR_MAX, NO_GAIN_MAX = 0.02, 0.03, 0.001
# The hit ratio changes more from three nodes to two than to four, and so does the error of the forecast.
SHRINKING_ERROR_MAX = 0.03
CLOCK_SOURCE = r"""
#include <fcntl.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>
static volatile long *ahead_ns;
__attribute__((constructor)) static void map_offset(void) {
    ahead_ns = mmap(0, 8, PROT_READ, MAP_SHARED, open(getenv("CLOCK_OFFSET_FILE"), O_RDONLY), 0);
}
int clock_gettime(clockid_t id, struct timespec *t) {
    int result = syscall(SYS_clock_gettime, id, t);
    if (id == CLOCK_REALTIME && ahead_ns) {
        long ns = t->tv_nsec + *ahead_ns;
        t->tv_sec += ns / 1000000000;
        t->tv_nsec = ns % 1000000000;
    }
    return result;
}
"""
# `keys` returns the numbers of the keys for one replay. `item` returns the name, the value and the TTL in seconds or None for such a
# number. `memory` is that of one node. Each batch also writes `unread` keys that are never read.
Load = collections.namedtuple("Load", "name keys item memory replicas unread", defaults=[0, 0])
NOISE = random.Random(0).randbytes(100_000)


def zipf(count):
    """A function that draws new requests for `count` keys each time."""
    weights = list(itertools.accumulate(rank ** -0.9 for rank in range(1, count + 1)))
    chance = random.Random(1)
    return lambda: chance.choices(range(count), cum_weights=weights, k=REQUESTS)


def mixed_item(number):
    """Three kinds of keys, with sizes from 50 bytes to 20 KB and with different TTLs."""
    chance = random.Random(number)
    prefix, size, ttl = chance.choices([("product", 1000, None), ("session", 150, 600), ("page", 4000, 60)], [5, 4, 1])[0]
    return f"{prefix}:{number}", NOISE[:int(size * 5 ** chance.uniform(-0.7, 1))], ttl


def built_in_loads():
    yield Load("Zipf", zipf(300_000), mixed_item, "12mb")
    yield Load("Zipf with a replica and compression", zipf(300_000), lambda it: (f"order:{it}", records.record(it), None), "8mb", 1)
    yield Load("expiry only", zipf(20_000), lambda it: (f"token:{it}", NOISE[:500], 20), "12mb", unread=10)


def trace_load(path):
    with (lzma.open if path.endswith(".xz") else open)(path, "rb") as file:
        data = file.read(4 * REQUESTS)
    keys = struct.unpack(f">{len(data) // 4}I", data)
    return Load(os.path.basename(path), lambda: keys, lambda it: (f"row:{it}", NOISE[:1500], None), "3mb")


def start_cluster(processes, annulet, load):
    """Returns three nodes, and a cell that holds by how many nanoseconds their wall clock is ahead."""
    folder = processes.folder()
    (folder / "clock.c").write_text(CLOCK_SOURCE)
    run(["cc", "-O2", "-shared", "-fPIC", folder / "clock.c", "-o", folder / "clock.so"])
    with open(folder / "offset", "w+b") as file:
        file.truncate(8)
        ahead = memoryview(mmap.mmap(file.fileno(), 8)).cast("q")
    clock = {"LD_PRELOAD": str(folder / "clock.so"), "CLOCK_OFFSET_FILE": str(folder / "offset")}
    env = {**clock, "ANNULET_DATANODE__MAXMEMORY": load.memory, "ANNULET_DATANODE__MAXMEMORY_POLICY": "allkeys-lru",
           "ANNULET_DATANODE__COMPRESSION": "true" if load.replicas else "false"}
    with unittest.mock.patch.dict(os.environ, clock, ANNULET_NAMENODE__REPLICAS=str(load.replicas)):
        return Cluster(processes, annulet, 3, env=env, namenode_flags=start_together(3)), ahead


def replay(cluster, ahead, load):
    """Returns the hit ratio. The first tenth of the requests only warms the cache."""
    keys = load.keys()
    items = {key: load.item(key) for key in set(keys)}
    client, began, ahead_before, misses = Connection(cluster.port), time.time(), ahead[0], []
    for first in range(0, len(keys), BATCH):
        ahead[0] = max(ahead[0], ahead_before + int((first / REQUESTS_PER_SECOND - (time.time() - began)) * 1e9))
        batch = keys[first:first + BATCH]
        distinct = collections.Counter(batch)
        values = client.pipeline([("GET", items[key][0]) for key in distinct])
        missed = [items[key] for key, value in zip(distinct, values, strict=True) if value is None]
        writes = [("SET", name, value, *(["EX", ttl] if ttl else [])) for name, value, ttl in missed]
        writes += [("SET", f"log:{random.getrandbits(64)}", NOISE[:1000]) for _ in range(load.unread)]
        # A key that occurs several times in a batch is read again after it was written.
        client.pipeline(writes + [("GET", items[key][0]) for key, count in distinct.items() for _ in range(count - 1)])
        misses.append(len(missed))
    counted = misses[len(misses) // 10:]
    return 1 - sum(counted) / (BATCH * len(counted))


def scanned_shares(port):
    """The share of each prefix in the memory, from a scan of all keys."""
    client, sizes, cursor = Connection(port), collections.Counter(), None
    while cursor != b"0":
        cursor, keys = client.query("SCAN", cursor or 0, "COUNT", 1000)
        for key, size in zip(keys, client.pipeline([("MEMORY", "USAGE", key) for key in keys]), strict=True):
            sizes[key.decode().split(":")[0] + ":*"] += size or 0
    return {prefix: size / sizes.total() for prefix, size in sizes.items()}


def check(annulet, load):
    """Prints the figures of one load, and returns whether they are within the bounds."""
    def compare(what, expected, actual, error_max):
        is_right = expected is not None and abs(expected - actual) <= error_max
        shown = "unknown" if expected is None else f"{expected:.4f}"
        print(f"{load.name}: {what}: {shown} against {actual:.4f}{'' if is_right else '  WRONG'}", flush=True)
        return is_right

    with Processes() as processes:
        cluster, ahead = start_cluster(processes, annulet, load)
        # The eviction rule needs some time to learn which keys are popular.
        replay(cluster, ahead, load)
        reached = replay(cluster, ahead, load)
        analysis = json.loads(cluster.admin("analyze", "--json"))
        print(cluster.admin("analyze"), flush=True)
        forecast = analysis["forecast"]
        require(forecast, f"{load.name}: there is no forecast")
        shares = {row["prefix"]: row["memory_share"] for row in analysis["prefixes"]}
        results = [compare(f"memory of {prefix}", shares.get(prefix), share, SHARE_ERROR_MAX)
                   for prefix, share in scanned_shares(cluster.port).items()]
        results.append(compare("3 nodes", analysis["hit_ratio"], reached, FORECAST_ERROR_MAX))
        if load.name == "expiry only":
            require(int(Connection(cluster.port).info()["evicted_keys"]), "the unread keys have not filled the cache")
            return all([*results, *(compare(size, forecast[size], analysis["hit_ratio"], NO_GAIN_MAX)
                                    for size in ("one_node_more", "twice_the_memory"))])
        cluster.join()
        results.append(compare("4 nodes", forecast["one_node_more"], replay(cluster, ahead, load), FORECAST_ERROR_MAX))
        for port in list(cluster.nodes)[2:]:
            cluster.drain(port)
        cluster.settle()
        results.append(compare("2 nodes", forecast["one_node_less"], replay(cluster, ahead, load), SHRINKING_ERROR_MAX))
    return all(results)


def check_all(annulet, trace):
    """Checks the trace at this path, or else the built-in loads. Returns whether all figures are within the bounds."""
    return all([check(annulet, load) for load in ([trace_load(trace)] if trace else built_in_loads())])
