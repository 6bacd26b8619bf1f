"""A cluster of three nodes that is changed while an application uses it."""
import os
import pathlib
import re
import time

from benchlib.load import Client
from benchlib.processes import Failed
from benchlib.programs import Programs
from benchlib.servers import Servers

NODES = 3
CLUSTER_OFFSET, UNSHARDED_OFFSET = 100, 400
# The key that shows which node holds database 0 of the port for unsharded databases.
MARK = b"scripts/apps"
CHANGE_TIMEOUT_S = 30


class _Binary:
    """The one program that `Servers` is asked to start here."""

    def __init__(self, path):
        self.annulet = lambda: pathlib.Path(path)


class OneValkey:
    """A single Valkey that never changes, and one in cluster mode: what an application does there, it has to do on annulet."""

    PAUSE_S = 3

    def __init__(self, processes):
        servers, cores = Servers(processes, Programs(print)), os.sched_getaffinity(0)
        self._port = servers.start("valkey", cores).port
        self._cluster_port = servers.valkey_cluster_node(cores).port
        for command in (b"CLUSTER ADDSLOTSRANGE 0 16383", b"CONFIG SET cluster-announce-ip 127.0.0.1"):
            Client(self._cluster_port).ask(command + b"\r\n", b"+OK\r\n")

    def connect(self):
        """The ports for applications, in an empty database."""
        for port in (self._port, self._cluster_port):
            Client(port).ask(b"FLUSHALL\r\n", b"+OK\r\n")
        return {"SHARDED_PORT": self._port, "CLUSTER_PORT": self._cluster_port, "UNSHARDED_PORT": self._port}

    def change(self):
        """Gives the application time to work."""
        time.sleep(self.PAUSE_S)

    def complaints(self):
        """Nothing: only nodes of ours are looked after."""
        return ""


class ChangingCluster:
    """A NameNode and three DataNodes, each a process."""

    def __init__(self, processes, annulet):
        self._processes, self._annulet = processes, annulet
        self._cores = os.sched_getaffinity(0)
        self._servers = Servers(processes, _Binary(annulet))
        self._cluster = self._servers.annulet_cluster(NODES, self._cores)
        self.ports = [int(port) for port in re.findall(r"^127\.0\.0\.1:(\d+)", self._ask("nodes"), re.MULTILINE)]

    def connect(self, holder=False):
        """The ports of a node that does not drain by the next `change`, in an empty cluster; or those of the one that does."""
        port = next(port for port in self.ports if (port == self._holder()) == holder)
        for offset in (0, UNSHARDED_OFFSET):
            Client(port + offset).ask(b"FLUSHALL\r\n", b"+OK\r\n")
        return {"SHARDED_PORT": port, "CLUSTER_PORT": port + CLUSTER_OFFSET, "UNSHARDED_PORT": port + UNSHARDED_OFFSET}

    def change(self):
        """A node joins; when it has its share, the node that holds database 0 drains and leaves."""
        leaver = self._holder()
        self.ports.append(self._servers.annulet_node(self._cluster, self._cores))
        self._ask("status", "--wait")
        self.ports.remove(leaver)
        self._ask("drain", f"127.0.0.1:{leaver}")

    def complaints(self):
        """Panics of any node so far, as text; empty when there is none."""
        said = [process.said.read_text(errors="replace") for process in self._cluster.processes]
        return "\n".join(line for text in said for line in text.splitlines() if "panicked" in line)

    def _holder(self):
        """The client port of the node that holds database 0 of the port for unsharded databases."""
        for port in self.ports:
            client = Client(port + UNSHARDED_OFFSET)
            client.ask(b"SET %b 1\r\n" % MARK, b"+OK\r\n")
            held = client.info("annulet_databases").split(",")
            client.close()
            if "0" in held:
                return port
        raise Failed("no node holds database 0 of the port for unsharded databases")

    def _ask(self, *words):
        argv = [self._annulet, *words, "--namenode", self._cluster.namenode]
        return self._processes.run(argv, self._cores, CHANGE_TIMEOUT_S)
