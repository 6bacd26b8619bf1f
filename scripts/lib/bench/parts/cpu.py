"""What GET and SET cost one node."""
from ..load import GET, KEY, KEYS, Workload, compare
from ..report import CPU_COLUMNS

NAME = "cpu"
TITLE = "CPU per GET and SET on one node"
TEXT = """One server process on one core, redis-benchmark on the others, with 50 connections. `CPU` is the processor time of the server,
user and kernel, divided by the requests: it does not depend on how fast the load generator is. `requests/s` does: it says
what the server can do only where `busy`, the share of its core that it used, is near 1. `P` is the number of requests
that a client sends at once. There are 1,000,000 keys of 16 bytes, and fewer with values of 1 KiB and 64 KiB."""
COLUMNS = CPU_COLUMNS
SERIES = ("annulet", "valkey", "redis8")
RATIO = ("cpu_us", "valkey")

# By the bytes of a value: the number of keys, and the pipeline, requests and connections of each test. A run takes about a second.
SIZES = {64: (KEYS, [(1, 100_000, 50), (16, 1_000_000, 50), (64, 1_500_000, 50), (1, 150_000, 1000)]),
         1024: (200_000, [(1, 100_000, 50), (16, 500_000, 50)]),
         65536: (2_000, [(1, 30_000, 50)])}


def run(bench):
    for value_bytes, (keys, tests) in SIZES.items():
        workloads = [Workload(name_of(command, pipeline, value_bytes, connections), command, pipeline, requests, connections)
                     for pipeline, requests, connections in tests for command in (GET, ("SET", KEY, "v" * value_bytes))]
        if any(bench.wants(workload.name) for workload in workloads):
            servers = [bench.servers.single(series, bench.cores.server).fill(bench.scaled(keys), value_bytes) for series in bench.series]
            compare(bench, servers, workloads)
            bench.processes.stop_all()


def name_of(command, pipeline, value_bytes, connections):
    size = f"{value_bytes} B" if value_bytes < 1024 else f"{value_bytes // 1024} KiB"
    return f"{command[0]} P={pipeline}, {size}" + (f", {connections} connections" if connections != 50 else "")
