"""What it costs that a plain client sends all its requests to one node of three."""
from ...resp import Connection
from ..load import SCRIPT, SET, Workload, compare
from ..report import CPU_COLUMNS
from ..servers import Server

NAME = "forwarding"
TITLE = "CPU per request through one node of three"
TEXT = """This benchmark compares a cluster of three annulet nodes with one Valkey. All 50 clients connect to the same node.

- In the rows `annulet`, the database is sharded, so the clients' node forwards two thirds of the requests.
- In the rows `annulet-unsharded-owner`, the clients' node holds the whole database, so it forwards nothing.
- In the rows `annulet-unsharded-forwarded`, another node holds the whole database, so every request is forwarded.

The three nodes and the NameNode share one core, and `CPU` is their total CPU time per request.
The Lua script is a rate limiter that calls INCR and PEXPIRE."""
COLUMNS = CPU_COLUMNS
SERIES = ("annulet", "annulet-unsharded-owner", "annulet-unsharded-forwarded", "valkey")
RATIO = ("cpu_us", "valkey")

NODES, KEYS = 3, 100_000
WORKLOADS = (Workload("SET P=1", SET, 1, 60_000), Workload("SET P=16", SET, 16, 500_000),
             Workload("script P=1", SCRIPT, 1, 40_000), Workload("script P=16", SCRIPT, 16, 200_000))


def run(bench):
    compare(bench, [start(bench, series).fill(bench.scaled(KEYS)) for series in bench.series], WORKLOADS)


def start(bench, series):
    if not series.is_annulet:
        return bench.servers.single(series, bench.cores.server)
    is_sharded = series.name == "annulet"
    cluster = bench.servers.annulet_cluster(series, NODES, bench.cores.server, [] if is_sharded else ["--sharded-databases", "none"])
    if is_sharded:
        return Server(series, [cluster.port], cluster.processes)
    Connection(cluster.port).query("SET", "marker", "")
    wanted_keys = "1" if series.name.endswith("owner") else "0"
    port = next(port for port in cluster.nodes if Connection(port).info()["annulet_unsharded_keys"] == wanted_keys)
    return Server(series, [port], cluster.processes)
