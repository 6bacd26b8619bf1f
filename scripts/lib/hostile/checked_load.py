"""Load that knows what every reply must be: each connection owns its keys, registers (SET, GET) and counters (INCR)."""
import multiprocessing
import random
import signal
import threading
import time

from ..resp import Connection, slot_of
from .shared_state import authenticate

WORKERS = 6
KEYS_PER_WORKER = 400
PIPELINE = 8
PAUSE_SECONDS = 0.005
# A worker connects anew after so many pipelines: new clients must be served, too.
PIPELINES_PER_CONNECTION = 300
# What may be answered while a node is dead and its slots are served by no node yet.
ERRORS_OF_A_CRASH = (b"-TRYAGAIN", b"-INDETERMINATE", b"-CLUSTERDOWN")
NOTHING = {None}


class Key:
    """One key, and the values that it may have: more than one after a write whose fate is unknown."""

    def __init__(self, name, counts):
        self.name, self.counts = name, counts
        self.slot = slot_of(name)
        self.may_be = set(NOTHING)
        self.written_at = 0.0


class Worker(threading.Thread):
    """One connection and its keys."""

    def __init__(self, shared, number, seed):
        super().__init__(daemon=True)
        self.shared, self.number = shared, number
        self.random = random.Random(f"load {seed} {number}")
        self.keys = [Key(b"load:%d:%d" % (number, index), index % 4 == 0) for index in range(KEYS_PER_WORKER)]
        self.written = self.requests = self.vanished = 0
        self.longest = 0.0
        self.connection = self.port = None

    def run(self):
        pipelines = 0
        while self.shared.is_running():
            batch = [self.request(key) for key in self.random.sample(self.keys, PIPELINE)]
            self.send(batch)
            pipelines += 1
            if pipelines % PIPELINES_PER_CONNECTION == 0:
                self.hang_up()
            time.sleep(PAUSE_SECONDS)

    def request(self, key):
        """A key, the words of a command on it, and the value that it writes, if any."""
        if key.counts:
            return key, (b"INCR", key.name), None
        if self.random.random() < 0.5:
            return key, (b"GET", key.name), None
        self.written += 1
        value = b"%s=%d" % (key.name, self.written)
        return key, (b"SET", key.name, value), value

    def send(self, batch):
        """Sends requests in one pipeline and looks at every reply."""
        began = time.monotonic()
        answered = 0
        try:
            self.connect()
            self.connection.send([words for _, words, _ in batch])
            for key, words, value in batch:
                self.judge(key, words, value, self.connection.reply(), began)
                answered += 1
        except (OSError, ValueError, IndexError) as error:
            for key, words, value in batch[answered:]:
                self.remember_unknown(key, words, value)
            if self.port != self.shared.killed_port.value:
                self.shared.fault("a checked connection broke", f"port {self.port}: {error!r}")
            self.hang_up()
            time.sleep(0.05)
        self.note_wait(time.monotonic() - began, began)

    def note_wait(self, waited, began):
        """Keeps the longest wait. A request to the killed node may wait until that is replaced."""
        if self.shared.crash_excuses(began, began + waited):
            return
        self.longest = max(self.longest, waited)
        if waited > self.shared.wait_seconds_max:
            self.shared.fault("a checked request waited too long", f"{waited:.2f} s on port {self.port}")

    def connect(self):
        """Connects to one node after the other; never again to one that was killed."""
        if self.connection is None:
            ports = [port for port in self.shared.ports if port != self.shared.killed_port.value]
            self.port = ports[self.random.randrange(len(ports))]
            self.connection = authenticate(Connection(self.port))

    def hang_up(self):
        if self.connection is not None:
            self.connection.close()
            self.connection = None

    def judge(self, key, words, value, reply, began):
        """Compares a reply with what is known of the key; `began` is when its request was sent."""
        self.requests += 1
        if reply.startswith(b"-"):
            self.remember_unknown(key, words, value)
            if not (reply.startswith(ERRORS_OF_A_CRASH) and self.shared.crash_excuses(began, time.monotonic())):
                self.shared.fault("a checked request failed", f"{words[0].decode()} on port {self.port}: {reply[:200]!r}")
        elif words[0] == b"SET":
            self.know(key, value, began)
        elif words[0] == b"INCR":
            count = int(reply[1:-2])
            self.compare(key, count, {(before or 0) + 1 for before in key.may_be}, 1, began)
        else:
            found = None if reply in (b"$-1\r\n", b"_\r\n") else reply.split(b"\r\n", 1)[1][:-2]
            if key.counts and found is not None:
                found = int(found)
            self.compare(key, found, key.may_be, None, began)

    def compare(self, key, found, expected, when_gone, began):
        """`when_gone` is what is found when the key is gone."""
        if found not in expected:
            if found == when_gone and self.shared.may_vanish(key.slot, key.written_at):
                self.vanished += 1
            else:
                kind = "an acknowledged write was lost" if found == when_gone else "a read was wrong"
                shown = " or ".join(sorted(map(str, expected)))
                self.shared.fault(kind, f"{key.name.decode()} on port {self.port}: expected {shown}, found {found}")
        if key.counts or len(expected) > 1 or found not in expected:
            self.know(key, found, began)

    def know(self, key, value, began):
        key.may_be = {value}
        # Not the time of the reply: that of a killed node may be read after the node was replaced.
        key.written_at = began

    def remember_unknown(self, key, words, value):
        """The write may have been done, or not."""
        if words[0] == b"SET":
            key.may_be = key.may_be | {value}
        elif words[0] == b"INCR":
            key.may_be = key.may_be | {(before or 0) + 1 for before in key.may_be}

    def read_back(self):
        """Reads all keys again, through every node that lives."""
        for port in set(self.shared.ports):
            self.hang_up()
            self.port = port
            try:
                self.connection = authenticate(Connection(port))
                self.connection.send([(b"GET", key.name) for key in self.keys])
                began = time.monotonic()
                for key in self.keys:
                    self.judge(key, (b"GET", key.name), None, self.connection.reply(), began)
            except OSError as error:
                self.shared.fault("a checked connection broke", f"port {port}, reading back: {error!r}")
        self.hang_up()


def run(shared, seed, read_back):
    """The process of the load: until the trial stops, then once more through all keys when `read_back` is set."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    workers = [Worker(shared, number, seed) for number in range(WORKERS)]
    for worker in workers:
        worker.start()
    for worker in workers:
        worker.join()
    read_back.wait()
    for worker in workers:
        worker.read_back()
    shared.reports.put(("load", sum(worker.requests for worker in workers), max(worker.longest for worker in workers),
                     sum(worker.vanished for worker in workers)))


def start(shared, seed):
    """Starts the load; the event lets it read all keys again at the end."""
    read_back = multiprocessing.Event()
    process = multiprocessing.Process(target=run, args=(shared, seed, read_back), daemon=True)
    process.start()
    return process, read_back
