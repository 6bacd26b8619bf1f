"""What the checker has to know besides the history: which keys may be evicted, and what the clocks of their owners showed."""
import collections

from ..resp import slot_of
from .history import SHARDED_DATABASE

# The slots of the first unsharded databases, by number, as in crates/ring/src/database.rs.
DATABASE_SLOTS = {0: 512, 1: 13728, 2: 8160, 3: 11936}
# The workloads whose keys have an expiry time.
VOLATILE_WORKLOADS = {"lock", "expiry", "deadline", "cache"}

# A time in which a clock was ahead by `offset_s`, or behind if that is negative.
WrongClock = collections.namedtuple("WrongClock", "start end offset_s")
# A time in which a node may have owned some slots. `slots` is a number in which bit N stands for slot N.
Tenure = collections.namedtuple("Tenure", "start end slots")


def slot_of_key(key):
    return slot_of(key.name.encode()) if key.database == SHARDED_DATABASE else DATABASE_SLOTS[key.database]


def is_evictable(policy, workload, database, switched):
    """Returns whether a full node may evict the keys of a workload in a database. The other arguments are as in `Conditions`."""
    if database not in (SHARDED_DATABASE, *switched):
        return False
    return policy == "allkeys-lru" or (policy == "volatile-lru" and workload in VOLATILE_WORKLOADS)


class Conditions:
    """The conditions of a run.

    `policy` is the eviction policy of the sharded database, or None if no node is full.
    `wrong_clocks` and `tenures` have a list of `WrongClock` and of `Tenure` for each DataNode, by its id.
    `switched` has the databases that may have had either mode at any time.
    """

    def __init__(self, policy=None, wrong_clocks=None, tenures=None, switched=()):
        self.policy = policy
        self._switched = switched
        # Pairs of the slots that a node may have owned while its clock was wrong, and that time.
        self._wrong_owners = []
        for node, periods in (wrong_clocks or {}).items():
            for period in periods:
                for tenure in tenures.get(node, ()):
                    both = period._replace(start=max(period.start, tenure.start), end=min(period.end, tenure.end))
                    if both.start <= both.end:
                        self._wrong_owners.append((tenure.slots, both))

    def of_key(self, workload, key):
        """Returns the `KeyConditions` of one key."""
        bits = 1 << slot_of_key(key)
        if key.database in self._switched:
            bits = 1 << slot_of(key.name.encode()) | 1 << DATABASE_SLOTS[key.database]
        periods = [period for slots, period in self._wrong_owners if slots & bits]
        return KeyConditions(is_evictable(self.policy, workload, key.database, self._switched), periods)


class KeyConditions(collections.namedtuple("KeyConditions", "is_evictable wrong_clocks")):
    """Whether a key may be evicted, and the times in which the clock of its owner was wrong. The clocks of other nodes do not count."""

    def lowest_clock(self, start, end):
        """Returns the earliest time that the owner's clock can have shown between `start` and `end`."""
        return min([start, *(max(start, it.start) + it.offset_s for it in self._between(start, end))])

    def highest_clock(self, start, end):
        """Returns the latest time that the owner's clock can have shown between `start` and `end`."""
        return max([end, *(min(end, it.end) + it.offset_s for it in self._between(start, end))])

    def _between(self, start, end):
        return [period for period in self.wrong_clocks if period.start <= end and start <= period.end]
