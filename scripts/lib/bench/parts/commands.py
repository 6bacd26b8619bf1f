"""What scripts, commands with many keys and sorted sets cost one node."""
from ...resp import Connection
from ..load import FILL_BATCH, MGET_50, MSET_10, SCRIPT, Workload, compare, saturate
from ..report import CPU_COLUMNS

NAME = "commands"
TITLE = "CPU per script, MGET, MSET and ZPOPMIN on one node"
TEXT = """This benchmark has the same setup and columns as the `cpu` benchmark, but uses 200,000 keys.
The Lua script is a rate limiter that calls INCR and PEXPIRE. The ZPOPMIN test pops members from one large sorted set until it is empty."""
COLUMNS = CPU_COLUMNS
SERIES = ("annulet", "valkey", "redis8")
RATIO = ("cpu_us", "valkey")

KEYS = 200_000
WORKLOADS = (Workload("script P=1", SCRIPT, 1, 60_000), Workload("script P=16", SCRIPT, 16, 200_000),
             Workload("MGET of 50", MGET_50, 1, 32_000), Workload("MSET of 10", MSET_10, 1, 48_000))
POP = Workload("ZPOPMIN P=16", ("ZPOPMIN", "queue"), 16, 512_000)


def run(bench):
    servers = [bench.servers.single(series, bench.cores.server).fill(bench.scaled(KEYS)) for series in bench.series]
    compare(bench, servers, WORKLOADS)
    compare(bench, servers, [POP], refill_and_pop)


def refill_and_pop(bench, server, workload):
    client = Connection(server.port)
    for first in range(0, bench.scaled(workload.requests), FILL_BATCH):
        client.query("ZADD", "queue", *(word for number in range(first, first + FILL_BATCH) for word in (number, b"m%015d" % number)))
    return saturate(bench, server, workload)
