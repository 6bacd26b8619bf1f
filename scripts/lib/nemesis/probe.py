"""A client that measures the pauses and errors of some keys."""
import collections
import itertools
import threading

from .. import require
from . import now
from .history import DISCONNECTED, OK, TIMEOUT, Key
from .workloads import exchange_with

PAUSE_S = 0.03
TIMEOUT_S = 20
KEYS_PER_OWNER = 4


class Probe:
    """Increments keys of some owners through one DataNode, one key after the other, until the end of `with`.

    The keys are in slots and in an unsharded database that the owners have when the probe is created.
    A probe touches no other keys, so it never waits for a slot that is expected to be down.
    """

    def __init__(self, cluster, node, owners):
        self._cluster = cluster
        self._node = node
        self._name = f"writes through {node} to keys of {', '.join(map(str, owners))}"
        self._keys = []
        for owner in owners:
            self._keys += cluster.keys_of(owner, KEYS_PER_OWNER, f"probe:{node}")
            self._keys += [Key(database, f"probe:{node}") for database in cluster.databases_of(owner)[:1]]
        require(self._keys, f"there can be no {self._name}: these nodes own nothing")
        self._connections = {}
        self._exchanges = collections.defaultdict(list)
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._write, daemon=True)
        self._began = None
        self._ended = None

    def __str__(self):
        return self._name

    def __enter__(self):
        for database in {key.database for key in self._keys}:
            self._connections[database] = self._cluster.connect(self._node, database, timeout_s=TIMEOUT_S)
        self._began = now()
        self._thread.start()
        return self

    def __exit__(self, *_):
        self._ended = now()
        self._stopped.set()
        self._thread.join()
        for connection in self._connections.values():
            connection.close()

    def errors(self):
        """Returns the texts of all errors."""
        return [it.reply.error for exchanges in self._exchanges.values() for it in exchanges if it.reply.outcome != OK]

    def longest_pause_s(self):
        """Returns the longest time for which one of the keys had no acknowledged write."""
        pauses = []
        for key in self._keys:
            successes = [it.end for it in self._exchanges[key] if it.reply.outcome == OK and it.end < self._ended]
            times = [self._began, *successes, self._ended]
            pauses += [later - earlier for earlier, later in itertools.pairwise(times)]
        return max(pauses)

    def share_of_time_in_requests_over(self, seconds):
        """Returns the share of its time, from 0 to 1, that the probe has spent in requests that took longer than `seconds`."""
        durations = [it.end - it.start for exchanges in self._exchanges.values() for it in exchanges]
        return sum(duration for duration in durations if duration > seconds) / (self._ended - self._began)

    def _write(self):
        for key in itertools.cycle(self._keys):
            if self._stopped.wait(PAUSE_S):
                return
            [exchange] = exchange_with(self._connections[key.database], [["INCR", key.name]])
            self._exchanges[key].append(exchange)
            # The node of a probe is never killed. Without its connection, the rest of the time counts as a pause.
            if exchange.reply.error in (TIMEOUT, DISCONNECTED):
                return
