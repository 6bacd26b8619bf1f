"""Follows docs/guides/deployment.md on machines with systemd, and cuts off, switches off and wipes each of them under checked load.

The commands come from that page. The machines share the host's kernel, so one that is switched off keeps its unsynced writes.
"""
import concurrent.futures
import contextlib
import itertools
import json
import random
import shutil
import ssl
import time

from .. import ROOT, Failed, require, wait_until
from ..checked_load import TIMEOUT, UNREACHABLE, CheckedLoad
from ..processes import Processes
from ..resp import SLOTS, Connection, slot_of
from . import debian, lan
from .machine import KEYS, Machine, documented_commands, nspawn, root_with

PAGE = "deployment.md"
# The page promises a pause of about 5 s. This limit leaves room for a busy computer; the measured pauses are printed.
FAILOVER_S = 10
# The time for things that have no promised limit.
PATIENCE_S = 120
# How long other programs keep the machines busy.
BUSY_S = 60
CLIENT_PORT = 7001
SENTINEL_PORT = 26379
UNSHARDED_DATABASES = range(1, 16)
# What the clients of a DataNode may see while it starts.
RESTART_ERRORS = (UNREACHABLE, "LOADING")
# What clients may see while the cluster has lost its majority.
OUTAGE_ERRORS = (TIMEOUT, "CLUSTERDOWN", "TRYAGAIN", "INDETERMINATE", *RESTART_ERRORS)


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
        return json.loads(self.shell(f"annulet status --json {options}"))


class Cluster:
    """The machines of the recipe. `stack` switches them off."""

    def __init__(self, stack, processes, template, package):
        self._stack, self._processes, self._template, self._package = stack, processes, template, package
        self._install, self._init, _copy, self._start, self._wait = documented_commands("Three machines", PAGE)
        self.servers, self._workstation, self._directory, self._password, self.tls = [], None, None, None, None
        # The address that the load avoids, because its machine is about to fail or has not fully returned.
        self.avoided = None
        # One key for each 32 slots reaches every node, and adds little to the measured times.
        self._probe_keys = _key_for_each_slot()[::32]

    def set_up(self):
        self._workstation = self.new_server("10.0.0.100")
        self._workstation.shell(f"{self._install}{self._init.strip()}")
        self._directory = self._workstation.root / "root/annulet-cluster"
        self._password = (self._directory / "password").read_text().strip()
        self.tls = ssl.create_default_context(cafile=self._directory / "ca.crt")
        self.tls.verify_flags |= ssl.VERIFY_X509_STRICT
        self.servers = [self.install(f"10.0.0.{number}") for number in (3, 2, 1)][::-1]
        self.servers[1].shell(self._wait)
        self.servers[0].expect("systemd-analyze verify --man=no /lib/systemd/system/annulet.service 2>&1", "")
        # docs/guides/install.md says that the cluster does not need Debian's own service. The other machines keep it.
        self.servers[0].shell("systemctl is-active etcd; systemctl disable --now etcd")

    def new_server(self, address):
        server = Server(self._processes, self._template, address)
        self._stack.callback(server.switch_off)
        shutil.copy(self._package, server.root / "root")
        server.switch_on()
        return server

    def install(self, address):
        """Returns a new machine on which annulet is installed and started."""
        server = self.new_server(address)
        server.shell(self._install)
        self.copy_directory(server)
        server.shell(self._start)
        return server

    def copy_directory(self, server):
        """Does what scp does: a new file gets the permissions of its source, and an existing file keeps its own."""
        for source in self._directory.iterdir():
            target = server.root / "etc/annulet" / source.name
            (shutil.copyfile if target.exists() else shutil.copy)(source, target)

    def renew(self, options):
        self._workstation.shell(f"annulet renew {options}")

    def replace(self, lost, address=None):
        """Replaces a machine that is off with an empty one."""
        self.servers[self.servers.index(lost)] = self.install(address or lost.address)
        shutil.rmtree(lost.root)

    def running(self):
        return [server for server in self.servers if server.is_on and server.address != self.avoided]

    def connect(self, server=None):
        """Returns a connection to `server`, or to any machine that is on."""
        address = (server or random.choice(self.running() or self.servers)).address
        connection = Connection(CLIENT_PORT, 2 * FAILOVER_S, address, self.tls)
        connection.query("AUTH", self._password)
        return connection

    def wait_until_whole(self):
        """Waits for all DataNodes with all replicas, and for three NameNodes, each of which needs its member of etcd."""
        server = self.servers[0]
        server.status(f"--wait --members {len(self.servers)} --timeout {PATIENCE_S}")
        require(wait_until(lambda: len(set(server.status("--wait")["namenodes"])) == 3, PATIENCE_S), "a NameNode is missing")
        server.wait_for("annulet status | grep -x 'survives the loss of any one machine'")

    def leaders(self):
        """Returns the machines of the leading NameNode and of etcd's leader."""
        address = self.servers[0].status("--wait")["namenodes"][0].partition(":")[0]
        [namenode] = [server for server in self.servers if server.address == address]
        [etcd] = [server for server in self.servers if (it := _etcd(server, "status"))["leader"] == it["header"]["member_id"]]
        return namenode, etcd

    def move_leaders(self, namenode, etcd):
        """Makes the NameNode of one machine the leader, and the member of etcd on the same or another machine."""
        _etcd(self.leaders()[1], "transfer-leadership", {"targetID": _etcd(etcd, "status")["header"]["member_id"]})
        # The NameNode that has run longest leads.
        while (leader := self.leaders()[0]) is not namenode:
            leader.shell("pkill --full '^/usr/bin/annulet namenode'")
            require(wait_until(lambda: self.leaders()[0] is not leader, PATIENCE_S), "the leader does not change")
            self.wait_until_whole()
        require(self.leaders() == (namenode, etcd), "the leader of etcd has changed by itself")

    def lose(self, lost, fault):
        """Calls `fault`, and returns the seconds until the other machines have served all keys. Their clients must get no error."""
        def write_everywhere(connection):
            connection.pipeline([["SET", key, 1] for key in self._probe_keys])
            connection.pipeline([command for database in UNSHARDED_DATABASES for command in (["SELECT", database], ["SET", "probe", 1])])
            return time.monotonic() - began

        connections = [self.connect(server) for server in self.servers if server is not lost]
        began = time.monotonic()
        fault()
        with concurrent.futures.ThreadPoolExecutor() as pool:
            seconds = max(pool.map(write_everywhere, connections))
        for server in self.running():
            with contextlib.closing(Connection(SENTINEL_PORT, FAILOVER_S, server.address, self.tls)) as sentinel:
                require(wait_until(lambda: lost.address not in str(sentinel.query("SENTINEL", "MASTERS")), FAILOVER_S),
                        f"{server.address} still names {lost.address}")
        require(seconds <= FAILOVER_S, f"the failover took {seconds:.1f} s")
        return seconds

    def logs(self):
        return "\n".join(f"--- {server.address}\n" + server.shell("journalctl --unit annulet --lines 80 --output cat")
                         for server in self.servers if server.is_on)


def check(annulet):
    recipe = (ROOT / "docs/guides" / PAGE).read_text().split("\n## Three machines\n")[1].split("\n## ")[0]
    require(len(recipe.split()) <= 500, "the recipe has more than 500 words")
    template = root_with(("iproute2", "curl", "procps"), cached=("etcd-server",))
    nspawn()
    with Processes() as processes:
        package = debian.build(annulet, processes.folder())
        with lan.enter(), contextlib.ExitStack() as stack:
            cluster = Cluster(stack, processes, template, package)
            try:
                cluster.set_up()
                cluster.wait_until_whole()
                _check_strangers(cluster)
                _check_import(cluster)
                _check_documented_loss(cluster)
                with CheckedLoad(cluster.connect) as load:
                    _check_failovers(cluster, load)
                    _check_busy_machines(cluster, load)
                    _check_maintenance(cluster, load)
                _check_lost_majority(cluster)
            except (Failed, OSError):
                print(cluster.logs())
                raise


def _etcd(server, call, request=None):
    """Sends a request to the maintenance API of a machine's member of etcd."""
    return json.loads(server.shell(
        "curl --silent --fail --cacert /var/lib/annulet/etcd-ca.crt --cert /var/lib/annulet/etcd.crt --key /etc/annulet/etcd.key"
        f" --data '{json.dumps(request or {})}' https://{server.address}:7379/v3/maintenance/{call}"))


def _check_strangers(cluster):
    """Without the credentials, no port of the cluster can be used, and no local user can read them."""
    server, other, _ = cluster.servers
    client = f"redis-cli -h {server.address} -p 7001"
    other.shell(f"{client} --tls --cacert /etc/annulet/ca.crt get greeting | grep NOAUTH")
    require("PONG" not in other.shell(f"{client} ping || true"), "a node answers without TLS")
    other.shell(f"(annulet status --namenode {server.address}:7000 --tls-ca-cert-file /etc/annulet/ca.crt 2>&1 || true)"
                " | grep 'has a secret\\|is the leader'")
    dashboard = f"curl --silent --cacert /etc/annulet/ca.crt --output /dev/null --write-out '%{{http_code}}' https://{server.address}:7100/"
    other.expect(dashboard, "401")
    other.expect(f"{dashboard} --user admin:$(cat /etc/annulet/password)", "200")
    server.expect("setpriv --reuid nobody --regid nogroup --clear-groups sh -c 'cd /etc/annulet 2>/dev/null || echo refused'", "refused")
    for port in (7379, 7380):
        url = f"https://{other.address}:{port}/version"
        answers = f"curl --http1.1 --silent --insecure --fail --output /dev/null {url} %s && echo yes || echo no"
        server.expect(answers % "--cert /var/lib/annulet/etcd.crt --key /etc/annulet/etcd.key", "yes")
        server.expect(answers % "--cert /etc/annulet/node.crt --key /etc/annulet/node.key", "no")
        server.expect(answers % "", "no")


def _check_import(cluster):
    check_source, start_import = documented_commands("Import your Redis", PAGE)
    redis, server = cluster.new_server("10.0.0.9"), cluster.servers[1]
    # Debian's redis-check-rdb acts as the server when it is called by that name.
    redis.shell("ln -s /usr/bin/redis-check-rdb redis-server; ./redis-server --protected-mode no --daemonize yes")
    redis.write_keys("redis-cli")
    server.shell(check_source.strip())
    # One key reaches Redis after the snapshot. Job control lets a background process receive SIGINT.
    server.shell(f"""set -m
        {start_import.strip()} >import.log 2>&1 &
        trap 'cat import.log' EXIT
        until grep -q 'lag ' import.log; do kill -0 $!; sleep 0.2; done
        redis-cli -h {redis.address} set late imported
        kill -INT $!
        wait $!""")
    redis.switch_off()
    require(cluster.connect().query("DBSIZE") == KEYS + 1, "imported keys are missing")


def _check_documented_loss(cluster):
    write, read = documented_commands("Test the loss of a machine", PAGE)
    first, second, _ = cluster.servers
    second.expect(write, "OK")
    first.switch_off()
    output = second.shell(write.partition("\n")[0] + "\n" + read)
    require(output.startswith("hello\n"), f"the key is missing after the loss of a machine: {output}")
    first.switch_on()
    cluster.wait_until_whole()


def _check_failovers(cluster, load):
    """Each machine in turn has both leaders, or one of them, and is lost in each of three ways."""
    for index, fault in itertools.product(range(3), ("cut off", "switched off", "wiped")):
        lost, other = cluster.servers[index], cluster.servers[index - 1]
        namenode, etcd = (lost, lost) if fault != "switched off" else [(lost, lost), (lost, other), (other, lost)][index]
        cluster.move_leaders(namenode, etcd)
        # The clients of the machine itself may get errors, so all of them move to the others.
        cluster.avoided = lost.address
        cluster.connect(lost).query("CLIENT", "KILL", "TYPE", "normal")
        load.check()
        seconds = cluster.lose(lost, (lambda: lan.unplug(lost.address)) if fault == "cut off" else lost.switch_off)
        roles = " and ".join(role for role, server in (("the leading NameNode", namenode), ("etcd's leader", etcd)) if server is lost)
        writes = load.check(allows_disconnects=False)
        print(f"{lost.address} {fault}, with {roles}: all keys served after {seconds:.1f} s; {writes}", flush=True)
        {"cut off": lambda: lan.plug(lost.address), "switched off": lost.switch_on, "wiped": lambda: cluster.replace(lost)}[fault]()
        cluster.wait_until_whole()
        print(f"{lost.address} is back: {load.check(allows_disconnects=False)}", flush=True)
        cluster.avoided = None


def _check_busy_machines(cluster, load):
    """Other programs take all processors and keep the disk syncing. The leader may change once, but not again and again."""
    generation = cluster.servers[0].status()["generation"]
    for server in cluster.servers:
        server.shell(f"systemd-run --unit busy --property RuntimeMaxSec={BUSY_S} sh -c 'for i in $(seq $((2 * $(nproc))));"
                     " do sha1sum /dev/zero & done; while :; do dd if=/dev/zero of=/root/busy bs=1M count=64 conv=fsync; done'")
    for server in cluster.servers:
        server.wait_for("! systemctl is-active busy")
    cluster.wait_until_whole()
    changes = cluster.servers[0].status()["generation"] - generation
    print(f"{BUSY_S} s on busy machines: {changes} changes of the leader; {load.check()}", flush=True)
    require(changes <= 1, "the leader changes again and again")


def _check_maintenance(cluster, load):
    for server in cluster.servers:
        server.switch_off()
    for server in cluster.servers:
        server.switch_on()
    cluster.wait_until_whole()
    print(f"all three off and on again: {load.check(OUTAGE_ERRORS)}", flush=True)

    lost = cluster.servers[0]
    lost.switch_off()
    cluster.renew("--replace 10.0.0.1=10.0.0.5")
    cluster.replace(lost, "10.0.0.5")
    cluster.wait_until_whole()
    print(f"{lost.address} replaced by 10.0.0.5: {load.check((TIMEOUT, *RESTART_ERRORS))}", flush=True)
    *_, restart = documented_commands("Debian package")
    for server in cluster.servers:
        cluster.copy_directory(server)
        server.shell("NODES=3\n" + restart)
        cluster.wait_until_whole()
    print(f"restarted one by one: {load.check(RESTART_ERRORS)}", flush=True)

    cluster.renew("--add 10.0.0.4 --name cache.example.com")
    fourth = cluster.install("10.0.0.4")
    fourth.status(f"--wait --members 4 --timeout {PATIENCE_S}")
    fourth.expect("pgrep --uid annulet --list-full | cut --delimiter ' ' --fields 3 | xargs", "server datanode")
    for server in cluster.servers:
        cluster.copy_directory(server)
        server.wait_for("curl --silent --cacert /etc/annulet/ca.crt --output /dev/null https://cache.example.com:7100/"
                        f" --resolve cache.example.com:7100:{server.address}")
    cluster.servers[0].shell("annulet drain 10.0.0.4:7001")
    fourth.wait_for("! systemctl is-active annulet")
    fourth.switch_off()
    cluster.renew("--remove 10.0.0.4")
    cluster.wait_until_whole()
    print(f"a fourth machine has joined and left, and the certificate is renewed: {load.check()}", flush=True)


def _check_lost_majority(cluster):
    [recover] = documented_commands("Recover from the loss of two machines", PAGE)
    *lost, survivor = cluster.servers
    keys_before = cluster.connect(survivor).query("DBSIZE")
    lan.unplug(survivor.address)
    for server in lost:
        server.switch_off()
    for server in lost:
        cluster.replace(server)
    for server in cluster.servers[:2]:
        server.wait_for(f"(annulet status 2>&1 || true) | grep 'every host answers that it is empty.*{survivor.address} does not answer'")
        with contextlib.suppress(OSError, Failed):
            reply = cluster.connect(server).query("SET", "key", "value")
            raise AssertionError(f"{server.address} is empty, and answers {reply}")
    lan.plug(survivor.address)
    survivor.wait_for(f"(annulet status 2>&1 || true) | grep 'run \"annulet recover\" on {survivor.address}'")
    print(survivor.shell(f"{recover.strip()} --yes"))
    cluster.wait_until_whole()
    keys = cluster.connect(cluster.servers[0]).query("DBSIZE")
    print(f"recovered from the loss of two machines, with {keys:,} of {keys_before:,} keys", flush=True)
    require(0.6 * keys_before < keys < 0.73 * keys_before, "the survivor had two thirds of the keys")


def _key_for_each_slot():
    keys = {}
    for number in itertools.count():
        key = b"probe:%d" % number
        keys[slot_of(key)] = key
        if len(keys) == SLOTS:
            return [keys[slot] for slot in range(SLOTS)]
