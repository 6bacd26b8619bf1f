"""What clients notice when a primary is killed."""
import functools
import itertools
import threading
import time

from ... import Failed, require, wait_until
from ...resp import Connection, slot_of
from ...servers import CLUSTER_OFFSET, slot_owners
from ..report import Column

NAME = "failover"
TITLE = "A primary is killed"
TEXT = """The cluster has three primaries, and every key has one replica.
The benchmark kills one primary with SIGKILL while 16 clients write.
Each client appends to its own list every 5 ms, and does not retry failed writes.
The clients initially connect to nodes that will not be killed.

- `pause` is the longest time that any client went without a successful write.
- `errors` counts error replies and failed connections. `-MOVED` redirections do not count as errors.
- `lost` counts acknowledged writes that are missing afterwards. The benchmark fails if annulet loses even one such write.

annulet runs with its default timeouts and synchronous replication. Valkey Cluster replicates asynchronously.
To make Valkey fail over sooner, we lowered its `cluster-node-timeout` from the default of 15,000 ms to 1,000 ms."""
COLUMNS = (Column("pause_s", "pause, s", "{:.2f}"), Column("errors", "errors", "{:,.0f}"), Column("lost", "lost", "{:,.0f}"),
           Column("acknowledged", "acknowledged", "{:,.0f}"))
SERIES = ("annulet-replica", "valkey-cluster-replica")
RATIO = ("pause_s", "valkey-cluster-replica")

PRIMARIES, WRITERS = 3, 16
WRITE_INTERVAL_S = 0.005
# How long the writers run before the kill, and how long the cluster may take to serve them again.
WARM_UP_S, TIMEOUT_S = 1, 45


def run(bench):
    bench.repeat("SIGKILL", {series: functools.partial(measure, bench, series) for series in bench.series})


def measure(bench, series):
    if series.is_annulet:
        nodes, offset = bench.servers.annulet_cluster(series, PRIMARIES, bench.cores.all).nodes, CLUSTER_OFFSET
    else:
        processes = bench.servers.valkey_cluster(series, PRIMARIES, bench.cores.all, ["--cluster-node-timeout", 1000])
        nodes, offset = {process.port: process for process in processes}, 0
    keys = [b"list:%d" % number for number in range(WRITERS)]
    victim = slot_owners(next(iter(nodes)) + offset)[slot_of(keys[0])] - offset
    survivors = [port for port in nodes if port != victim]
    writers = [Writer(key, survivors, index) for index, key in enumerate(keys)]
    try:
        wait_for_service(writers, "after the start")
        time.sleep(WARM_UP_S)
        bench.processes.stop(nodes[victim])
        wait_for_service(writers, "after the kill")
    finally:
        for writer in writers:
            writer.stop()
    lost = sum(writer.count_lost() for writer in writers)
    require(not (lost and series.is_annulet), f"{series} has lost {lost} acknowledged writes")
    bench.processes.stop_all()
    return {"pause_s": max(writer.pause_s for writer in writers), "errors": sum(writer.errors for writer in writers), "lost": lost,
            "acknowledged": sum(len(writer.acknowledged) for writer in writers)}


def wait_for_service(writers, when):
    """Waits until each writer has an acknowledgement for a write that it has sent from now on."""
    now = time.monotonic()
    require(wait_until(lambda: all(writer.served_since > now for writer in writers), TIMEOUT_S),
            f"writes are not served {TIMEOUT_S} s {when}")


class Writer:
    """A thread that appends numbers to a list. It follows MOVED, and goes to the next of `ports` when a connection fails."""

    def __init__(self, key, ports, first_port_index):
        self.acknowledged, self.errors, self.pause_s = [], 0, 0
        # When the last acknowledged write was sent.
        self.served_since = 0
        self._key, self._ports = key, itertools.islice(itertools.cycle(ports), first_port_index, None)
        self._serving_port, self._stopped = None, threading.Event()
        self._thread = threading.Thread(target=self._run)
        self._thread.start()

    def _run(self):
        client, port, acknowledged_at = None, next(self._ports), None
        for number in itertools.count():
            if self._stopped.wait(WRITE_INTERVAL_S):
                return
            sent_at = time.monotonic()
            try:
                client = client or Connection(port, TIMEOUT_S)
                client.query("RPUSH", self._key, number)
            except Failed as error:
                if str(error).startswith("MOVED"):
                    client, port = None, int(str(error).rpartition(":")[2])
                else:
                    self.errors += 1
            except OSError:
                self.errors += 1
                client, port = None, next(self._ports)
            else:
                now = time.monotonic()
                self.pause_s = max(self.pause_s, now - (acknowledged_at or now))
                self.acknowledged.append(number)
                acknowledged_at, self.served_since, self._serving_port = now, sent_at, port

    def stop(self):
        self._stopped.set()
        self._thread.join()

    def count_lost(self):
        """The number of acknowledged writes that are not in the list."""
        stored = Connection(self._serving_port).query("LRANGE", self._key, 0, -1)
        return len(set(self.acknowledged) - set(map(int, stored)))
