"""Servers with Sentinel addresses: a cluster of annulet, and Valkey with real Sentinels to compare.

Both have `nodes` by port, `connect`, `drain`, `kill`, `wait_for_failover`, `restart` and `panics`.
"""
import contextlib
import secrets
import ssl

from .. import Failed, programs, require, wait_until
from ..processes import START_TIMEOUT_S, free_port
from ..resp import Connection
from ..servers import Cluster, create_certificates, free_node_ports
from .applications import environment
from .deployments import NODES, REPLICAS

MASTER_NAME = "mymaster"
# After this silence, Valkey's Sentinels take a server for failed. It is about as long as annulet waits for a node that hangs.
DOWN_AFTER_MS = 1500
FAILOVER_TIMEOUT_MS = 5000


class Access:
    """How clients reach the servers. With `is_secure` they need TLS, a host name and passwords; `folder` then has the certificates."""

    def __init__(self, processes, is_secure):
        self.is_secure, self.host, self.password, self.sentinel_password, self._tls = is_secure, "127.0.0.1", None, None, None
        if is_secure:
            self.folder = processes.folder()
            create_certificates(self.folder)
            self.host, self.password, self.sentinel_password = "localhost", secrets.token_hex(), secrets.token_hex()
            self._tls = ssl.create_default_context(cafile=self.folder / "ca.crt")

    def tls_settings(self):
        """The files for TLS, by the names that both servers have for these settings."""
        files = {"tls-ca-cert-file": "ca.crt", "tls-cert-file": "node.crt", "tls-key-file": "node.key"}
        return {name: self.folder / file for name, file in files.items()}

    def environment(self, sentinel_ports, master_name, queue_db):
        """The variables of an application. The ports that other applications connect to are 0."""
        env = {**environment(port=0, queue_db=queue_db), "MASTER_NAME": master_name,
               "SENTINEL_HOST": self.host, "SENTINEL_PORTS": ",".join(map(str, sentinel_ports))}
        if self.is_secure:
            env |= {"CA_FILE": self.folder / "ca.crt", "PASSWORD": self.password, "SENTINEL_PASSWORD": self.sentinel_password}
        return env

    def query(self, port, password, *words):
        """The reply to one command on a new connection. Raises `Failed` for an error reply."""
        with contextlib.closing(Connection(port, tls=self._tls)) as client:
            if password:
                client.query("AUTH", password)
            return client.query(*words)

    def ask_sentinel(self, port, *words):
        """The reply to a subcommand of SENTINEL."""
        return self.query(port, self.sentinel_password, "SENTINEL", *words)


class SentinelCluster(Cluster):
    """A cluster with one replica, each of whose nodes has a Sentinel port."""

    def __init__(self, processes, annulet, is_secure, queue_db):
        self._access, self._queue_db = Access(processes, is_secure), queue_db
        self._security_flags, env, self._drains = [], {}, 0
        if is_secure:
            secret = self._access.folder / "secret"
            secret.touch(0o600)
            secret.write_text(secrets.token_hex())
            self._security_flags = [f"--{name}={file}" for name, file in {**self._access.tls_settings(), "secret-file": secret}.items()]
            env = {"ANNULET_DATANODE__REQUIREPASS": self._access.password,
                   "ANNULET_DATANODE__SENTINEL_PASSWORD": self._access.sentinel_password}
        super().__init__(processes, annulet, nodes=0, env=env, namenode_flags=["--replicas", REPLICAS, *self._security_flags])
        self._sentinels = {port: free_port() for port in free_node_ports(NODES)}
        for port in self._sentinels:
            self.start_node(port)
        self.settle()

    def start_node(self, port):
        flags = ["--sentinel-listen", f"127.0.0.1:{self._sentinels[port]}", *self._security_flags]
        if self._access.is_secure:
            flags += ["--announce", self._access.host, "--id", f"127.0.0.1:{port}"]
        return super().start_node(port, flags=flags)

    def admin(self, *words):
        return super().admin(*words, *self._security_flags)

    def connect(self, _name):
        """The environment of an application. Raises `Failed` unless the Sentinels name the announced host and need their password."""
        for port in self._sentinels.values():
            host, _ = self._access.ask_sentinel(port, "GET-MASTER-ADDR-BY-NAME", MASTER_NAME)
            require(host.decode() == self._access.host, f"a Sentinel names the host {host!r} instead of {self._access.host}")
            for password in (None, self._access.password) if self._access.is_secure else ():
                try:
                    self._access.query(port, password, "SENTINEL", "MASTERS")
                except Failed:
                    continue
                raise Failed("a Sentinel answers without its password")
        # This name stands for the owner of an unsharded database.
        master_name = f"{MASTER_NAME}-db{self._queue_db}" if self._queue_db else MASTER_NAME
        return self._access.environment(self._sentinels.values(), master_name, self._queue_db)

    def drain(self, port):
        """Drains a node, with `annulet drain` and with SIGTERM in turn, and waits for its exit."""
        process = self.nodes[port]
        self._drains += 1
        if self._drains % 2:
            super().drain(port)
        else:
            self.nodes.pop(port).terminate()
        process.wait_for("exit with 0", lambda: process.poll() == 0)

    def kill(self, port):
        """Sends SIGKILL to a node, and waits for its exit."""
        self._processes.stop(self.nodes.pop(port))

    def wait_for_failover(self, port):
        """Waits until the cluster has removed a killed node."""
        self.namenode.wait_for("remove the killed node", lambda: f"127.0.0.1:{port}" not in self.admin("nodes"))

    def restart(self, port):
        """Starts an empty node at the addresses of one that is gone, and waits until it has its slots and replicas."""
        self.start_node(port)
        self.settle()


class SentinelValkey:
    """A Valkey with two replicas. Each of the three has a Sentinel beside it, which stops and starts with it, as on one machine."""

    def __init__(self, processes, is_secure, queue_db):
        self._processes, self._access, self._queue_db = processes, Access(processes, is_secure), queue_db
        self._valkey = programs.server("valkey")
        self._sentinel_ports = {free_port(): free_port() for _ in range(NODES)}
        master = next(iter(self._sentinel_ports))
        self.nodes = {port: self._start_server(port, master) for port in self._sentinel_ports}
        self._sentinels = {port: self._start_sentinel(port, master) for port in self._sentinel_ports}
        self._settle()

    def connect(self, _name):
        """The environment of an application."""
        return self._access.environment(self._sentinel_ports.values(), MASTER_NAME, self._queue_db)

    def drain(self, port):
        """Sends SIGTERM, on which a master lets its replicas catch up before it exits, and waits for the failover.

        SENTINEL FAILOVER would be harder on the applications than a drain is: their commands would get -READONLY and -UNBLOCKED.
        """
        process = self.nodes[port]
        process.terminate()
        process.wait_for("exit with 0", lambda: process.poll() == 0)
        self.kill(port)
        self.wait_for_failover(port)

    def kill(self, port):
        """Sends SIGKILL to a server and to its Sentinel, and waits for their exits."""
        self._processes.stop(self.nodes.pop(port), self._sentinels[port])

    def wait_for_failover(self, port):
        """Waits until all Sentinels name the same master, which is not the server at `port`."""
        self._wait("fail over", lambda: self._master() not in (None, port))

    def restart(self, port):
        """Starts an empty replica and its Sentinel at the addresses of those that are gone."""
        master = self._master()
        self.nodes[port], self._sentinels[port] = self._start_server(port, master), self._start_sentinel(port, master)
        self._settle()

    def panics(self):
        return ""

    def _master(self):
        """The port of the master, or None while the Sentinels disagree."""
        ports = {int(self._access.ask_sentinel(self._sentinel_ports[port], "GET-MASTER-ADDR-BY-NAME", MASTER_NAME)[1])
                 for port in self.nodes}
        return ports.pop() if len(ports) == 1 else None

    def _settle(self):
        def are_healthy(port, subcommand):
            rows = [dict(zip(row[::2], row[1::2], strict=True)) for row in self._access.ask_sentinel(port, subcommand, MASTER_NAME)]
            return sum({b"s_down", b"disconnected"}.isdisjoint(row[b"flags"].split(b","))
                       and row.get(b"master-link-status", b"ok") == b"ok" for row in rows) == NODES - 1

        self._wait("see two replicas and two other Sentinels", lambda: self._master() and all(
            are_healthy(port, "REPLICAS") and are_healthy(port, "SENTINELS") for port in self._sentinel_ports.values()))

    def _wait(self, what, holds):
        def holds_without_error():
            with contextlib.suppress(Failed, OSError):
                return holds()
            return False

        if not wait_until(holds_without_error, START_TIMEOUT_S, interval_s=0.1):
            raise Failed("\n".join([f"Valkey's Sentinels did not {what}", *(process.tail() for process in self._sentinels.values())]))

    def _start_server(self, port, master):
        lines = ['save ""', "repl-diskless-sync-delay 0", *([f"replicaof {self._access.host} {master}"] if port != master else [])]
        if password := self._access.password:
            lines += [f"requirepass {password}", f"masterauth {password}", f"replica-announce-ip {self._access.host}"]
        return self._start(port, lines)

    def _start_sentinel(self, port, master):
        access = self._access
        # With the same ID, the other Sentinels know it again after a restart.
        lines = [f"sentinel myid {port:040}", "sentinel resolve-hostnames yes",
                 f"sentinel monitor {MASTER_NAME} {access.host} {master} 2",
                 f"sentinel down-after-milliseconds {MASTER_NAME} {DOWN_AFTER_MS}",
                 f"sentinel failover-timeout {MASTER_NAME} {FAILOVER_TIMEOUT_MS}"]
        if access.is_secure:
            lines += [f"requirepass {access.sentinel_password}", f"sentinel auth-pass {MASTER_NAME} {access.password}",
                      "sentinel announce-hostnames yes", f"sentinel announce-ip {access.host}"]
        return self._start(self._sentinel_ports[port], lines, "--sentinel")

    def _start(self, port, lines, *flags):
        listen = [f"port {port}"]
        if self._access.is_secure:
            listen = ["port 0", f"tls-port {port}", "tls-replication yes", "tls-auth-clients no",
                      *(f"{name} {file}" for name, file in self._access.tls_settings().items())]
        path = self._processes.folder() / "valkey.conf"
        path.write_text("\n".join(["bind 127.0.0.1", *listen, *lines, ""]))
        return self._processes.start([self._valkey, path, *flags], port)
