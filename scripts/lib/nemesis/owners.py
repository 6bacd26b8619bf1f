"""Records which node has owned which slots at what time."""
import collections
import contextlib
import itertools
import json
import math
import threading

from .. import Failed
from . import now
from .conditions import Tenure

# A node that gets a slot keeps it for longer than this, because the NameNode needs 0.4 s to notice a crash.
POLL_INTERVAL_S = 0.1
TIMEOUT_S = 0.5
FIRST_SAMPLE_TIMEOUT_S = 30


class Owners:
    """Turns samples of the topology into `tenures`, which has a list of `Tenure` for each node by its id.

    A change has happened at some time between two samples, so the old and the new owner both count for that time.
    """

    def __init__(self):
        self.tenures = collections.defaultdict(list)
        self._previous_start = 0

    def add(self, ranges, start, end):
        """Adds the `ranges` of a reply to TOPOLOGY that was requested at `start` and received at `end`."""
        owned = collections.defaultdict(int)
        for row in ranges:
            if row["owner"]:
                first, _, last = row["slots"].partition("-")
                owned[row["owner"]] |= (2 << int(last or first)) - (1 << int(first))
        assigned = sum(owned.values())
        for node in {*owned, *self.tenures}:
            tenures = self.tenures[node]
            before = tenures[-1].slots if tenures else 0
            # A node keeps serving slots that have no owner in the topology, for example while a NameNode rebuilds its store.
            slots = owned[node] | (before & ~assigned)
            if slots != before:
                if tenures:
                    tenures[-1] = tenures[-1]._replace(end=end)
                tenures.append(Tenure(self._previous_start, math.inf, slots))
        self._previous_start = start


@contextlib.contextmanager
def watch(cluster, owners):
    """Adds samples from the leading NameNode to an `Owners`, until the end of `with`.

    The first sample is taken before `with` begins, because the first fault may erase the NameNode's store.
    """
    stopped = threading.Event()
    sampled = threading.Event()

    def poll():
        for namenode in itertools.cycle(cluster.namenodes):
            if stopped.wait(POLL_INTERVAL_S):
                return
            with contextlib.suppress(Failed, OSError), contextlib.closing(cluster.connect_to_namenode(namenode, TIMEOUT_S)) as connection:
                while not stopped.is_set():
                    start = now()
                    ranges = json.loads(connection.query("TOPOLOGY"))["ranges"]
                    owners.add(ranges, start, now())
                    sampled.set()
                    stopped.wait(POLL_INTERVAL_S)

    thread = threading.Thread(target=poll, daemon=True)
    thread.start()
    try:
        if not sampled.wait(FIRST_SAMPLE_TIMEOUT_S):
            raise Failed("no NameNode has answered TOPOLOGY")
        yield
    finally:
        stopped.set()
        thread.join()
