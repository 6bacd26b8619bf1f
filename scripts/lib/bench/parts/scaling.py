"""How the cost of a request grows with the number of nodes."""
import dataclasses

from ...servers import CLUSTER_OFFSET
from ..load import GET, MGET_50, MSET_10, SET, Workload, compare, saturate
from ..servers import Server, for_cluster_clients

NAME = "scaling"
TITLE = "CPU per request by cluster size"
TEXT = """The figures show the CPU time that a whole cluster needs per request.
A figure of 2 means twice as much as one Valkey without a replica.
Only the column `round trip` compares latency instead of CPU time, by timing GETs on a single connection.

There are 200,000 keys with values of 64 bytes. Each node gets 48 connections, so the load grows with the cluster.
All processes share one core and its CPU caches, unlike the nodes of a real cluster.

- The rows `annulet`, `annulet-replica` and `twemproxy` use ordinary clients, which send any key to any node.
- twemproxy is a proxy that spreads keys over several Valkey servers. The benchmark runs one proxy for each Valkey server.
- The rows with `cluster` in their name imitate Redis Cluster clients, which send each request directly to the key's owner.
  These rows show the best case, because all keys of a pipeline are in one slot.
  A real Redis Cluster client often has to split a pipeline among several nodes.
- In the rows with `replica` in their name, every key has one replica.
  annulet keeps synchronous replicas on its existing nodes, while Valkey runs asynchronous replicas as additional processes."""
SERIES = ("annulet", "annulet-replica", "valkey", "annulet-cluster-client", "twemproxy", "valkey-cluster", "valkey-cluster-replica")
RATIO = ("cost_us", "valkey")

NODES, QUICK_NODES = (1, 3, 8, 16), (1, 3)
KEYS, CONNECTIONS = 200_000, 48
# The requests are those for 16 nodes. Smaller clusters have fewer connections to open, and need fewer requests to make up for that.
SINGLE_KEY = (Workload("GET P=16", GET, 16, 768_000, CONNECTIONS), Workload("SET P=16", SET, 16, 768_000, CONNECTIONS),
              Workload("GET P=1", GET, 1, 96_000, CONNECTIONS), Workload("SET P=1", SET, 1, 96_000, CONNECTIONS))
MANY_KEYS = (Workload("MGET of 50", MGET_50, 1, 32_000, CONNECTIONS), Workload("MSET of 10", MSET_10, 1, 32_000, CONNECTIONS))
ROUND_TRIP = Workload("round trip", GET, 1, 10_000, connections=1)


def run(bench):
    for nodes in bench.nodes or (QUICK_NODES if bench.quick else NODES):
        bench.log(f"starting clusters of {nodes}")
        # A replica of annulet needs a second node.
        servers = [start(bench, series, nodes).fill(bench.scaled(KEYS)) for series in bench.series
                   if nodes > 1 or series.name != "annulet-replica"]
        share = max(nodes / 16, 1 / 3)
        compare(bench, servers, [resized(workload, share) for workload in SINGLE_KEY], cpu_cost, nodes=nodes)
        # Cluster clients cannot send a command whose keys are in several slots.
        plain = [server for server in servers if not server.hash_tags]
        compare(bench, plain, [resized(workload, share) for workload in MANY_KEYS], cpu_cost, nodes=nodes)
        compare(bench, plain, [ROUND_TRIP], round_trip, nodes=nodes)
        bench.processes.stop_all()


def resized(workload, share):
    return dataclasses.replace(workload, requests=int(workload.requests * share))


def start(bench, series, nodes):
    cores = bench.cores.server
    if series.name == "valkey":
        return bench.servers.single(series, cores)
    if series.name == "twemproxy":
        return bench.servers.twemproxy(series, nodes, cores)
    if not series.is_annulet:
        processes = bench.servers.valkey_cluster(series, nodes, cores)
        return for_cluster_clients(series, [process.port for process in processes[:nodes]], processes)
    cluster = bench.servers.annulet_cluster(series, nodes, cores)
    if series.name == "annulet-cluster-client":
        return for_cluster_clients(series, [port + CLUSTER_OFFSET for port in cluster.nodes], cluster.processes)
    return Server(series, list(cluster.nodes), cluster.processes)


def cpu_cost(bench, server, workload):
    return {"cost_us": saturate(bench, server, workload)["cpu_us"]}


def round_trip(bench, server, workload):
    figures = saturate(bench, dataclasses.replace(server, ports=server.ports[:1]), workload)
    return {"cost_us": 1e6 / figures["requests_per_s"]}


def rows(records):
    """One row for each series and size, with the ratio of each test."""
    ratios = {(record["series"], record["nodes"], record["test"]): f"{record['ratio']:.2f}" for record in records if "ratio" in record}
    tests = [workload.name for workload in (*SINGLE_KEY, *MANY_KEYS, ROUND_TRIP) if any(key[2] == workload.name for key in ratios)]
    clusters = sorted({key[:2] for key in ratios}, key=lambda key: (SERIES.index(key[0].split()[0]), key[1], key[0]))
    return [["series", "nodes", *tests],
            *([series, str(nodes), *(ratios.get((series, nodes, test), "") for test in tests)] for series, nodes in clusters)]
