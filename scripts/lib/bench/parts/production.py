"""What the recommended setup costs: three nodes with one replica, data directories and TLS."""
import os
import pathlib

from ... import programs, require
from ...resp import Connection
from ...servers import CLUSTER_OFFSET, Cluster, Tls, start_redis_cluster, start_together
from ..load import GET, KEY, Workload, compare, requests_per_port, saturate
from ..report import CPU_COLUMNS
from ..servers import Server, for_cluster_clients
from .cpu import name_of

NAME = "production"
TITLE = "CPU per request with three nodes, a replica, data directories and TLS"
TEXT = """This benchmark compares the recommended setup with a Valkey Cluster of three primaries, each of which has one replica.
In both clusters, every copy of a key is written to a log on disk, which is synced once per second (`everysec`).
All connections use TLS, including those between nodes. The rows differ in their guarantees and in their clients:

- In the rows with `-sync`, a reply waits until the replica has the write. This is annulet's default.
  In the rows with `-async`, a reply does not wait, so a failover can lose acknowledged writes. Valkey always replicates in this way.
- The row `annulet-sync` uses ordinary clients, so the nodes forward two thirds of the requests. Valkey Cluster cannot serve such clients.
- The other rows imitate Redis Cluster clients in their best case, in which all keys of a connection are in one slot.
- The row `annulet-async-cluster-client` is therefore the closest match for Valkey Cluster.

All processes of a cluster share one core: three DataNodes and a NameNode, or six Valkey servers.
`CPU` is their total CPU time per request. It includes TLS handshakes, and the replication and log compaction that outlast the requests.
It does not include the kernel's background writes to the disk.
The clients open 48 connections in total, unless the test says otherwise.
The data is written to the temporary directory. To measure another disk, set `TMPDIR`."""
COLUMNS = CPU_COLUMNS
SERIES = ("annulet-sync", "annulet-sync-cluster-client", "annulet-async-cluster-client", "valkey-async-cluster-client")
RATIO = ("cpu_us", "valkey-async-cluster-client")

NODES, CONNECTIONS = 3, 48
# By the bytes of a value: the number of keys, and the pipeline, requests and total connections of each test.
SIZES = {64: (200_000, [(1, 20_000, 3), (1, 60_000, CONNECTIONS), (1, 300_000, 600), (16, 500_000, CONNECTIONS)]),
         4096: (20_000, [(1, 48_000, CONNECTIONS)]),
         65536: (1_500, [(1, 9_000, CONNECTIONS)]),
         2**20: (96, [(1, 600, 3), (1, 600, CONNECTIONS)])}
# Without a limit on its buffer, a replica that falls behind is not disconnected. It then handles every write, as annulet's replicas do.
VALKEY_FLAGS = ("--appendonly", "yes", "--appendfsync", "everysec", "--client-output-buffer-limit", "replica 0 0 0")


class ProductionCluster(Cluster):
    """A cluster with one replica, data directories and TLS. `replication` is `sync` or `async`."""

    def __init__(self, processes, annulet, cores, tls, replication):
        self._tls = tls
        flags = [*tls.flags, "--replicas", 1, "--replication", replication, *start_together(NODES)]
        super().__init__(processes, annulet, NODES, cores, namenode_flags=flags)

    def start_node(self, port):
        return super().start_node(port, flags=[*self._tls.flags, "--data-dir", "data", "--fsync", "everysec"])

    def admin(self, *words):
        return super().admin(*words, *self._tls.flags)


def run(bench):
    programs.installed("openssl", "openssl")
    tls = Tls(bench.processes.folder())
    for value_bytes, (keys, tests) in SIZES.items():
        workloads = [Workload(name_of(command, pipeline, value_bytes, connections, CONNECTIONS), command, pipeline, requests,
                              max(1, bench.scaled(connections) // NODES))
                     for pipeline, requests, connections in tests for command in (GET, ("SET", KEY, "v" * value_bytes))]
        if any(bench.wants(workload.name) for workload in workloads):
            servers = [start(bench, series, tls).fill(bench.scaled(keys), value_bytes) for series in bench.series]
            for server in servers:
                finish_background_work(server)
            compare(bench, servers, workloads, measure)
            bench.processes.stop_all()


def start(bench, series, tls):
    [program], cores = bench.program(series.program), bench.cores.server
    if not series.is_annulet:
        processes = start_redis_cluster(bench.processes, program, NODES, 1, *VALKEY_FLAGS, cores=cores, tls=tls)
        return for_cluster_clients(series, [process.port for process in processes[:NODES]], processes, tls)
    cluster = ProductionCluster(bench.processes, program, cores, tls, replication=series.name.split("-")[1])
    if series.name.endswith("cluster-client"):
        return for_cluster_clients(series, [port + CLUSTER_OFFSET for port in cluster.nodes], cluster.processes, tls)
    return Server(series, list(cluster.nodes), cluster.processes, tls=tls)


def measure(bench, server, workload):
    before = total_cpu_seconds(server)
    figures = saturate(bench, server, workload)
    finish_background_work(server)
    requests = requests_per_port(bench, server, workload) * NODES
    return {**figures, "cpu_us": (total_cpu_seconds(server) - before) / requests * 1e6}


def total_cpu_seconds(server):
    """The CPU time of a server and of its children that have exited. Valkey compacts its log in a child process."""
    # These fields are cutime and cstime in proc_stat(5).
    ticks = [pathlib.Path(f"/proc/{process.pid}/stat").read_text().rpartition(")")[2].split()[13:15] for process in server.processes]
    return server.cpu_seconds() + sum(int(user) + int(kernel) for user, kernel in ticks) / os.sysconf("SC_CLK_TCK")


def finish_background_work(server):
    """Waits until the replicas have all writes, and no node compacts its log."""
    for port in server.ports:
        client = Connection(port, tls=server.tls.context)
        _, replicas = client.pipeline([["SET", server.key_prefix(port) + "last", ""], ["WAIT", 1, 50_000]])
        require(replicas >= 1, f"a replica of {server.series} did not catch up")
    for port in server.ports if server.series.is_annulet else [process.port for process in server.processes]:
        client = Connection(port, tls=server.tls.context)
        server.processes[0].wait_for("finish compacting the logs of its cluster", lambda: not is_compacting(client))


def is_compacting(client):
    state = client.info("persistence")
    return "1" in (state["rdb_bgsave_in_progress"], state.get("aof_rewrite_in_progress"))
