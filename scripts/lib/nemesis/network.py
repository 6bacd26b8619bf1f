"""Hosts in network namespaces, with partitions, packet loss and delay between them.

The namespace of this process is the router. Faults and delay apply only to the packets that it forwards.
Clients run in the router, so they reach every host during any partition.
"""
import collections
import os
import pathlib
import sys

from .. import Failed, Unavailable, programs, require
from ..processes import run

ROUTER = "10.0.0.254"
# The interfaces at the two ends of the link that delays packets.
DELAY_INPUT, DELAY_OUTPUT = "delay-in", "delay-out"
DELAY_OUTPUT_MAC = "02:00:00:00:00:01"
DELAY_ROUTING_TABLE = 100
# The state FIN-WAIT-1 in /proc/net/tcp: the socket is closed, and its last bytes are not acknowledged.
FIN_WAIT_1 = "04"
# Prints the seconds that a connection attempt to a closed port takes, which is one round trip.
ROUND_TRIP_PROGRAM = """
import socket, sys, time
began = time.monotonic()
socket.socket().connect_ex((sys.argv[1], 1))
print(time.monotonic() - began)
"""

DROP = "drop"
RESET = "meta l4proto tcp reject with tcp reset"


def lose(percent):
    """Returns the nftables statement that drops a share of the packets."""
    return f"numgen random mod 100 < {percent} drop"


def both_ways(side, other_side):
    """Returns the links from each host of one side to each host of the other side, and back."""
    pairs = [(one, other) for one in side for other in other_side if other not in side]
    return pairs + [(other, one) for one, other in pairs]


def enter_namespaces():
    """Runs this script again in new network and mount namespaces, so that those of the machine never change."""
    if os.environ.get("NEMESIS_PID") == str(os.getpid()):
        return
    programs.installed("ip", "iproute2")
    programs.installed("nft", "nftables")
    unshare = [programs.installed("unshare", "util-linux"), "--net", "--mount"]
    if os.geteuid() != 0:
        unshare.append("--map-root-user")
    try:
        run([*unshare, "sh", "-c", "ip link add type veth && nft add table ip test && echo 1 >/proc/sys/net/ipv4/ip_forward"])
    except Failed as error:
        raise Unavailable(f"network namespaces with nftables cannot be made; run this as root: {error}") from None
    os.execve(unshare[0], [*unshare, sys.executable, *sys.argv], {**os.environ, "NEMESIS_PID": str(os.getpid())})


class Host(collections.namedtuple("Host", "name ip pid")):
    """A network namespace, which the process `pid` keeps alive."""

    @property
    def wrapper(self):
        """The command that runs a program on this host."""
        return ["nsenter", "--net", "--target", self.pid]

    def closed_ports_with_data(self):
        """Returns the local ports of the closed sockets whose data the kernel still retransmits."""
        ports = set()
        for line in pathlib.Path(f"/proc/{self.pid}/net/tcp").read_text().splitlines()[1:]:
            _, local_address, _, state, queues, *_ = line.split()
            # The FIN counts as one byte.
            if state == FIN_WAIT_1 and int(queues.partition(":")[0], 16) > 1:
                ports.add(int(local_address.partition(":")[2], 16))
        return ports


class Network:
    """The router and its hosts, which get the addresses 10.0.0.1, 10.0.0.2 and so on."""

    def __init__(self, processes):
        self.hosts = []
        self._processes = processes
        self._batch_file = processes.folder() / "batch"
        self._rules = []
        settings = pathlib.Path("/proc/sys/net/ipv4")
        (settings / "ip_forward").write_text("1")
        # A delayed packet enters the router through another interface than the one that leads to its sender.
        (settings / "conf/all/rp_filter").write_text("0")
        (settings / "conf/default/rp_filter").write_text("0")
        self._ip("link set lo up", f"address add {ROUTER} dev lo")

    def add_host(self, name):
        """Creates a host and links it to the router."""
        number = len(self.hosts) + 1
        holder = self._processes.start(["unshare", "--net", "sh", "-c", "echo ready; exec sleep infinity"])
        holder.wait_for("make a namespace", lambda: "ready" in holder.output())
        host = Host(name, f"10.0.0.{number}", holder.pid)
        self._ip(f"link add name host{number} type veth peer name eth0 netns {host.pid}",
                 f"link set host{number} up",
                 f"route add {host.ip} dev host{number}")
        self._ip("link set lo up",
                 f"address add {host.ip} dev eth0",
                 "link set eth0 up",
                 f"route add default via {ROUTER} dev eth0 onlink",
                 wrapper=host.wrapper)
        self.hosts.append(host)
        return host

    def around(self, *side):
        """Returns the links between some hosts and all other hosts."""
        return both_ways(side, self.hosts)

    def cut(self, links, statement=DROP):
        """Applies an nftables statement to the packets of some links. Returns the function that repairs the links."""
        # A delayed packet passes the router twice. The rules apply when it leaves for its host.
        rules = [f'oifname "host*" ip saddr {source.ip} ip daddr {target.ip} {statement}' for source, target in links]
        self._rules += rules
        self._load_rules()

        def repair():
            for rule in rules:
                self._rules.remove(rule)
            self._load_rules()

        return repair

    def add_delay(self, delay_ms):
        """Delays each packet between the existing hosts. Returns a description with the measured round-trip time."""
        try:
            tool = self._create_netem_link(delay_ms)
        except Failed:
            tool = self._create_wirefilter_link(delay_ms)
        next_hop = "10.0.1.1"
        self._ip(f"link set {DELAY_OUTPUT} address {DELAY_OUTPUT_MAC} up",
                 f"link set {DELAY_INPUT} up",
                 f"neighbour add {next_hop} lladdr {DELAY_OUTPUT_MAC} dev {DELAY_INPUT}",
                 f"route add default via {next_hop} dev {DELAY_INPUT} onlink table {DELAY_ROUTING_TABLE}",
                 *(f"rule add iif host{number} table {DELAY_ROUTING_TABLE}" for number in range(1, len(self.hosts) + 1)))
        source, target = self.hosts[:2]
        round_trip_ms = 1000 * float(run([*source.wrapper, sys.executable, "-c", ROUND_TRIP_PROGRAM, target.ip], timeout_s=20))
        require(round_trip_ms >= 1.9 * delay_ms, f"{tool} does not delay packets: a round trip takes {round_trip_ms:.1f} ms")
        return f"{tool} delays packets by {delay_ms} ms; a round trip took {round_trip_ms:.1f} ms"

    def _create_netem_link(self, delay_ms):
        """Creates the delaying link in the kernel. Raises `Failed` if the kernel lacks netem."""
        self._ip(f"link add name {DELAY_INPUT} type veth peer name {DELAY_OUTPUT}")
        try:
            run(["tc", "qdisc", "add", "dev", DELAY_INPUT, "root", "netem", "delay", f"{delay_ms}ms", "limit", 100_000])
        except Failed:
            self._ip(f"link delete {DELAY_INPUT}")
            raise
        return "netem"

    def _create_wirefilter_link(self, delay_ms):
        """Creates the delaying link from two tap interfaces, between which wirefilter copies the packets."""
        programs.installed("vde_plug", "vde2")
        programs.installed("wirefilter", "vde2")
        try:
            self._ip(f"tuntap add {DELAY_INPUT} mode tap", f"tuntap add {DELAY_OUTPUT} mode tap")
        except Failed as error:
            raise Unavailable(f"the kernel offers neither netem nor tap interfaces: {error}") from None
        # vde_plug ends with its standard input, so sleep keeps that open.
        pipeline = self._processes.start(["sh", "-c", f"sleep infinity | vde_plug tap://{DELAY_INPUT} | wirefilter --delay {delay_ms}"
                                                      f" | vde_plug tap://{DELAY_OUTPUT} >/dev/null"])
        self._ip(f"link set {DELAY_INPUT} up", f"link set {DELAY_OUTPUT} up")
        pipeline.wait_for("open the tap interfaces", lambda: "NO-CARRIER" not in run(["ip", "link", "show", "type", "tun"]))
        return "wirefilter"

    def _load_rules(self):
        """Replaces all rules in one transaction."""
        self._write_batch(["add table ip nemesis",
                           "add chain ip nemesis links { type filter hook forward priority 0; }",
                           "flush chain ip nemesis links",
                           *(f"add rule ip nemesis links {rule}" for rule in self._rules)])
        run(["nft", "--file", self._batch_file])

    def _ip(self, *commands, wrapper=()):
        self._write_batch(commands)
        run([*wrapper, "ip", "-batch", self._batch_file])

    def _write_batch(self, lines):
        self._batch_file.write_text("".join(f"{line}\n" for line in lines))
