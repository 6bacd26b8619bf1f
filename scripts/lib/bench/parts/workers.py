"""One worker against two: what it costs that they share the keyspace."""
import functools

from ..load import GET, KEYS, SET, Workload, compare, saturate
from ..report import CPU_COLUMNS

NAME = "workers"
TITLE = "One worker against two"
TEXT = """Each server is measured with one thread on one core, and with two threads on two cores. The load generator has two threads.
If the server's threads slowed each other down, the CPU time per request would be higher with two threads."""
SHARED = """This machine has so few cores that the two worker threads share them with the load generator.
The second thread therefore cannot double `requests/s`, so compare the CPU time per request instead.
The CPU time includes the cost of sharing the CPU caches with the load generator.
Valkey is not measured with two threads, because its I/O threads occupy a core even while they wait."""
COLUMNS = CPU_COLUMNS
SERIES = ("annulet", "annulet-2-threads", "valkey", "valkey-2-threads")
RATIO = ("cpu_us", "annulet")

WORKLOADS = [Workload(f"{command[0]} P={pipeline}", command, pipeline, requests)
             for pipeline, requests in ((1, 150_000), (16, 1_500_000)) for command in (GET, SET)]


def run(bench):
    servers = []
    for series in bench.series:
        threads = 2 if series.name.endswith("-2-threads") else 1
        cores, load_cores, is_shared = bench.cores.of_workers(threads)
        if is_shared:
            bench.notes[:] = [SHARED]
        if series.is_annulet or not is_shared:
            servers.append(bench.servers.single(series, cores, threads).fill(bench.scaled(KEYS)))
            servers[-1].load_cores = load_cores
    compare(bench, servers, WORKLOADS, functools.partial(saturate, threads=2))
