"""What GET and SET cost one node."""
from ..load import GET, KEY, KEYS, Workload, compare
from ..report import CPU_COLUMNS

NAME = "cpu"
TITLE = "CPU per GET and SET on one node"
TEXT = """The server runs on one core. redis-benchmark runs on the other cores, and opens 50 connections unless the test says otherwise.
The tests with 64-byte values use 1,000,000 keys, and the tests with larger values use fewer keys. Key names have 16 bytes.

- `CPU` is the server's CPU time (user and kernel) per request. This figure does not depend on the speed of redis-benchmark.
- `busy` is the fraction of its core that the server used.
- `requests/s` is the throughput. If `busy` is well below 1, the bottleneck was redis-benchmark and not the server."""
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


def name_of(command, pipeline, value_bytes, connections, usual_connections=50):
    size = next(f"{value_bytes // factor} {unit}" for factor, unit in ((2**20, "MiB"), (1024, "KiB"), (1, "B")) if value_bytes >= factor)
    return f"{command[0]} P={pipeline}, {size}" + (f", {connections} connections" if connections != usual_connections else "")
