"""Processes that send hostile requests: one kind after the other, as the seed says."""
import multiprocessing
import os
import random
import resource
import signal
import socket
import struct
import time

from ..resp import encode
from ..servers import CLUSTER_OFFSET, DRAIN_OFFSET, PEER_OFFSET
from . import authenticated, unauthenticated
from .shared_state import PASSWORD

KINDS = {kind.__name__: kind for kind in (*authenticated.KINDS, *unauthenticated.KINDS)}
UNAUTHENTICATED_KINDS = {kind.__name__ for kind in unauthenticated.KINDS}
# How long one request is waited for, and how long one kind goes on.
TIMEOUT_SECONDS = 2
# So that the nodes and the checked load get their share of a small machine.
NICE = 5


class RawConnection:
    """A socket for requests that need not be answered."""

    def __init__(self, port, small_window=False):
        self.socket = socket.socket()
        if small_window:
            self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        # A closed connection leaves no port behind that waits: there are thousands.
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self.socket.settimeout(TIMEOUT_SECONDS)
        self.socket.connect(("127.0.0.1", port))

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.socket.close()

    def send(self, *words):
        self.socket.sendall(encode(words))

    def send_bytes(self, data):
        self.socket.sendall(data)

    def read_some(self, seconds=TIMEOUT_SECONDS):
        """Reads and forgets for so long, or until nothing comes any more; how many bytes."""
        end, received = time.monotonic() + seconds, 0
        while time.monotonic() < end:
            data = self.socket.recv(1 << 20)
            if not data:
                break
            received += len(data)
        return received

    def read_line(self):
        """One short reply."""
        line = b""
        while not line.endswith(b"\r\n"):
            data = self.socket.recv(1)
            if not data:
                raise ConnectionError("closed")
            line += data
        return line


class Attack:
    """What a kind of requests is given: chance, the ports, and connections."""

    def __init__(self, shared, seed):
        self.shared = shared
        self.random = random.Random(seed)

    def client(self, **how):
        """A connection to a random node that has shown the password."""
        connection = RawConnection(self.random.choice(list(self.shared.ports)), **how)
        connection.send(b"AUTH", PASSWORD)
        connection.read_line()
        return connection

    def unauthenticated_client(self, **how):
        """A connection to any port of the cluster that has shown nothing."""
        return RawConnection(self.any_port(), **how)

    def connect(self, port, **how):
        return RawConnection(port, **how)

    def any_port(self):
        """One of the thirteen ports of the cluster."""
        node = self.random.choice(list(self.shared.ports))
        return self.random.choice([self.shared.namenode, node, node + CLUSTER_OFFSET, node + PEER_OFFSET, node + DRAIN_OFFSET])

    def size(self, smallest, largest):
        """A size between these; small ones are as likely as large ones."""
        return int(smallest * (largest / smallest) ** self.random.random())

    def set(self, connection, key, value):
        """Stores a value that goes away by itself."""
        connection.send(b"SET", key, value, b"EX", 5)
        return connection.read_line()

    def finish(self, connection):
        """Reads the reply, some of it, or nothing."""
        choice = self.random.random()
        if choice < 0.5:
            connection.read_some()
        elif choice < 0.75:
            connection.read_some(0.1)


def run(shared, seed, number, names):
    """One process of them."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    os.nice(NICE)
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    choice = random.Random(f"kinds {seed} {number}")
    turn = 0
    while shared.is_running():
        name = choice.choice(names)
        shared.reports.put(("attack", number, name))
        try:
            KINDS[name](Attack(shared, f"{name} {seed} {number} {turn}"))
        except OSError:
            # Refused, closed or silent: all of it is right towards such a client.
            pass
        turn += 1


def start(shared, seed, count, names):
    """Starts so many processes."""
    processes = [multiprocessing.Process(target=run, args=(shared, seed, number, names), daemon=True) for number in range(count)]
    for process in processes:
        process.start()
    return processes
