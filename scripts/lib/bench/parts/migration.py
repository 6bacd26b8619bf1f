"""How fast half of the keys move to a second node, and what clients notice of it."""
import functools
import statistics
import threading
import time

from ... import Failed, wait_until
from ...resp import SLOTS, Connection, encode
from ...servers import CLUSTER_OFFSET
from ..load import expect, fill
from ..machine import StealTime
from ..report import Column

NAME = "migration"
TITLE = "Half of the keys move to a second node"
TEXT = """One node holds 16-byte keys with 64-byte values, and a second node takes over half of the slots. All processes share all cores.
For annulet, the time runs from when the new node opens its port until the cluster is settled.
For Valkey, the time is the duration of one CLUSTER MIGRATESLOTS.

- `freeze` is how long writes to a slot had to wait while the slot changed its owner.
- `probe` is the p99 latency of GET and SET on slots that do not move. A single client measures this latency in a separate run.
  The table shows the latency in the two seconds before the migration (`idle`), during the migration (`moving`), and the ratio of the two.
- `resident beyond data` is the most extra memory that either node needed during the migration.
- `stolen` is the share of CPU time that the host took away from the virtual machine. Trust the latencies only if `stolen` is near 0."""
COLUMNS = (Column("keys_per_s", "keys/s", "{:,.0f}"), Column("seconds", "s", "{:.2f}"),
           Column("freeze_p50_ms", "freeze p50, ms", "{:.1f}"), Column("freeze_p99_ms", "p99", "{:.1f}"),
           Column("freeze_max_ms", "max", "{:.1f}"), Column("idle_p99_ms", "probe p99 idle, ms", "{:.2f}"),
           Column("moving_p99_ms", "moving", "{:.2f}"), Column("probe_ratio", "ratio", "{:.2f}"),
           Column("excess_mib", "resident beyond data, MiB", "{:,.0f}"), Column("stolen_percent", "stolen, %", "{:.0f}"))
SERIES = ("annulet", "valkey")
RATIO = ("keys_per_s", "valkey")

KEYS = 2_000_000
KEY = b"%016d"
VALUE_BYTES = 64
IDLE_S = 2
# Keys that the probe asks for, over all slots.
PROBE_KEYS = 4096
VALKEY_READY_S = 20


def run(bench):
    keys = bench.scaled(KEYS)
    bench.repeat("idle", {series: functools.partial(annulet if series.is_annulet else valkey, bench, series, keys)
                          for series in bench.series})
    bench.repeat("probed", {series: functools.partial(annulet, bench, series, keys, probed=True)
                            for series in bench.series if series.is_annulet})


def annulet(bench, series, keys, probed=False):
    cluster = bench.servers.annulet_cluster(series, 1, bench.cores.all)
    source = cluster.processes[-1]
    fill(cluster.port, keys, VALUE_BYTES, KEY)
    before = source.resident_bytes(peak=True)
    probe = Probe(cluster.port) if probed else None
    if probe:
        time.sleep(IDLE_S)
    port = cluster.start_node()
    cluster.nodes[port].wait_for_port(port)
    stolen, began = StealTime(), time.monotonic()
    cluster.settle()
    seconds = time.monotonic() - began
    stolen_percent = stolen.percent()
    # The cluster port counts this node's keys only.
    moved = Connection(port + CLUSTER_OFFSET).query("DBSIZE")
    info = Connection(cluster.port).info()
    freeze = {f"freeze_{name}_ms": int(info[f"annulet_freeze_usec_{name}"]) / 1000 for name in ("p50", "p99", "max")}
    noticed = probe.stop(began, began + seconds) if probe else {}
    newcomer = cluster.processes[-1]
    excess = max(source.resident_bytes(peak=True) - before, newcomer.resident_bytes(peak=True) - newcomer.resident_bytes())
    bench.processes.stop_all()
    return {"keys_per_s": moved / seconds, "seconds": seconds, "stolen_percent": stolen_percent,
            "excess_mib": excess / 2**20, **freeze, **noticed}


def valkey(bench, series, keys):
    source, target = servers = [bench.servers.single(series, bench.cores.all, arguments=["--cluster-enabled", "yes"]) for _ in range(2)]
    here, there = (Connection(server.port) for server in servers)
    here.call(b"CLUSTER", b"MEET", b"127.0.0.1", b"%d" % target.port)
    here.call(b"CLUSTER", b"ADDSLOTSRANGE", b"0", b"%d" % (SLOTS - 1))
    until(lambda: b"cluster_state:ok" in there.call(b"CLUSTER", b"INFO"), VALKEY_READY_S)
    fill(source.port, keys, VALUE_BYTES, KEY)
    name = there.query("CLUSTER", "MYID")
    stolen, began = StealTime(), time.monotonic()
    here.call(b"CLUSTER", b"MIGRATESLOTS", b"SLOTSRANGE", b"0", b"%d" % (SLOTS // 2 - 1), b"NODE", name)

    def is_over():
        state = here.call(b"CLUSTER", b"GETSLOTMIGRATIONS")
        if b"failed" in state:
            raise Failed(f"Valkey gave the migration up: {state!r}")
        return b"success" in state

    until(is_over, 120)
    seconds = time.monotonic() - began
    stolen_percent = stolen.percent()
    moved = there.query("DBSIZE")
    bench.processes.stop_all()
    return {"keys_per_s": moved / seconds, "seconds": seconds, "stolen_percent": stolen_percent}


def until(is_true, timeout_s):
    if not wait_until(is_true, timeout_s):
        raise Failed(f"Valkey was not ready within {timeout_s} s")


class Probe:
    """A client that asks for one key after the other and notes how long each answer takes."""

    def __init__(self, port):
        self._client = Connection(port)
        self._port = port
        self._seen = []
        self._failed = None
        self._goes_on = True
        self._thread = threading.Thread(target=self._run)
        self._thread.start()

    def _run(self):
        requests = []
        for key in range(PROBE_KEYS):
            requests.append((key, encode([b"SET", b"probe:%d" % key, b"v"]), b"+OK\r\n"))
            requests.append((key, encode([b"GET", b"probe:%d" % key]), b"$1\r\nv\r\n"))
        try:
            while self._goes_on:
                for key, request, reply in requests:
                    began = time.monotonic()
                    expect(self._client, request, reply)
                    self._seen.append((key, began, time.monotonic() - began))
        except (Failed, OSError) as why:
            self._failed = why

    def stop(self, began, ended):
        """The figures of a migration in that time. Those of moved slots are left out."""
        self._goes_on = False
        self._thread.join()
        if self._failed:
            raise Failed(f"the probe failed: {self._failed}")
        # A cluster port has what is its own, and says MOVED for the rest.
        local = Connection(self._port + CLUSTER_OFFSET)
        stays = {key for key in range(PROBE_KEYS) if local.call(b"EXISTS", b"probe:%d" % key) == b":1\r\n"}
        idle = [took for key, at, took in self._seen if key in stays and at < began - 0.2]
        moving = [took for key, at, took in self._seen if key in stays and began <= at <= ended]
        p99 = [statistics.quantiles(times, n=100)[98] * 1000 for times in (idle, moving)]
        return {"idle_p99_ms": p99[0], "moving_p99_ms": p99[1], "probe_ratio": p99[1] / p99[0]}
