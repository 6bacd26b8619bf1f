"""The processes of a cluster, each on a host of its own."""
import contextlib
import ctypes
import dataclasses
import itertools
import json
import os
import pathlib
import re
import secrets
import shutil
import ssl

from .. import Failed, programs, require
from ..processes import run, stutter
from ..resp import Connection, slot_of
from ..servers import CLUSTER_OFFSET, METRICS_OFFSET, create_certificates
from .clock import OFFSET_MAX_S, Clock, compile_library
from .disk import Disk
from .history import SHARDED_DATABASE, Key
from .network import Network

NAMENODE_PORT = 7000
CLIENT_PORT = 7001
CLUSTER_PORT = CLIENT_PORT + CLUSTER_OFFSET
METRICS_PORT = CLIENT_PORT + METRICS_OFFSET
ETCD_PORT = 2379
ADMIN_TIMEOUT_S = 10
# The name in the certificate of docs/guides/tls.md.
TLS_SERVER_NAME = "localhost"
# The smallest value that is allowed, so that snapshots happen within a run.
COMPACTION_MIN_BYTES = 1 << 20
# The `maxmemory` of the DataNodes in turn, if they are to be full.
FULL_NODE_SIZES = ("8mb", "12mb", "6mb", "16mb", "10mb")
# Parts of the reasons in `annulet status`: of a migration that lacks memory, and of the work that then remains.
NO_MEMORY_REASON = re.compile("was aborted: .*memory")
REMAINING_WORK_REASON = re.compile("still to migrate|is joining|is draining|lack a replica")
# From ptrace(2) and waitpid(2).
PTRACE_DETACH = 17
PTRACE_SEIZE = 0x4206
PTRACE_INTERRUPT = 0x4207
WAIT_FOR_THREADS = 0x40000000


@dataclasses.dataclass(frozen=True)
class Settings:
    """The shape of a cluster. `scripts/checks/nemesis --help` explains the fields that are options."""

    nodes: int = 3
    replicas: int = 1
    replication: str = "sync"
    threads: int = 1
    storage: str = "directory"
    fsync: str = "everysec"
    delay_ms: int = 0
    tls: bool = False
    near_cache: bool = False
    etcd: bool = False
    eagerly: str | None = None
    # The eviction policy of the sharded database on nodes that are kept full, or None for nodes with plenty of memory.
    full: str = None
    # The databases whose modes or groups are switched during the run.
    switched: tuple = ()
    # Whether the wall clocks of the DataNodes and NameNodes can be set.
    has_clocks: bool = False
    # The number of further DataNodes, which are not started.
    spares: int = 0
    # The zones of the first DataNodes.
    zones: tuple = ()


class Service:
    """A program on a host, with a folder for its data. `process` is None while the program is stopped on purpose."""

    def __init__(self, processes, host, folder):
        self.name = host.name
        self.host = host
        self.folder = folder
        self.data_dir = folder / "data"
        self.disk = None
        self.clock = None
        self.zone = None
        self.argv = []
        self.env = {}
        self.process = None
        self.last_process = None
        self._processes = processes
        folder.mkdir()

    def __str__(self):
        return self.name

    def start(self):
        """Starts the program. All starts append to the same log."""
        if self.last_process:
            self.process = self._processes.restart(self.last_process)
        else:
            wrapper = [*self.host.wrapper, *(self.clock.wrapper if self.clock else ())]
            self.process = self._processes.start([*wrapper, *self.argv], env=self.env, cwd=self.folder)
        self.last_process = self.process

    def is_running(self):
        process = self.process
        return process is not None and not process.has_exited()

    def signal(self, number):
        if self.process:
            self.process.send_signal(number)

    def kill(self):
        """Kills the program, if it was started, and waits for its end."""
        if self.process:
            self._processes.stop(self.process)
            self.process = None

    def erase_data(self):
        shutil.rmtree(self.data_dir, ignore_errors=True)

    def stutter(self, interval_s):
        """Stops and continues the program in turn, for `interval_s` each. Returns the function that ends that."""
        return stutter(self.signal, interval_s)

    def stop_worker(self):
        """Stops one worker thread of a DataNode. Returns the function that ends that, which the same thread has to call."""
        threads = pathlib.Path(f"/proc/{self.process.pid}/task").iterdir()
        worker = next(int(thread.name) for thread in threads if (thread / "comm").read_text().startswith("annulet-worker"))
        ptrace = ctypes.CDLL(None).ptrace
        for request in (PTRACE_SEIZE, PTRACE_INTERRUPT):
            require(ptrace(request, worker, None, None) == 0, f"cannot stop a thread of {self} with ptrace")
        os.waitpid(worker, WAIT_FOR_THREADS)
        return lambda: ptrace(PTRACE_DETACH, worker, None, None)

    def log(self):
        return self.last_process.output() if self.last_process else ""


class Cluster:
    """The DataNodes node-a, node-b and so on, and a NameNode. With etcd it has two NameNodes and one member of etcd."""

    def __init__(self, processes, annulet, settings):
        self.settings = settings
        self.network = Network(processes)
        self.services = []
        self.namenodes = []
        self.nodes = []
        self._processes = processes
        self._annulet = annulet
        self._tls = None
        self._clock_library = None
        # The data is in memory, so that other work on the machine's disk does not look like a fault.
        self._folder = processes.folder()
        run(["mount", "--types", "tmpfs", "tmpfs", self._folder])

    def close(self):
        """Thaws the disks, kills all processes and unmounts the data."""
        for service in self.services:
            if service.disk:
                service.disk.thaw()
        self._processes.stop_all()
        run(["umount", "--lazy", self._folder])

    def create_services(self):
        """Creates the hosts and the commands of all services, and starts none."""
        os.environ["ANNULET_SECRET"] = secrets.token_hex()
        os.environ["ANNULET_DATANODE__PROTECTED_MODE"] = "false"
        os.environ["ANNULET_NAMENODE__REPLICATION"] = self.settings.replication
        self._create_namenodes_and_datanodes()
        if self.settings.has_clocks:
            self._clock_library = compile_library(self._processes.folder())
            for service in self.namenodes + self.nodes:
                service.clock = Clock(self._clock_library, self._folder / f"{service}.clock")
        if self.settings.tls:
            self._enable_tls()
        os.environ["ANNULET_NAMENODE"] = ",".join(f"{namenode.host.ip}:{NAMENODE_PORT}" for namenode in self.namenodes)

    def start(self):
        """Starts all services but the spare DataNodes."""
        spares = self.nodes[self.settings.nodes:]
        for service in self.services:
            if service not in spares:
                service.start()

    def started_nodes(self):
        """Returns the DataNodes that are not stopped on purpose."""
        return [node for node in self.nodes if node.process]

    def connect(self, node, database=SHARDED_DATABASE, port=CLIENT_PORT, timeout_s=ADMIN_TIMEOUT_S):
        """Returns a connection to a port of a DataNode, with a database selected."""
        connection = Connection(port, timeout_s, node.host.ip, self._tls, TLS_SERVER_NAME)
        if database:
            connection.query("SELECT", database)
        return connection

    def connect_to_namenode(self, namenode, timeout_s):
        """Returns an authenticated connection to a NameNode."""
        connection = Connection(NAMENODE_PORT, timeout_s, namenode.host.ip, self._tls, TLS_SERVER_NAME)
        connection.query("AUTH", os.environ["ANNULET_SECRET"])
        return connection

    def admin(self, *words, timeout_s=ADMIN_TIMEOUT_S):
        """Returns the output of a subcommand of annulet. Raises `Failed` if the subcommand fails."""
        return run([self._annulet, *words], timeout_s=timeout_s)

    def start_admin(self, *words):
        """Starts a subcommand of annulet and returns its process."""
        return self._processes.start([self._annulet, *words])

    def status(self):
        """Returns the output of `annulet status --json`, or None if no NameNode answers."""
        try:
            return json.loads(self.admin("status", "--json"))
        except Failed:
            return None

    def status_text(self):
        """Returns the output of `annulet status`, or its error."""
        try:
            return self.admin("status")
        except Failed as error:
            return str(error)

    def slot_counts(self):
        """Returns the number of slots that each member owns, by its id."""
        return {row["id"]: row["slots"] for row in json.loads(self.admin("nodes", "--json"))}

    def has_all_replicas(self):
        """Returns whether every started DataNode is a member, every slot has all its replicas, and no slot migrates.

        A node that was demoted may still wait for its slots.
        """
        status = self.status()
        if not status or status["members"] != len(self.started_nodes()):
            return False
        replication = status["replication"]
        moves = status["moves"]
        return not any((replication["under_replicated_slots"], replication["unavailable_slots"], moves["planned"], moves["under_way"]))

    def is_whole(self):
        """Returns whether the cluster is settled, every started DataNode owns slots, and every slot has all its replicas."""
        status = self.status()
        if not status or not status["settled"] or status["replication"]["under_replicated_slots"]:
            return False
        try:
            counts = self.slot_counts()
        except Failed:
            return False
        return len(counts) == len(self.started_nodes()) and all(counts.values())

    def is_switching(self):
        """Returns whether the mode or the group of a database is being switched."""
        status = self.status()
        return bool(status) and any(" is being " in reason and "database" in reason for reason in status["reasons"])

    def is_stuck_for_memory(self):
        """Returns whether every started DataNode is a member and every slot is served, and only memory keeps slots from their places."""
        status = self.status()
        if not self.settings.full or not status or status["members"] != len(self.started_nodes()):
            return False
        others = [reason for reason in status["reasons"] if not REMAINING_WORK_REASON.search(reason)]
        return bool(others) and all(map(NO_MEMORY_REASON.search, others)) and not status["replication"]["unavailable_slots"]

    def keys_of(self, node, count, prefix):
        """Returns `count` keys in slots that a DataNode owns now. Their names begin with `prefix`."""
        with contextlib.closing(self.connect(node, port=CLUSTER_PORT)) as connection:
            ranges = connection.query("CLUSTER", "SLOTS")
        slots = {slot for first, last, owner, *_ in ranges if owner[0].decode() == node.host.ip for slot in range(first, last + 1)}
        if not slots:
            return []
        names = (f"{prefix}:{number}" for number in itertools.count())
        return list(itertools.islice((Key(SHARDED_DATABASE, name) for name in names if slot_of(name.encode()) in slots), count))

    def databases_of(self, node):
        """Returns the numbers of the unsharded databases that a DataNode owns now."""
        ids = (node.name, f"{node.host.ip}:{CLIENT_PORT}")
        return [row["db"] for row in json.loads(self.admin("status", "--json"))["databases"] if row["node"] in ids]

    def _add_service(self, name):
        service = Service(self._processes, self.network.add_host(name), self._folder / name)
        self.services.append(service)
        return service

    def _enable_tls(self):
        programs.installed("openssl", "openssl")
        wrapper = ()
        if self.settings.has_clocks:
            # A process whose clock is behind would refuse a certificate that was issued just now.
            past = Clock(self._clock_library, self._folder / "certificates.clock")
            past.set(-2 * OFFSET_MAX_S)
            wrapper = past.wrapper
        create_certificates(self._folder, wrapper)
        os.environ["ANNULET_TLS_CERT_FILE"] = str(self._folder / "node.crt")
        os.environ["ANNULET_TLS_KEY_FILE"] = str(self._folder / "node.key")
        os.environ["ANNULET_TLS_CA_CERT_FILE"] = str(self._folder / "ca.crt")
        os.environ["ANNULET_TLS_SERVER_NAME"] = TLS_SERVER_NAME
        self._tls = ssl.create_default_context(cafile=self._folder / "ca.crt")

    def _create_namenodes_and_datanodes(self):
        store_flags = []
        if self.settings.etcd:
            etcd = self._add_service("etcd")
            address = f"{etcd.host.ip}:{ETCD_PORT}"
            etcd.argv = [programs.etcd(), "--data-dir", etcd.data_dir,
                         "--listen-client-urls", f"http://{address}", "--advertise-client-urls", f"http://{address}"]
            store_flags = ["--etcd", address]
        for name in ("namenode-1", "namenode-2") if self.settings.etcd else ("namenode",):
            namenode = self._add_service(name)
            namenode.argv = [self._annulet, "namenode", "--listen", f"{namenode.host.ip}:{NAMENODE_PORT}",
                             "--data-dir", namenode.data_dir, "--replicas", self.settings.replicas, *store_flags]
            self.namenodes.append(namenode)
        for index in range(self.settings.nodes + self.settings.spares):
            self.nodes.append(self._create_datanode(index))

    def _create_datanode(self, index):
        node = self._add_service(f"node-{chr(ord('a') + index)}")
        node.argv = [self._annulet, "datanode", "--id", node.name, "--listen", f"{node.host.ip}:{CLIENT_PORT}",
                     "--metrics-listen", f"{node.host.ip}:{METRICS_PORT}", "--threads", self.settings.threads,
                     "--maxmemory", FULL_NODE_SIZES[index % len(FULL_NODE_SIZES)] if self.settings.full else "1gb",
                     "--maxmemory-policy", self.settings.full or "noeviction", "--unsharded-maxmemory-policy", "noeviction"]
        if self.settings.near_cache:
            node.argv += ["--near-cache-size", "16mb"]
        if self.settings.eagerly == "spill":
            node.argv += ["--spill-dir", node.folder / "spill", "--spill-max", "256mb", "--spill-min-value-size", 1]
        if self.settings.eagerly:
            node.argv += [f"--{self.settings.eagerly}-eagerly", "yes"]
        if self.settings.storage != "memory":
            node.argv += ["--data-dir", node.data_dir, "--fsync", self.settings.fsync, "--compaction-min-size", COMPACTION_MIN_BYTES]
        if self.settings.storage == "disk":
            node.disk = Disk(node.folder)
        if index < len(self.settings.zones):
            node.zone = self.settings.zones[index]
            node.argv += ["--zone", node.zone]
        return node


# The processes of one machine of `ThreeMachineCluster`.
THREE_MACHINES = """
"$ETCD" --name $IP --listen-peer-urls http://$IP:2380 --initial-advertise-peer-urls http://$IP:2380 &
"$ANNULET" namenode --listen $IP:7000 --replicas 1 --etcd 127.0.0.1:2379 &
"$ANNULET" datanode --listen $IP:7001 --data-dir data &
wait"""


class ThreeMachineCluster(Cluster):
    """Three machines with a member of etcd, a NameNode and a DataNode each. A NameNode uses its own member (docs/guides/deployment.md)."""

    def _create_namenodes_and_datanodes(self):
        machines = [self._add_service(f"machine-{number}") for number in (1, 2, 3)]
        for machine in machines:
            machine.argv = ["sh", "-c", THREE_MACHINES]
            machine.env = {"ANNULET": self._annulet, "ETCD": programs.etcd(), "IP": machine.host.ip,
                           "ANNULET_NAMENODE": ",".join(f"{it.host.ip}:7000" for it in machines),
                           "ETCD_INITIAL_CLUSTER": ",".join(f"{it.host.ip}=http://{it.host.ip}:2380" for it in machines)}
        self.namenodes += machines
        self.nodes += machines
