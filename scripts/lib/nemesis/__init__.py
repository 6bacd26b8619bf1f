"""The parts of scripts/checks/nemesis.

network     hosts in network namespaces, with partitions and delay
disk        a file system that can hang and lose power
clock       a wall clock that can be set for one process
cluster     the processes of annulet on those hosts
history     the record of what clients sent and got
workloads   the clients that produce a history
filler      a client that keeps the nodes full
switches    an administrator who shards and unshards databases, or changes a key group
owners      the record of which node has owned which slots
conditions  which keys may be evicted, and what the clocks of their owners showed
checker     the search for anomalies in a history
experiment  one cluster under load, with the final checks and the files that a failure leaves
faults      the random faults
rounds      the schedule of a randomized run
probe       a client that measures pauses and errors
scenarios   directed tests of one fault each
matrix      the fixed list of randomized runs, and running several at a time
"""
import time

_BEGAN = time.monotonic()
_BEGAN_UNIX = time.time()


def now():
    """Returns the seconds since this program started. All times in histories and events come from here."""
    return time.monotonic() - _BEGAN


def from_unix(seconds):
    """Converts a Unix time to the scale of `now`."""
    return seconds - _BEGAN_UNIX
