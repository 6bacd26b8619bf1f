"""One worker against two: what it costs that they share the keyspace."""
import functools

from ..load import GET, KEYS, SET, Workload, compare, saturate
from ..report import CPU_COLUMNS

NAME = "workers"
TITLE = "One worker against two"
TEXT = """The same server with one thread on one core, and with two on two cores. If workers got in each other's way,
CPU per request would rise with their number. The load generator has two threads as well."""
SHARED = """This machine has too few cores for two workers and a load generator beside them, so that the three share:
requests/s of two workers is a floor of what they could do, and cannot double here. CPU per request is what to look at;
it includes what the load generator's presence costs the caches. Valkey's I/O threads, which spin while they wait, are
left out for the same reason."""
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
