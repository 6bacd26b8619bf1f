"""Servers behind HAProxy, with the configuration that docs/deployment.md shows. Only its addresses are replaced."""
import os
import re
import subprocess
import time

from benchlib import peers
from benchlib.load import Client
from benchlib.processes import Failed, free_ports
from benchlib.servers import ANNULET_OFFSETS
from changing import CHANGE_TIMEOUT_S, NODES, UNSHARDED_OFFSET, OneValkey

DOCUMENTED_PORT = 7001
METRICS_OFFSET = 500
# The configuration has one address more than there are nodes, for the node that replaces another.
ADDRESSES = NODES + 1
# How long applications work between two changes.
PAUSE_S = 2


class BalancedCluster:
    """A NameNode and three DataNodes behind HAProxy."""

    def __init__(self, processes, annulet):
        self._processes, self._annulet, self._cores = processes, annulet, os.sched_getaffinity(0)
        base = free_ports([offset + index for offset in (*ANNULET_OFFSETS, METRICS_OFFSET) for index in range(ADDRESSES)])
        self._namenode = f"127.0.0.1:{base - 1}"
        processes.start([annulet, "namenode", "--listen", self._namenode, "--data-dir", processes.folder()], self._cores, base - 1)
        self._free_ports, self._started = [base + index for index in range(ADDRESSES)], []
        for _ in range(NODES):
            self._add_node()
        self._ports = _start_haproxy(processes, lambda index, offset, check_offset:
                                     f"127.0.0.1:{base + index + offset} check port {base + index + check_offset}")

    def connect(self):
        """The ports of HAProxy."""
        return self._ports

    def change(self):
        """Replaces every node in turn: a new one starts, then the old one gets SIGTERM."""
        for port, process in self._started[-NODES:]:
            self._add_node()
            process.terminate()
            try:
                process.wait(CHANGE_TIMEOUT_S + 10)
            except subprocess.TimeoutExpired:
                raise Failed("a node did not stop after SIGTERM") from None
            if process.returncode != 0:
                raise Failed(f"a node stopped with {process.returncode}:\n{process.said.read_text()[-2000:]}")
            self._free_ports.append(port)
            time.sleep(PAUSE_S)

    def complaints(self):
        """Panics of any node so far, as text; empty when there is none."""
        said = [process.said.read_text(errors="replace") for _, process in self._started]
        return "\n".join(line for text in said for line in text.splitlines() if "panicked" in line)

    def _add_node(self):
        port = self._free_ports.pop(0)
        argv = ["env", f"ANNULET_DATANODE__METRICS_LISTEN=127.0.0.1:{port + METRICS_OFFSET}", self._annulet, "datanode",
                "--listen", f"127.0.0.1:{port}", "--namenode", self._namenode, "--threads", 1]
        self._started.append((port, self._processes.start(argv, self._cores, port)))
        self._processes.run([self._annulet, "status", "--wait", "--namenode", self._namenode], self._cores)


class BalancedValkey(OneValkey):
    """One Valkey behind HAProxy that closes its connections as often as a `BalancedCluster` replaces a node."""

    def __init__(self, processes):
        super().__init__(processes)
        self._ports = _start_haproxy(processes, lambda *_: f"127.0.0.1:{self._port}")

    def connect(self):
        """The ports of HAProxy."""
        return self._ports

    def change(self):
        """Closes all connections, once for each node of a cluster."""
        for _ in range(NODES):
            time.sleep(PAUSE_S)
            for kind in (b"normal", b"pubsub"):
                Client(self._port).command(b"CLIENT", b"KILL", b"TYPE", kind)
        time.sleep(PAUSE_S)


def _start_haproxy(processes, server):
    """Starts HAProxy and returns its ports. `server(index, offset, check_offset)` returns the address and check of a server."""
    [text] = re.findall(r"```haproxy\n(.*?)```", (peers.ROOT / "docs" / "deployment.md").read_text(), re.DOTALL)
    port = free_ports((0, UNSHARDED_OFFSET))
    text = re.sub(r"bind :(\d+)", lambda it: f"bind 127.0.0.1:{port + int(it[1]) - DOCUMENTED_PORT}", text)
    text = re.sub(r"10\.0\.0\.(\d):(\d+) check port (\d+)",
                  lambda it: server(int(it[1]) - 1, int(it[2]) - DOCUMENTED_PORT, int(it[3]) - DOCUMENTED_PORT), text)
    path = processes.folder() / "haproxy.cfg"
    path.write_text(text)
    processes.start([*peers.haproxy(), "-db", "-f", path], os.sched_getaffinity(0), port)
    # Cluster clients do not use a load balancer.
    return {"SHARDED_PORT": port, "CLUSTER_PORT": 0, "UNSHARDED_PORT": port + UNSHARDED_OFFSET}
