"""The soak test of all features together: job queues and a cache under random faults lose nothing, and resource use levels off."""
import collections
import contextlib
import shutil
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from .. import TARGET, Failed
from ..resp import Connection
from .cache import CacheLoad
from .chaos_cluster import ChaosCluster
from .deployments import NODES
from .faults import Faults
from .queues import ContinuousRun

# With their replicas, the values take about twice the memory of the cluster.
CACHE_BYTES = 48_000_000
# How far the peak of the last third of a run may exceed that of the middle third.
GROWTH_MAX, GROWTH_SLACK_MB = 1.15, 2
# A shorter run is still warming up in its middle third.
LEVEL_MINUTES_MIN = 20
# Fields of INFO that show replication, spilling, snapshots and restarts from disk.
ACTIVITY_FIELDS = ("annulet_replica_slots", "spill_values", "spill_reads", "aof_rewrites", "rdb_last_load_keys_loaded")
LOGS = TARGET / "chaos-logs"


class ResourceUse(threading.Thread):
    """Samples memory and disk use once a second, of the process that uses most in each role."""

    def __init__(self, cluster):
        super().__init__(daemon=True)
        self._cluster, self._samples = cluster, []
        self.start()

    def run(self):
        while True:
            nodes, namenodes, etcd = (list(group.values()) for group in (self._cluster.nodes, self._cluster.namenodes, self._cluster.etcd))
            self._samples.append({
                "memory of the oldest DataNode": _memory(nodes[:1]), "memory of another DataNode": _memory(nodes[1:]),
                "data directory": _disk(nodes, "data/*"), "spill directory": _disk(nodes, "spill/*/*"),
                "memory of a NameNode": _memory(namenodes),
                # Without etcd's write-ahead log, which it limits to five files of 64 MB by itself.
                "memory of etcd": _memory(etcd), "database of etcd": _disk(etcd, "data/member/snap/*")})
            time.sleep(1)

    def report(self):
        """Prints the peaks of each third of the run; returns the names of those that still grow."""
        if not self.is_alive():
            raise Failed("the sampling of memory and disk use has ended early")
        third, growing = len(self._samples) // 3, []
        print("peak MB in each third of the run:")
        for name in self._samples[0]:
            first, middle, last = (max(sample[name] for sample in self._samples[part * third:][:third]) / 1e6 for part in range(3))
            print(f"  {name:30} {first:6.1f} {middle:6.1f} {last:6.1f}")
            if not last:
                raise Failed(f"the {name} was not measured")
            if last > middle * GROWTH_MAX + GROWTH_SLACK_MB:
                growing.append(name)
        return growing


def _memory(processes):
    return max(process.resident_bytes() for process in processes)


def _disk(processes, pattern):
    sizes = collections.Counter()
    for process in processes:
        # A snapshot or a drain may delete files meanwhile.
        with contextlib.suppress(FileNotFoundError):
            sizes[process] = sum(file.stat().st_size for file in process.cwd.glob(pattern))
    return max(sizes.values(), default=0)


def run(processes, annulet, queues, options):
    """Runs the test with `minutes`, `seed`, `queue_db` and `timeout` of the options, and keeps the logs of the servers. Raises `Failed`."""
    logs = LOGS / str(options.seed)
    print(f"chaos: seed {options.seed}, {options.minutes:g} minutes; logs go to {logs} at the end", flush=True)
    cluster = ChaosCluster(processes, annulet, options.queue_db)
    try:
        _soak(processes, cluster, queues, options)
    finally:
        shutil.rmtree(logs, ignore_errors=True)
        logs.mkdir(parents=True)
        for number, process in enumerate(cluster.processes):
            shutil.copy(process.log, logs / f"{number:02}-{process.args[1] if process.args[0] == str(annulet) else 'etcd'}.log")


def _soak(processes, cluster, queues, options):
    watch, faults = cluster.watch(), Faults(processes, cluster, options.seed)
    cache = CacheLoad(cluster.client("cache"), CACHE_BYTES)
    cache.start()
    loads = [cache, *(ContinuousRun(queue, processes, cluster, options.timeout) for queue in queues)]
    resources, began, generation = ResourceUse(cluster), time.monotonic(), cluster.status()["generation"]
    seen = collections.Counter()
    for description in faults.inject(options.minutes * 60):
        print(f"{time.strftime('%T', time.gmtime())} {time.monotonic() - began:5.0f} s  {description}", flush=True)
        with ThreadPoolExecutor(len(loads)) as pool:
            list(pool.map(lambda load: load.check(), loads))
        for port in cluster.nodes:
            seen |= _check_node(cluster, port)
    growing = resources.report()

    if len(cluster.nodes) <= NODES:
        cluster.join()
    reported = len(watch.output())
    port = faults.drain_by_telnet()
    watch.wait_for("report the drain", lambda: f"127.0.0.1:{port} has drained and left" in watch.output()[reported:])
    print(f"telnet k has drained {port}, and the topology watch has reported it")
    for load in loads:
        load.finish()
        print(load)

    counts = {**faults.counts, "change of the leading NameNode": cluster.status()["generation"] - generation,
              **{f"most {field} of a node": seen[field] for field in ACTIVITY_FIELDS}}
    print("\n".join(f"{count:8} {name}" for name, count in sorted(counts.items())))
    if missing := [name for name, count in counts.items() if not count]:
        raise Failed(f"this run proves too little, so try more --minutes; it counted 0 for: {', '.join(missing)}")
    if panics := cluster.panics():
        raise Failed(panics)
    if options.minutes < LEVEL_MINUTES_MIN:
        print(f"chaos: nothing was lost; memory and disk use are judged only in runs of {LEVEL_MINUTES_MIN} minutes or more")
    elif growing:
        raise Failed(f"still growing: {', '.join(growing)}")
    else:
        print("chaos: nothing was lost, and memory and disk use have levelled off")


def _check_node(cluster, port):
    """Raises `Failed` unless a node enforces TLS and the users. Returns its `ACTIVITY_FIELDS`."""
    for user, error in ((None, b"-NOAUTH"), ("cache", b"-NOPERM")):
        if not (reply := cluster.client(user, port).call("GET", "other")).startswith(error):
            raise Failed(f"node {port} answers {reply!r} instead of {error!r}")
    with contextlib.suppress(ConnectionError):
        if b"TLS" not in (reply := Connection(port).call("PING")):
            raise Failed(f"node {port} answers {reply!r} without TLS")
    info = cluster.client("admin", port).info("everything")
    return collections.Counter({field: int(info[field]) for field in ACTIVITY_FIELDS})
