"""The parts of scripts/nemesis.

network     hosts in network namespaces, with partitions and delay
disk        a file system that can hang and lose power
cluster     the processes of annulet on those hosts
history     the record of what clients sent and got
workloads   the clients that produce a history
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


def now():
    """Returns the seconds since this program started. All times in histories and events come from here."""
    return time.monotonic() - _BEGAN
