"""The checked load of a trial, in a process of its own. Only the kill of a node excuses an error, a long wait or a lost key."""
import multiprocessing
import random
import signal
import threading
import time

from .. import Failed
from ..checked_load import CheckedLoad, Counter, Register
from ..resp import Connection, slot_of
from .shared_state import authenticate

# What may be answered while a node is dead and its slots are served by no node yet.
ERRORS_OF_A_CRASH = ("TRYAGAIN", "INDETERMINATE", "CLUSTERDOWN")


class Load(CheckedLoad):
    """Overwrites a fixed number of keys, so that it also fits into full nodes. Reports each fault at once."""

    CLIENTS = [(0, [Counter, Register, Register, Register] * 100)] * 6
    INITIAL_KEYS = 0
    WRITES_PER_PIPELINE = 4
    RECENT_KEYS = 10_000
    PAUSE_S = 0.005

    def __init__(self, shared, seed):
        super().__init__(self.connect_to, seed)
        self.shared, self.longest_wait_s, self.vanished = shared, 0, set()
        # `port` is that of the thread's last connection.
        self.local = threading.local()

    def connect_to(self, port=None):
        """Connects to a port, or else to any node that was not killed."""
        self.local.port = port or random.choice([it for it in self.shared.ports if it != self.shared.killed_port.value])
        return authenticate(Connection(self.local.port))

    def on_error(self, code, error, began):
        if not isinstance(error, Failed):
            if self.local.port != self.shared.killed_port.value:
                self.fault("a checked connection broke", repr(error))
        elif not (code in ERRORS_OF_A_CRASH and self.shared.crash_excuses(began, time.monotonic())):
            self.fault("a checked request failed", str(error)[:200])

    def on_wrong_reply(self, key, found, confirmed):
        # A counter that is gone begins again at 1.
        is_gone = found in (None, 1, b"1")
        if is_gone and self.shared.may_vanish(slot_of(key.name), confirmed.at):
            self.vanished.add(key)
        else:
            self.fault("an acknowledged write was lost" if is_gone else "a read was wrong",
                       f"{key.name.decode()} had version {confirmed.version}, and gave {found!r}")

    def on_pipeline_end(self, began):
        waited_s = time.monotonic() - began
        if not self.shared.crash_excuses(began, began + waited_s):
            self.longest_wait_s = max(self.longest_wait_s, waited_s)
            if waited_s > self.shared.wait_seconds_max:
                self.fault("a checked request waited too long", f"{waited_s:.2f} s")

    def fault(self, kind, text):
        self.shared.fault(kind, f"port {self.local.port}: {text}")


def run(shared, seed, read_back):
    """Runs the load until the trial stops. When `read_back` is set, reads all keys through every node."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    with Load(shared, seed) as load:
        while shared.is_running():
            time.sleep(0.1)
    for thread in load.threads:
        thread.join()
    read_back.wait()
    for port in set(shared.ports):
        try:
            load.verify(lambda: load.connect_to(port))
        except (Failed, OSError) as error:
            load.fault("the checked keys cannot be read back", repr(error))
    shared.reports.put(("load", load.count_writes(), load.longest_wait_s, len(load.vanished)))


def start(shared, seed):
    """Starts the load; the event lets it read all keys again at the end."""
    read_back = multiprocessing.Event()
    process = multiprocessing.Process(target=run, args=(shared, seed, read_back), daemon=True)
    process.start()
    return process, read_back
