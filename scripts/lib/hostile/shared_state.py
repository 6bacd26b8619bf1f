"""What the processes of one trial know of each other: where the nodes are, who was killed, and the faults found."""
import ctypes
import multiprocessing
import os

from ..resp import SLOTS

PASSWORD = b"correct horse battery"
SECRET = "0123456789abcdef0123456789abcdef"


class SharedState:
    """Memory that all processes of a trial see. Created before they are forked."""

    def __init__(self, nodes, wait_seconds_max):
        self.wait_seconds_max = wait_seconds_max
        self.trial = os.getpid()
        self.namenode = 0
        self.ports = multiprocessing.Array(ctypes.c_int, nodes, lock=False)
        self.stop = multiprocessing.Event()
        # Slots of the node that is killed, and when (time.monotonic); 0 while that has not happened.
        self.doomed = multiprocessing.Array(ctypes.c_bool, SLOTS, lock=False)
        self.killed_port = multiprocessing.Value(ctypes.c_int, 0, lock=False)
        self.killed_at = multiprocessing.Value(ctypes.c_double, 0, lock=False)
        self.replaced_at = multiprocessing.Value(ctypes.c_double, 0, lock=False)
        # How many keys the crowded hash tag has.
        self.crowd = multiprocessing.Value(ctypes.c_long, 0)
        # Tuples: ("fault", kind, text), ("attack", number, name) and ("load", ...).
        self.reports = multiprocessing.Queue()

    def is_running(self):
        """Whether the trial goes on; for its other processes, which end with it whatever ends it."""
        return not self.stop.is_set() and os.getppid() == self.trial

    def fault(self, kind, text):
        """Reports a fault; the trial counts those of one kind and shows the first."""
        self.reports.put(("fault", kind, text))

    def crash_excuses(self, began, ended):
        """Whether a request of that time may have failed, since a node was killed and no node served its slots yet."""
        killed, replaced = self.killed_at.value, self.replaced_at.value
        return killed and killed <= ended and (not replaced or began < replaced + 1)

    def may_vanish(self, slot, written_at):
        """Whether a key that was written then may have gone with the killed node."""
        killed, replaced = self.killed_at.value, self.replaced_at.value
        return killed and self.doomed[slot] and (not replaced or written_at <= replaced)


def authenticate(connection):
    """Shows the password on a `resp.Connection`."""
    reply = connection.call(b"AUTH", PASSWORD)
    if reply != b"+OK\r\n":
        raise ConnectionError(f"AUTH was answered {reply[:100]!r}")
    return connection
