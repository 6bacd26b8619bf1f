"""How soon a thousand watchers hear of a change."""
import itertools
import json
import time

from ... import Failed, programs
from ..machine import allow_open_files
from ..report import Column

NAME = "watchers"
TITLE = "Delay of topology watchers"
TEXT = """A *watcher* is a client that subscribes to the *topology*, which is the list of nodes and their slots.
The cluster has a NameNode and two DataNodes. A third node joins and leaves while each watcher listens on its own connection.
The delay of a change runs from when the NameNode has saved the change until a watcher has read it.
All watchers run in one process, so the delays include time spent in that process.

- `last watcher` is the time until all watchers know of a change, as a median over all changes.
- `worst` is the longest delay of any watcher for any change.
- `documents` counts how often a watcher fell so far behind that it was sent the whole topology.
- The last two columns show the CPU time per change of the NameNode and of the watchers' process."""
COLUMNS = (Column("watchers", "watchers", "{:,.0f}"), Column("changes", "changes", "{:,.0f}"),
           Column("p50_ms", "p50, ms", "{:.2f}"), Column("p99_ms", "p99, ms", "{:.1f}"),
           Column("last_p50_ms", "last watcher, ms", "{:.1f}"), Column("max_ms", "worst, ms", "{:.1f}"),
           Column("documents", "documents", "{:,.0f}"), Column("seconds", "change, s", "{:.2f}"),
           Column("namenode_cpu_ms", "NameNode CPU, ms", "{:.2f}"), Column("watchers_cpu_ms", "watchers CPU, ms", "{:.2f}"))
SERIES = ("annulet",)
RATIO = None

SLOW = """At least one watcher took more than {} ms to learn of a change."""
# What is promised to a thousand watchers.
DELAY_MS_MAX = 100

WATCHERS = (1, 1000)
NODES = 2
# A join or a drain of empty nodes and its last message are over by then.
LISTEN_S, QUICK_LISTEN_S = 12, 5
READY_S = 60
# Connections on both sides of each watcher, and what a process needs besides.
OPEN_FILES = 2 * max(WATCHERS) + 200


def run(bench):
    allow_open_files(OPEN_FILES)
    for count, series in itertools.product(WATCHERS[:1] if bench.quick else WATCHERS, bench.series):
        cluster = bench.servers.annulet_cluster(series, NODES, bench.cores.all)
        for test, change in (("a node joins", cluster.join), ("a node drains", lambda: cluster.drain(list(cluster.nodes)[-1]))):
            bench.log(f"{test}, {count} watchers")
            bench.record(test, series, **measure(bench, cluster, count, change))
        bench.processes.stop_all()
    if max(record["max_ms"] for record in bench.records) > DELAY_MS_MAX:
        bench.notes.append(SLOW.format(DELAY_MS_MAX))


def measure(bench, cluster, count, change):
    """Lets so many watchers listen while the cluster changes."""
    argv = [programs.build("annulet-client", "watchers"), "--namenode", cluster.address, "--watchers", count,
            "--seconds", QUICK_LISTEN_S if bench.quick else LISTEN_S]
    watchers = bench.processes.start(argv, cores=bench.cores.load)
    watchers.wait_for("get ready", lambda: "ready" in watchers.output())
    namenode = cluster.namenode
    began, cpu_before = time.monotonic(), [process.cpu_seconds() for process in (namenode, watchers)]
    change()
    seconds = time.monotonic() - began
    # Both have done their part when the cluster has been settled for a moment.
    time.sleep(1)
    cpu = [process.cpu_seconds() - before for process, before in zip((namenode, watchers), cpu_before, strict=True)]
    watchers.wait(READY_S)
    heard = json.loads(watchers.output().splitlines()[-1])
    bench.processes.stop(watchers)
    if heard["never"] or not heard["changes"]:
        raise Failed(f"not every watcher heard of every change: {heard}")
    return {"watchers": count, "changes": heard["changes"], "documents": heard["documents"], "seconds": seconds,
            "namenode_cpu_ms": cpu[0] * 1000 / heard["changes"], "watchers_cpu_ms": cpu[1] * 1000 / heard["changes"],
            **{f"{name}_ms": heard[f"{name}_us"] / 1000 for name in ("p50", "p99", "last_p50", "max")}}
