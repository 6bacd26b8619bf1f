"""What it costs that a plain client sends all its requests to one node of three."""
from ...resp import Connection
from ..load import SCRIPT, SET, Workload, compare
from ..report import CPU_COLUMNS
from ..servers import Server

NAME = "forwarding"
TITLE = "CPU per request through one node of three"
TEXT = """Three annulet nodes and their NameNode, against one Valkey. All 50 connections go to one node. In a sharded database that node
forwards two thirds of the requests. In an unsharded database it forwards none if it is the owner of the database, and otherwise all. The
script is a rate limiter of two commands. All processes share one core, and `CPU` is the time of all of them per request."""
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
