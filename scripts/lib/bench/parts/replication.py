"""What a replica adds to the cost of SET."""
import collections
import functools
import itertools
import os
import random

from ...resp import Connection, encode, slot_of
from ...servers import CLUSTER_OFFSET, slot_owners
from ..load import BENCHMARK_KEYS, VALUE, expect, timed
from ..report import CPU_COLUMNS
from ..servers import Server

NAME = "replication"
TITLE = "CPU per SET with a replica"
TEXT = """A primary and its replica share one core, and `CPU` is their total CPU time per SET.
annulet replicates synchronously, and Valkey replicates asynchronously.
In the tests marked `with WAIT`, Valkey's clients send WAIT after each pipeline to approximate synchronous replication.

Fifty clients overwrite 400,000 keys. The clients connect to the node that owns all these keys, so no request is forwarded.
A run ends when the replica has received all writes."""
COLUMNS = CPU_COLUMNS
SERIES = ("annulet-replica", "valkey-replica")
RATIO = ("cpu_us", "valkey-replica")

KEYS, CONNECTIONS = 400_000, 50
# The requests of a run, by pipeline.
REQUESTS = {1: 60_000, 16: 500_000}
WAIT, CONFIRMED = encode(["WAIT", 1, 10_000]), b":1\r\n"

# A server, the connections to it, and an encoded SET for each of its keys.
Target = collections.namedtuple("Target", "server clients requests")


def run(bench):
    targets = [start(bench, series) for series in bench.series]
    # This process is the load generator, since redis-benchmark can neither choose the keys of one node nor send WAIT.
    os.sched_setaffinity(0, bench.cores.load)
    try:
        for waits, pipeline in itertools.product((False, True), REQUESTS):
            bench.repeat(f"SET P={pipeline}" + ", Valkey with WAIT" * waits,
                         {target.server.series: functools.partial(measure, bench, target, pipeline, waits) for target in targets})
    finally:
        os.sched_setaffinity(0, bench.cores.all)


def start(bench, series):
    keys = (BENCHMARK_KEYS % number for number in itertools.count())
    if series.is_annulet:
        cluster = bench.servers.annulet_cluster(series, 2, bench.cores.server)
        server, owners = Server(series, [cluster.port], cluster.processes), slot_owners(cluster.port + CLUSTER_OFFSET)
        keys = (key for key in keys if owners[slot_of(key)] == cluster.port + CLUSTER_OFFSET)
    else:
        server = bench.servers.single(series, bench.cores.server, arguments=["--repl-diskless-sync-delay", 0])
        [replica] = bench.servers.single(series, bench.cores.server, arguments=["--replicaof", "127.0.0.1", server.port]).processes
        replica.wait_for("reach its primary", lambda: Connection(replica.port).info("replication")["master_link_status"] == "up")
        server.processes.append(replica)
    target = Target(server, [Connection(server.port) for _ in range(CONNECTIONS)],
                    [encode(["SET", key, VALUE]) for key in itertools.islice(keys, bench.scaled(KEYS))])
    for first in range(0, len(target.requests), 1000):
        batch = target.requests[first:first + 1000]
        expect(target.clients[0], b"".join(batch), b"+OK\r\n" * len(batch))
    return target


def measure(bench, target, pipeline, valkey_waits):
    waits = valkey_waits and not target.server.series.is_annulet
    batches = [b"".join(random.choices(target.requests, k=pipeline)) + WAIT * waits
               for _ in range(bench.scaled(REQUESTS[pipeline]) // pipeline)]
    return timed(target.server, len(batches) * pipeline, lambda: send(target.clients, batches, b"+OK\r\n" * pipeline + CONFIRMED * waits))


def send(clients, batches, replies):
    """Keeps one batch under way on every connection, checks that each is answered with `replies`, and waits for the replica."""
    for index in range(len(batches) + len(clients)):
        client = clients[index % len(clients)]
        if index >= len(clients):
            expect(client, b"", replies)
        if index < len(batches):
            client.socket.sendall(batches[index])
    for client in clients:
        expect(client, WAIT, CONFIRMED)
