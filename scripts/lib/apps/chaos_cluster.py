"""A cluster with every feature turned on: replicas, data directories, spilling, stand-by NameNodes on etcd, TLS and users."""
import contextlib
import json
import secrets
import shutil
import ssl

from .. import Failed
from ..processes import free_port
from ..resp import Connection
from ..servers import CLUSTER_OFFSET, Cluster, create_certificates, free_node_ports, start_etcd
from .applications import environment
from .deployments import NODES, REPLICAS, database_owners, main_key_owner

NAMENODES = 3
# The directories are relative to the folder of each process. The limits are low, so that a light load spills and compacts.
DATANODE_FLAGS = ["--threads", 1, "--data-dir", "data", "--compaction-min-size", 4 << 20,
                  "--maxmemory", "16mb", "--spill-dir", "spill", "--spill-max", "1gb"]
# By default etcd keeps 100,000 entries of its log in memory, and would level off only after hours.
ETCD_FLAGS = ["--data-dir", "data", "--snapshot-count", 500]
USERS = {"admin": "allkeys allchannels +@all", "jobs": "allkeys allchannels +@all -@dangerous +info",
         "cache": "~cache:* +get +mget +set", "watcher": "+cluster|slots"}


class ChaosCluster(Cluster):
    """`etcd` and `namenodes` have their processes by address. Clients use the oldest DataNode."""

    def __init__(self, processes, annulet, queue_db):
        self._processes, self._annulet, self._cores, self._env = processes, annulet, None, {}
        self._container_bytes, self._queue_db, self._queues = None, queue_db, []
        folder = processes.folder()
        create_certificates(folder)
        (folder / "secret").touch(0o600)
        (folder / "secret").write_text(secrets.token_hex())
        self._ca, self._passwords = folder / "ca.crt", {user: secrets.token_hex() for user in USERS}
        self._admin_flags = ["--tls-ca-cert-file", self._ca, "--secret-file", folder / "secret"]
        flags = [*self._admin_flags, "--tls-cert-file", folder / "node.crt", "--tls-key-file", folder / "node.key"]
        self.etcd = start_etcd(processes, *ETCD_FLAGS)
        namenode = [annulet, "namenode", *flags, "--etcd", ",".join(self.etcd), "--replicas", REPLICAS]
        self.namenodes = {f"127.0.0.1:{port}": processes.start([*namenode, "--listen", f"127.0.0.1:{port}"], port)
                          for port in (free_port() for _ in range(NAMENODES))}
        self.address = ",".join(self.namenodes)
        self._datanode = [annulet, "datanode", *flags, "--namenode", self.address, *DATANODE_FLAGS]
        self.processes, self.nodes = [*self.etcd.values(), *self.namenodes.values()], {}
        for port in free_node_ports(NODES):
            self.start_node(port)
        self.settle()
        if queue_db:
            # The node that counts as the oldest never fails, so it must not be the one that has all queues.
            owner = database_owners(self)[queue_db]
            self.nodes[owner] = self.nodes.pop(owner)
        client = self.client()
        for user, rules in USERS.items():
            client.query("ACL", "SETUSER", user, "on", f">{self._passwords[user]}", *rules.split())
        self.client("admin").query("ACL", "SETUSER", "default", "off")

    def admin_login(self) -> str:
        """Returns the line with which an administrator answers the prompt of a drain port."""
        return f"admin {self._passwords['admin']}"

    def admin(self, *words):
        """Runs a query. It is repeated once if the leading NameNode steps down meanwhile, as it may after etcd was paused."""
        try:
            return super().admin(*words, *self._admin_flags)
        except Failed as error:
            if "the server closed the connection" not in str(error):
                raise
            return super().admin(*words, *self._admin_flags)

    def status(self):
        """The document of `annulet status --json`."""
        return json.loads(self.admin("status", "--json"))

    def client(self, user=None, port=None):
        """A TLS connection, by default to the client port of the oldest node."""
        client = Connection(port or self.port, tls=ssl.create_default_context(cafile=self._ca))
        if user:
            client.query("AUTH", user, self._passwords[user])
        return client

    def connect(self, name):
        """The environment of one queue."""
        self._queues.append(name)
        return {**environment(self.port, self.port + CLUSTER_OFFSET, self._queue_db),
                "QUEUE_URL": f"rediss://jobs:{self._passwords['jobs']}@127.0.0.1:{self.port}/{self._queue_db}?ssl_cert_reqs=required",
                "SSL_CERT_FILE": self._ca, "NODE_EXTRA_CA_CERTS": self._ca}

    def owners(self):
        """For each queue, the client port of the node that holds its waiting jobs."""
        with contextlib.closing(self.client("watcher", self.port + CLUSTER_OFFSET)) as client:
            return {name: main_key_owner(self, client, self._queue_db, name) for name in self._queues}

    def watch(self):
        """Starts `annulet watch`, which prints what `Client::watch` of the Rust client reports."""
        watch = self._processes.start([self._annulet, "watch", "--namenode", self.address, "--tls-ca-cert-file", self._ca,
                                       "--user", "watcher"],
                                      env={"ANNULET_PASSWORD": self._passwords["watcher"]})
        self.processes.append(watch)
        return watch

    def start_drain(self, port):
        """Starts `annulet drain`, and returns its process once the node is draining."""
        node = f"127.0.0.1:{port}"
        command = self._processes.start([self._annulet, "drain", node, "--namenode", self.address, *self._admin_flags])
        command.wait_for("begin",
                         lambda: (node, "active") not in [(row["id"], row["state"]) for row in json.loads(self.admin("nodes", "--json"))])
        return command

    def remove(self, port):
        """Waits until a draining node has exited with 0, and deletes its directories."""
        process = self.nodes.pop(port)
        process.wait_for("exit with 0", lambda: process.poll() == 0)
        self._processes.stop(process)
        for name in ("data", "spill"):
            shutil.rmtree(process.cwd / name)
