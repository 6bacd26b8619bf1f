"""Servers on free ports of the loopback interface: a cluster of annulet, etcd, Valkey and Redis."""
import itertools
import ssl

from . import ROOT, programs
from .processes import START_TIMEOUT_S, free_port, run
from .resp import SLOTS, Connection

# The other ports of a DataNode, as offsets from its client port.
CLUSTER_OFFSET, PEER_OFFSET, DRAIN_OFFSET, METRICS_OFFSET = 100, 200, 300, 500


def free_node_ports(count=1):
    """Consecutive client ports for DataNodes. The port before the first is free too."""
    offsets = (0, CLUSTER_OFFSET, PEER_OFFSET, DRAIN_OFFSET, METRICS_OFFSET)
    base = free_port([-1, *(node + offset for node in range(count) for offset in offsets)])
    return list(range(base, base + count))


def start_together(nodes):
    """Flags for a NameNode that waits for so many DataNodes, so that they share the slots from the start and nothing migrates."""
    return ["--bootstrap-nodes", nodes, "--bootstrap-ms", 60_000]


class Cluster:
    """A NameNode and DataNodes with `threads` workers each, as separate processes.

    `nodes` has the DataNodes that were not drained, by client port, oldest first; `processes` has all that were started.
    DataNodes get the variables of `env`.
    With `container_bytes`, each has a cgroup with that memory limit.
    """

    def __init__(self, processes, annulet, nodes, cores=None, env=None, threads=1, namenode_flags=(), container_bytes=None):
        self._processes, self._annulet, self._cores, self._env = processes, annulet, cores, env or {}
        self._container_bytes = container_bytes
        port = free_port()
        self.address = f"127.0.0.1:{port}"
        self._datanode = [annulet, "datanode", "--namenode", self.address, "--threads", threads]
        self.namenode = processes.start([annulet, "namenode", "--listen", self.address, *namenode_flags], port, cores=cores)
        self.processes, self.nodes = [self.namenode], {}
        for port in free_node_ports(nodes):
            self.start_node(port)
        if nodes:
            self.settle()

    @property
    def port(self):
        """The client port of the oldest node."""
        return next(iter(self.nodes))

    def start_node(self, port=None, env=None, flags=(), wrapper=()):
        """Starts a DataNode, under the command `wrapper` if there is one. Returns its client port, which may not be open yet."""
        port = port or free_node_ports()[0]
        container = self._processes.cgroup(self._container_bytes).wrapper if self._container_bytes else ()
        argv = [*container, *wrapper, *self._datanode, "--listen", f"127.0.0.1:{port}", *flags]
        self.nodes[port] = self._processes.start(argv, cores=self._cores, env={**self._env, **(env or {})})
        self.processes.append(self.nodes[port])
        return port

    def join(self, port=None, env=None):
        """Starts a DataNode, waits until it has its slots, and returns its client port."""
        port = self.start_node(port, env)
        self.settle()
        return port

    def drain(self, port):
        """Drains a node and waits until it has left."""
        self.admin("drain", f"127.0.0.1:{port}")
        del self.nodes[port]

    def settle(self):
        """Waits until all nodes are members and no slot migrates."""
        for port, process in self.nodes.items():
            process.wait_for_port(port)
            process.wait_for("register", lambda: f"127.0.0.1:{port}" in self.admin("nodes"))
        self.admin("status", "--wait", "--timeout", START_TIMEOUT_S)

    def admin(self, *words):
        """The output of a subcommand that talks to the NameNode. Raises `Failed` if it fails."""
        return run([self._annulet, *words, "--namenode", self.address], timeout_s=START_TIMEOUT_S + 10)

    def panics(self):
        """The lines of all logs that report a panic."""
        return "\n".join(line for process in self.processes for line in process.output().splitlines() if "panicked" in line)


def create_certificates(folder, wrapper=()):
    """Creates ca.crt, node.crt and node.key in a folder, with the commands of docs/guides/tls.md. They run behind the command `wrapper`."""
    run([*wrapper, "bash", "-ec", (ROOT / "docs/guides/tls.md").read_text().split("```")[1]], cwd=folder)


class Tls:
    """New certificates. annulet and Valkey use them with `flags`, and a `Connection` trusts them with `context`."""

    def __init__(self, folder):
        create_certificates(folder)
        self.ca_file = folder / "ca.crt"
        self.flags = ["--tls-ca-cert-file", self.ca_file, "--tls-cert-file", folder / "node.crt", "--tls-key-file", folder / "node.key"]
        self.context = ssl.create_default_context(cafile=self.ca_file)


def start_etcd(processes, *arguments):
    """Starts three members of etcd; returns the processes by client address."""
    members = {f"127.0.0.1:{port}": f"http://127.0.0.1:{port + 1}" for port in (free_port((0, 1)) for _ in range(3))}
    peers = ",".join(f"{client}={peer}" for client, peer in members.items())
    return {client: processes.start([programs.etcd(), "--name", client, "--initial-cluster", peers,
                                     "--listen-client-urls", f"http://{client}",
                                     "--advertise-client-urls", f"http://{client}", "--listen-peer-urls", peer,
                                     "--initial-advertise-peer-urls", peer, *arguments])
            for client, peer in members.items()}


def start_redis(processes, program, *arguments, cores=None, tls=None):
    """Starts Valkey or Redis without persistence; returns the process, which has a `port`. With a `Tls`, all connections use TLS."""
    # In cluster mode it listens 10,000 higher as well.
    port = free_port((0, 10_000))
    listen = ["--port", port]
    if tls:
        listen = ["--port", 0, "--tls-port", port, *tls.flags, "--tls-auth-clients", "no",
                  "--tls-replication", "yes", "--tls-cluster", "yes"]
    # Redis orders strings in SORT and in Lua by its locale.
    return processes.start([program, *listen, "--bind", "127.0.0.1", "--save", "", *arguments], port,
                           cores=cores, env={"LC_ALL": "C"})


def start_redis_cluster(processes, program, primaries, replicas, *arguments, cores=None, tls=None):
    """Starts a cluster of Valkey or Redis with `replicas` replicas for each primary; returns the processes, the primaries first."""
    arguments = ["--cluster-enabled", "yes", "--repl-diskless-sync-delay", 0, *arguments]
    started = [start_redis(processes, program, *arguments, cores=cores, tls=tls) for _ in range(primaries * (1 + replicas))]
    nodes = [Connection(process.port, tls=tls and tls.context) for process in started]
    for index, node in enumerate(nodes):
        node.query("CLUSTER", "SET-CONFIG-EPOCH", index + 1)
        if index < primaries:
            node.query("CLUSTER", "ADDSLOTSRANGE", SLOTS * index // primaries, SLOTS * (index + 1) // primaries - 1)
    for node, other in itertools.combinations(nodes, 2):
        node.query("CLUSTER", "MEET", "127.0.0.1", other.port)
    for process, replica, primary in zip(started[primaries:], nodes[primaries:], itertools.cycle(nodes[:primaries])):
        process.wait_for("meet its primary", lambda: replica.call("CLUSTER", "REPLICATE", primary.query("CLUSTER", "MYID")) == b"+OK\r\n")
    for process, node in zip(started, nodes, strict=True):
        process.wait_for("join the cluster", lambda: b"cluster_state:ok" in node.query("CLUSTER", "INFO")
                         and node.query("CLUSTER", "NODES").count(b"slave ") == primaries * replicas
                         and node.info("replication").get("master_link_status") != "down")
        node.close()
    return started


def slot_owners(port, tls=None):
    """For each slot, the port of its owner, as CLUSTER SLOTS on a cluster port reports it."""
    ranges = sorted(Connection(port, tls=tls and tls.context).query("CLUSTER", "SLOTS"))
    return [owner[1] for first, last, owner, *_ in ranges for _ in range(first, last + 1)]
