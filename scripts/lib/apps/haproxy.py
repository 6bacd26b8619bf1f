"""Servers behind HAProxy, with the configuration that docs/guides/deployment.md shows. Only its addresses are replaced."""
import re
import time

from .. import ROOT, Failed, programs, wait_until
from ..processes import free_port
from ..resp import Connection
from ..servers import METRICS_OFFSET, Cluster, free_node_ports
from .applications import environment
from .deployments import NODES, SingleValkey

DOCUMENTED_PORT = 7001
STOP_TIMEOUT_S = 40
# How long applications work between two changes.
PAUSE_S = 2


class BalancedCluster(Cluster):
    """A cluster behind HAProxy."""

    def __init__(self, processes, annulet, nodes, queue_db):
        super().__init__(processes, annulet, nodes=0)
        self._queue_db = queue_db
        # The configuration has one address more than there are nodes, for the node that replaces another.
        self._addresses = free_node_ports(nodes + 1)
        base = self._addresses[0]
        for _ in range(nodes):
            self._add_node()
        self._proxy_port = _start_haproxy(processes, lambda index, offset, check_offset:
                                          f"127.0.0.1:{base + index + offset} check port {base + index + check_offset}")

    def connect(self, _name):
        """The environment of an application that connects to HAProxy."""
        return environment(self._proxy_port, queue_db=self._queue_db)

    def change(self):
        """Replaces every node in turn: a new one starts, then the old one gets SIGTERM."""
        for port in list(self.nodes):
            self._add_node()
            process = self.nodes.pop(port)
            process.terminate()
            if not wait_until(process.has_exited, STOP_TIMEOUT_S) or process.returncode != 0:
                raise Failed(f"a node did not exit with 0 after SIGTERM:\n{process.tail()}")
            time.sleep(PAUSE_S)

    def _add_node(self):
        port = next(port for port in self._addresses if port not in self.nodes)
        self.join(port, {"ANNULET_DATANODE__METRICS_LISTEN": f"127.0.0.1:{port + METRICS_OFFSET}"})


class BalancedValkey(SingleValkey):
    """One Valkey behind HAProxy that closes its connections as often as a `BalancedCluster` replaces a node."""

    def __init__(self, processes, queue_db):
        super().__init__(processes, queue_db)
        self._proxy_port = _start_haproxy(processes, lambda *_: f"127.0.0.1:{self._port}")

    def connect(self, _name):
        """The environment of an application that connects to HAProxy."""
        return environment(self._proxy_port, queue_db=self._queue_db)

    def change(self):
        """Closes all connections, once for each node of a cluster."""
        for _ in range(NODES):
            time.sleep(PAUSE_S)
            for kind in (b"normal", b"pubsub"):
                Connection(self._port).query(b"CLIENT", b"KILL", b"TYPE", kind)
        time.sleep(PAUSE_S)


def _start_haproxy(processes, server):
    """Starts HAProxy and returns its port. `server(index, offset, check_offset)` returns the address and check of a server."""
    [text] = re.findall(r"```haproxy\n(.*?)```", (ROOT / "docs/guides/deployment.md").read_text(), re.DOTALL)
    port = free_port()
    text = re.sub(r"bind :(\d+)", lambda it: f"bind 127.0.0.1:{port + int(it[1]) - DOCUMENTED_PORT}", text)
    text = re.sub(r"10\.0\.0\.(\d):(\d+) check port (\d+)",
                  lambda it: server(int(it[1]) - 1, int(it[2]) - DOCUMENTED_PORT, int(it[3]) - DOCUMENTED_PORT), text)
    path = processes.folder() / "haproxy.cfg"
    path.write_text(text)
    processes.start([*programs.from_debian("haproxy", "haproxy"), "-db", "-f", path], port)
    return port
