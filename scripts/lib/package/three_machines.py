"""Follows the first recipe of docs/deployment.md on three machines, and switches each of them off under checked load.

The commands come from that page. The machines share the host's kernel, so one that is switched off keeps its unsynced writes.
"""
import concurrent.futures
import contextlib
import itertools
import json
import random
import re
import shutil
import time

from .. import Failed, require, wait_until
from ..checked_load import TIMEOUT, UNREACHABLE, CheckedLoad
from ..processes import Processes
from ..resp import SLOTS, Connection, decode, encode, slot_of
from . import debian, lan
from .machine import Machine, documented_commands, nspawn, root_with

# The promise of the recipe: after this many seconds without a machine, all keys are served again.
FAILOVER_S = 10
# The time for things that have no promised limit.
PATIENCE_S = 120
CLIENT_PORT = 7001
SENTINEL_PORT = 26379
UNSHARDED_DATABASES = range(1, 16)
# What clients may see until the failover.
FAILOVER_ERRORS = (TIMEOUT, UNREACHABLE, "CLUSTERDOWN", "TRYAGAIN", "INDETERMINATE")
# What the clients of a DataNode may see while it starts.
RESTART_ERRORS = (UNREACHABLE, "LOADING")
LOAD_ENVIRONMENT = "set -a; . /etc/annulet/environment; set +a\n"


class Server(Machine):
    """A machine with an address on the local network."""

    def __init__(self, processes, template, address):
        super().__init__(processes, template)
        self.address, self.is_on, self._power = address, False, contextlib.ExitStack()
        (self.root / "etc/apt/apt.conf.d/yes").write_text("APT::Get::Assume-Yes true;\n")

    def switch_on(self):
        wrapper = self._power.enter_context(lan.host(self._processes, self.address))
        self._power.enter_context(self.run(wrapper=wrapper))
        self.is_on = True

    def switch_off(self):
        """Cuts the link and then kills all processes, so that no FIN or RST reaches another machine."""
        if self.is_on:
            self.is_on = False
            lan.unplug(self.address)
        self._power.close()

    def status(self, options=""):
        return json.loads(self.shell(f"{LOAD_ENVIRONMENT}annulet status --json {options}"))


class Cluster:
    """The machines of the recipe. `stack` switches them off."""

    def __init__(self, stack, processes, template, package):
        self._stack, self._processes, self._template, self._package = stack, processes, template, package
        self._make_credentials, self._install, self._check, self._replace_member, self._move_old_data = documented_commands(
            "Three machines", "deployment.md")
        self.servers, self._credentials, self._password = [], processes.folder() / "credentials", None
        # These requests are encoded in advance and have short replies, so that Python adds little to the measured times.
        keys = _key_for_each_slot()
        self._requests_for_all_slots = [encode(["MSET", *(word for key in keys for word in (key, 1))]), encode(["EXISTS", *keys])]

    def set_up(self):
        for number in (1, 2, 3):
            self.servers.append(self._new_server(f"10.0.0.{number}"))
        first, _, last = self.servers
        first.shell(self._make_credentials)
        shutil.move(first.root / "root/credentials", self._credentials)
        self._password = (self._credentials / "password").read_text().strip()

        # One machine has been a cluster of its own before.
        last.shell("apt-get install ./annulet_*.deb\n" + documented_commands("Debian package")[1])
        last.write_keys("redis-cli -p 7001")
        last.shell(self._move_old_data)

        for server in self.servers:
            self._run_step_2(server, self._install)
        require(last.shell(self._check).endswith("\nOK"), "the SET of step 3 has failed")
        first.expect("systemd-analyze verify --man=no /lib/systemd/system/annulet-*.service 2>&1", "")
        # The page says that the cluster does not need Debian's own service. The other machines keep it.
        first.shell("systemctl is-active etcd; systemctl disable --now etcd")

    def _new_server(self, address):
        server = Server(self._processes, self._template, address)
        self._stack.callback(server.switch_off)
        shutil.copy(self._package, server.root / "root")
        server.switch_on()
        return server

    def _run_step_2(self, server, commands):
        shutil.copytree(self._credentials, server.root / "root/credentials")
        # These machines reach no mirror, and have the packages in their cache.
        server.shell(_with_variable(commands, "IP", server.address).replace("apt-get update\n", ""))

    def replace(self, lost):
        """Replaces a machine that is off with a new one."""
        self.running()[0].shell(_with_variable(self._replace_member, "LOST", lost.address))
        server = self._new_server(lost.address)
        self._run_step_2(server, self._install.replace("\nEOF\n", "\nETCD_INITIAL_CLUSTER_STATE=existing\nEOF\n"))
        self.servers[self.servers.index(lost)] = server

    def add_datanode(self):
        """Adds a fourth machine, which runs only a DataNode."""
        server = self._new_server("10.0.0.4")
        self._run_step_2(server, self._install.replace(" etcd-server etcd-client", "").replace(" annulet-etcd annulet-namenode", ""))
        server.status(f"--wait --members 4 --timeout {PATIENCE_S}")

    def running(self):
        return [server for server in self.servers if server.is_on]

    def connect(self, server=None):
        """Returns a connection to `server`, or to any machine that is on."""
        connection = Connection(CLIENT_PORT, FAILOVER_S, (server or random.choice(self.running() or self.servers)).address)
        connection.query("AUTH", self._password)
        return connection

    def etcdctl(self, server, arguments):
        [variables] = re.findall(r"^export ETCDCTL_.*\n", self._replace_member, re.MULTILINE)
        return server.shell(f"{variables}etcdctl {arguments}")

    def wait_until_whole(self):
        """Waits for three DataNodes with all replicas, three NameNodes, and three members of etcd."""
        for server in self.servers:
            server.wait_for("ss -Htln 'sport = 7379' | grep -q .")
            self.etcdctl(server, f"--command-timeout {PATIENCE_S}s endpoint health")
        server.status(f"--wait --members 3 --timeout {PATIENCE_S}")
        require(wait_until(lambda: len(set(server.status()["namenodes"])) == 3, PATIENCE_S), "a NameNode is missing")
        server.wait_for(f"{LOAD_ENVIRONMENT}annulet status | grep -qx 'survives the loss of any one machine'")

    def leaders(self):
        """Returns the machines of the leading NameNode and of etcd's leader."""
        address = self.servers[0].status("--wait")["namenodes"][0].partition(":")[0]
        [namenode] = [server for server in self.servers if server.address == address]
        [etcd] = [server for server in self.servers if (it := self._etcd_status(server))["leader"] == it["header"]["member_id"]]
        return namenode, etcd

    def _etcd_status(self, server):
        return json.loads(self.etcdctl(server, "endpoint status --write-out json"))[0]["Status"]

    def move_leaders(self, namenode, etcd):
        """Makes the NameNode of one machine the leader, and the member of etcd on the same or another machine."""
        self.etcdctl(self.leaders()[1], f"move-leader {self._etcd_status(etcd)['header']['member_id']:x}")
        # The NameNode that has run longest leads.
        while (leader := self.leaders()[0]) is not namenode:
            leader.shell("systemctl restart annulet-namenode")
            self.wait_until_whole()
        require(self.leaders() == (namenode, etcd), "the leader of etcd has changed by itself")

    def seconds_until_served(self, server, began):
        """Returns the seconds from `began` until `server` has written and read every slot and every unsharded database."""
        def serves_all():
            try:
                with contextlib.closing(self.connect(server)) as connection:
                    for request in self._requests_for_all_slots:
                        connection.socket.sendall(request)
                        found = decode(connection.reply())
                    for database in UNSHARDED_DATABASES:
                        found += connection.pipeline([["SELECT", database], ["SET", "probe", 1], ["EXISTS", "probe"]])[2]
            except (Failed, OSError) as error:
                attempts.append(f"{time.monotonic() - began:.1f} s: {error}")
                return False
            require(found == SLOTS + len(UNSHARDED_DATABASES), f"{server.address} does not find a key that it has just written")
            return True

        attempts = []
        is_served, seconds = wait_until(serves_all, PATIENCE_S), time.monotonic() - began
        if seconds > FAILOVER_S:
            print(f"the last failed attempts at {server.address}:", *attempts[-10:], sep="\n  ")
        require(is_served, f"{server.address} does not serve all keys after {PATIENCE_S} s")
        return seconds

    def logs(self):
        return "\n".join(f"--- {server.address}\n" + server.shell("journalctl --lines 80 --output short-precise")
                         for server in self.running())


def check(annulet):
    template = root_with(("iproute2", "curl"), cached=("etcd-server", "etcd-client"))
    nspawn()
    with Processes() as processes:
        package = debian.build(annulet, processes.folder())
        with lan.enter(), contextlib.ExitStack() as stack:
            cluster = Cluster(stack, processes, template, package)
            try:
                cluster.set_up()
                cluster.wait_until_whole()
                _check_strangers(cluster)
                _check_failovers(cluster)
            except Failed:
                print(cluster.logs())
                raise


def _check_strangers(cluster):
    """Without the credentials, no port of the cluster can be used, and no local user can read them."""
    server, other, _ = cluster.servers
    other.shell(f"redis-cli -h {server.address} -p 7001 get greeting | grep NOAUTH")
    other.shell(f"(annulet status --namenode {server.address}:7000 2>&1 || true) | grep 'has a secret'")
    server.expect("setpriv --reuid nobody --regid nogroup --clear-groups sh -c 'cd /etc/annulet 2>/dev/null || echo refused'", "refused")
    server.shell("openssl req -x509 -newkey rsa:2048 -nodes -subj /O=annulet -keyout other.key -out other.crt"
                 f" -addext subjectAltName=IP:{server.address}")
    for url in ("https://127.0.0.1:7379/version", f"https://{other.address}:7380/version"):
        answers = f"curl --http1.1 --silent --insecure --fail --output /dev/null {url} %s && echo yes || echo no"
        server.expect(answers % "--cert /etc/annulet/etcd.crt --key /etc/annulet/etcd.key", "yes")
        server.expect(answers % "--cert other.crt --key other.key", "no")
        server.expect(answers % "", "no")


def _check_failovers(cluster):
    first, second, third = cluster.servers
    # The machine that is switched off, the machines of the two leaders, and whether the machine is lost for good.
    rounds = [(first, first, first, False), (second, third, second, False), (third, third, first, False), (second, second, second, True)]
    slowest_s = 0
    with CheckedLoad(cluster.connect) as load:
        for lost, namenode, etcd, is_replaced in rounds:
            cluster.move_leaders(namenode, etcd)
            load.check()
            seconds = _switch_off(cluster, lost)
            slowest_s = max(slowest_s, seconds)
            roles = " and ".join(role for role, server in (("the leading NameNode", namenode), ("etcd's leader", etcd)) if server is lost)
            print(f"{lost.address} off, with {roles}: all keys served after {seconds:.1f} s; {load.check(FAILOVER_ERRORS)}", flush=True)
            if is_replaced:
                cluster.replace(lost)
            else:
                lost.switch_on()
            cluster.wait_until_whole()
            print(f"{lost.address} {'replaced' if is_replaced else 'on again'}: {load.check(RESTART_ERRORS)}", flush=True)
        _, _, restart = documented_commands("Debian package")
        for server in cluster.servers:
            server.shell("NODES=3\n" + restart)
        print(f"restarted one by one, as after an upgrade: {load.check(RESTART_ERRORS)}", flush=True)
        for server in cluster.servers:
            server.switch_off()
        for server in cluster.servers:
            server.switch_on()
        cluster.wait_until_whole()
        print(f"all three off and on again: {load.check(FAILOVER_ERRORS + RESTART_ERRORS)}", flush=True)
        cluster.add_datanode()
        print(f"a fourth machine has joined: {load.check()}", flush=True)
    require(slowest_s <= FAILOVER_S, f"a failover took {slowest_s:.1f} s, and docs/deployment.md promises {FAILOVER_S} s")


def _switch_off(cluster, lost):
    """Switches a machine off, and returns the seconds until both other machines serve all keys."""
    began = time.monotonic()
    lost.switch_off()
    with concurrent.futures.ThreadPoolExecutor() as pool:
        seconds = max(pool.map(lambda server: cluster.seconds_until_served(server, began), cluster.running()))
    for server in cluster.running():
        with contextlib.closing(Connection(SENTINEL_PORT, FAILOVER_S, server.address)) as sentinel:
            require(lost.address not in str(sentinel.query("SENTINEL", "MASTERS")), f"{server.address} still names {lost.address}")
    return seconds


def _with_variable(commands, name, value):
    """Returns commands whose first line sets a shell variable, with another value for that variable."""
    commands, count = re.subn(rf"\A{name}=\S+", f"{name}={value}", commands)
    require(count == 1, f"these commands of docs/deployment.md no longer begin with {name}=:\n{commands}")
    return commands


def _key_for_each_slot():
    keys = {}
    for number in itertools.count():
        key = b"probe:%d" % number
        keys[slot_of(key)] = key
        if len(keys) == SLOTS:
            return list(keys.values())
