"""The random faults. They overlap freely, but never destroy more data than the cluster promises to survive."""
import collections
import contextlib
import signal

from .. import Failed, require, wait_until
from ..servers import PEER_OFFSET
from . import from_unix, now
from .clock import OFFSET_MAX_S
from .cluster import CLIENT_PORT, NAMENODE_PORT
from .network import DROP, RESET, both_ways, lose

# A process that has not ended this long after SIGTERM is killed before it starts again.
TERMINATION_GRACE_S = 1
# A clock jumps by between a half and the whole of one of these times, forwards or backwards.
CLOCK_OFFSETS_S = (3, 20, 600, 3600, OFFSET_MAX_S)
# The time that a DataNode gets to answer TIME. Other faults may keep it from answering.
TIME_TIMEOUT_S = 0.3

# `end()` ends the fault. No other fault stops or starts the `services` until then.
Fault = collections.namedtuple("Fault", "description end services", defaults=[()])


def names(services):
    return ", ".join(map(str, services))


def with_right_clocks(services):
    return [service for service in services if not service.clock.offset_s]


class Faults:
    """Begins faults. Each method in `KINDS` takes a random number generator, and returns a `Fault`, or None if it does not fit now."""

    def __init__(self, cluster):
        self._cluster = cluster
        self._network = cluster.network
        self._has_directories = cluster.settings.storage != "memory"
        self._has_disks = cluster.settings.storage == "disk"
        self._syncs_every_write = cluster.settings.fsync == "always"
        # The services that an active fault controls.
        self.reserved = set()
        # Whether every slot has all its replicas and no fault has begun since. Only then may one copy of the data be destroyed.
        self.is_intact = False
        # Whether a NameNode has lost its directory since the cluster was last intact.
        self._is_rebuilding = False
        # The process of `annulet drain` for each node that may leave.
        self._drains = {}
        self._reported_drains = set()
        # How often a DataNode has answered TIME with the wrong time that its clock was set to.
        self.confirmed_clocks = 0

    def kinds(self):
        """Returns the kinds of faults that this cluster's settings allow."""
        impossible = set()
        if not self._has_directories:
            impossible |= {"terminate", "kill-many", "lose-directory", "lose-namenode-directory"}
        if not self._has_disks:
            impossible |= {"hang-disk", "lose-power"}
        if self._cluster.settings.etcd:
            impossible.add("lose-namenode-directory")
        if not self._cluster.settings.zones:
            impossible.add("isolate-zone")
        if not self._cluster.settings.replicas:
            impossible |= self.destructive_kinds()
        return [kind for kind in KINDS if kind not in impossible]

    def destructive_kinds(self):
        """Returns the kinds of faults that destroy a copy of some data. They need `is_intact`."""
        kinds = {"lose-directory", "lose-namenode-directory"}
        if not self._has_directories:
            kinds |= {"kill", "kill-machine", "boot-with-wrong-clock"}
        if not self._syncs_every_write:
            kinds.add("lose-power")
        return kinds

    def begin(self, kind, random):
        """Begins a fault and returns it. Returns None if it does not fit now."""
        if not self._free_nodes() or (kind in self.destructive_kinds() and not self.is_intact):
            return None
        fault = KINDS[kind](self, random)
        if fault:
            self.is_intact = False
            self.reserved.update(fault.services)
        return fault

    def end(self, fault):
        fault.end()
        self.reserved.difference_update(fault.services)

    def note_intact(self):
        """Tells that every slot has all its replicas, and that no fault is active."""
        self.is_intact = True
        self._is_rebuilding = False

    def is_draining(self):
        return any(not command.has_exited() for command in self._drains.values())

    def take_failed_drains(self):
        """Returns the node and the last line of each `annulet drain` that has failed since the previous call."""
        failed = {node: command for node, command in self._drains.items() if command.poll() and command not in self._reported_drains}
        self._reported_drains.update(failed.values())
        return [(node, command.tail().rpartition("\n")[2]) for node, command in failed.items()]

    def has_drained(self, service):
        """Returns whether a service that has exited did so because of a drain."""
        return service in self._drains and service.process.returncode == 0

    def kill(self, random):
        node = random.choice(self._free_nodes())
        node.kill()
        return Fault(f"kill {node}", node.start, [node])

    def kill_machine(self, random):
        """Kills a DataNode without the resets by which its peers would notice."""
        node = random.choice(self._free_nodes())
        return self._switch_off(node, f"kill the machine of {node}", lambda: None)

    def lose_power(self, random):
        node = random.choice(self._free_nodes())
        return self._switch_off(node, f"cut the power of {node}", node.disk.lose_power)

    def terminate(self, random):
        node = random.choice(self._free_nodes())
        node.signal(signal.SIGTERM)

        def restart():
            wait_until(lambda: not node.is_running(), TERMINATION_GRACE_S)
            node.kill()
            node.start()

        return Fault(f"terminate {node}", restart, [node])

    def kill_many(self, random):
        """Kills most processes at once. If every write is synced, their disks lose power too."""
        victims = [service for service in self._free(self._cluster.services) if random.random() < 0.8]
        for service in victims:
            service.kill()
            if service.disk and self._syncs_every_write:
                service.disk.lose_power()
        random.shuffle(victims)

        def restart():
            for service in victims:
                service.start()

        return Fault(f"kill {names(victims)}", restart, victims) if victims else None

    def lose_directory(self, random):
        node = random.choice(self._free_nodes())
        node.kill()
        node.erase_data()
        return Fault(f"kill {node} and erase its directory", node.start, [node])

    def pause(self, random):
        return self._pause(random.choice(self._free_nodes()))

    def stutter(self, random):
        node = random.choice(self._free_nodes())
        interval_s = random.uniform(0.2, 1.6)
        return Fault(f"stop and continue {node} every {interval_s:.1f} s", node.stutter(interval_s), [node])

    def hang_disk(self, random):
        node = random.choice(self._free_nodes())
        node.disk.freeze()
        return Fault(f"freeze the disk of {node}", node.disk.thaw, [node])

    def kill_namenode(self, random):
        """Kills a NameNode or etcd."""
        if not (candidates := self._free_control_services()):
            return None
        service = random.choice(candidates)
        service.kill()
        return Fault(f"kill {service}", service.start, [service])

    def pause_namenode(self, random):
        """Pauses a NameNode or etcd."""
        candidates = self._free_control_services()
        return self._pause(random.choice(candidates)) if candidates else None

    def lose_namenode_directory(self, _random):
        namenode = self._cluster.namenodes[0]
        namenode.kill()
        namenode.erase_data()
        self._is_rebuilding = True
        return Fault(f"kill {namenode} and erase its directory", namenode.start, [namenode])

    def jump_clock(self, random):
        """Sets the clock of a DataNode, which may be stopped or have another fault."""
        candidates = with_right_clocks(node for node in self._cluster.nodes if node in self._started_services())
        return self._set_clock(random.choice(candidates), "set the clock of", random) if candidates else None

    def jump_namenode_clock(self, random):
        candidates = with_right_clocks(self._cluster.namenodes)
        return self._set_clock(random.choice(candidates), "set the clock of", random) if candidates else None

    def boot_with_wrong_clock(self, random):
        """Kills a DataNode, and starts it again before its clock is synchronized."""
        if not (candidates := with_right_clocks(self._free_nodes())):
            return None
        node = random.choice(candidates)
        node.kill()
        fault = self._set_clock(node, "restart, with a wrong clock,", random)
        node.start()
        return fault

    def join_with_wrong_clock(self, random):
        node = self._take_spare()
        if not node:
            return None
        fault = self._set_clock(node, "join, with a wrong clock,", random)
        node.start()
        return fault

    def join(self, _random):
        node = self._take_spare()
        if not node:
            return None
        node.start()
        return Fault(f"join {node}", lambda: None)

    def drain(self, random):
        """Asks a node to leave. If other faults abort the drain, a later one tries the same node again."""
        staying = [node for node in self._cluster.started_nodes() if node not in self._drains]
        candidates = [node for node in self._free_nodes() if node in self._drains or len(staying) > self._cluster.settings.nodes]
        if not candidates or self.is_draining():
            return None
        node = random.choice(candidates)
        self._drains[node] = self._cluster.start_admin("drain", node.name)
        return Fault(f"drain {node}", lambda: None)

    def isolate(self, random):
        node = random.choice(self._free_nodes())
        return self._cut(f"isolate {node}", self._network.around(node.host))

    def isolate_zone(self, random):
        zone = random.choice(self._free_nodes()).zone
        side = [node for node in self._cluster.nodes if node.zone == zone]
        return self._cut(f"isolate {zone} with {names(side)}", self._network.around(*(node.host for node in side)))

    def split(self, random):
        """Separates one or two services of any kind from the others."""
        side = random.sample(self._started_services(), random.choice((1, 2, 2)))
        return self._cut(f"split off {names(side)}", self._network.around(*(service.host for service in side)))

    def cut_link(self, random):
        one, other = random.sample(self._started_services(), 2)
        return self._cut(f"cut between {one} and {other}", both_ways([one.host], [other.host]))

    def cut_from_peers(self, random):
        node = random.choice(self._free_nodes())
        return self._cut(f"cut {node} from all DataNodes", both_ways([node.host], [peer.host for peer in self._cluster.nodes]))

    def cut_from_namenode(self, random):
        node = random.choice(self._free_nodes())
        return self._cut(f"cut {node} from the NameNodes", both_ways([node.host], [it.host for it in self._cluster.namenodes]))

    def cut_one_way(self, random):
        """Drops the packets to or from a node: all of them, or only those of the connections that were opened in this direction."""
        node = random.choice(self._free_nodes())
        direction, end = random.choice((("from", 0), ("to", 1)))
        what, statement = random.choice((("packets", DROP),
                                         ("connections", f"tcp dport {{ {NAMENODE_PORT}, {CLIENT_PORT + PEER_OFFSET} }} drop")))
        links = [link for link in self._network.around(node.host) if link[end] == node.host]
        return self._cut(f"drop the {what} {direction} {node}", links, statement)

    def reset(self, random):
        node = random.choice(self._free_nodes())
        return self._cut(f"reset the connections of {node}", self._network.around(node.host), RESET)

    def lose_packets(self, random):
        node = random.choice(self._free_nodes())
        percent = random.choice((5, 20, 40))
        return self._cut(f"lose {percent} % of the packets of {node}", self._network.around(node.host), lose(percent))

    def _take_spare(self):
        """Returns a DataNode that can join now, with an empty directory. Returns None if there is none."""
        spares = with_right_clocks(node for node in self._cluster.nodes if not node.process and node not in self.reserved)
        # A new node and a NameNode without a store form a second cluster if the other nodes are cut off for long.
        if not spares or self._is_rebuilding:
            return None
        node = spares[0]
        self._drains.pop(node, None)
        node.erase_data()
        return node

    def _set_clock(self, service, action, random):
        offset_s = round(random.choice((-1, 1)) * random.choice(CLOCK_OFFSETS_S) * random.uniform(0.5, 1), 1)
        service.clock.set(offset_s)

        def correct():
            try:
                self._confirm_clock(service)
            finally:
                service.clock.set(0)

        return Fault(f"{action} {service}: {abs(offset_s)} s {'ahead' if offset_s > 0 else 'behind'}", correct)

    def _confirm_clock(self, service):
        """Raises `Failed` if a DataNode answers TIME with another time than its clock was set to."""
        if service not in self._free_nodes():
            return
        try:
            with contextlib.closing(self._cluster.connect(service, timeout_s=TIME_TIMEOUT_S)) as connection:
                start = now()
                seconds, microseconds = map(int, connection.query("TIME"))
        except (Failed, OSError):
            return
        shown_offset_s = from_unix(seconds + microseconds / 1e6) - start
        require(-0.1 < shown_offset_s - service.clock.offset_s < now() - start + 0.1,
                f"the clock of {service} was set off by {service.clock.offset_s} s, but TIME is off by {shown_offset_s:.1f} s")
        self.confirmed_clocks += 1

    def _switch_off(self, node, description, damage):
        repair = self._network.cut(self._network.around(node.host))
        node.kill()
        damage()

        def switch_on():
            repair()
            node.start()

        return Fault(description, switch_on, [node])

    def _pause(self, service):
        service.signal(signal.SIGSTOP)
        return Fault(f"pause {service}", lambda: service.signal(signal.SIGCONT), [service])

    def _cut(self, description, links, statement=DROP):
        return Fault(description, self._network.cut(links, statement))

    def _started_services(self):
        return [service for service in self._cluster.services if service.process or service in self.reserved]

    def _free(self, services):
        return [service for service in services if service.is_running() and service not in self.reserved]

    def _free_nodes(self):
        return self._free(self._cluster.nodes)

    def _free_control_services(self):
        return self._free(service for service in self._cluster.services if service not in self._cluster.nodes)


KINDS = {method.__name__.replace("_", "-"): method for method in (
    Faults.kill, Faults.kill_machine, Faults.terminate, Faults.kill_many, Faults.pause, Faults.stutter,
    Faults.hang_disk, Faults.lose_power, Faults.lose_directory,
    Faults.kill_namenode, Faults.pause_namenode, Faults.lose_namenode_directory,
    Faults.jump_clock, Faults.jump_namenode_clock, Faults.boot_with_wrong_clock, Faults.join_with_wrong_clock,
    Faults.join, Faults.drain,
    Faults.isolate, Faults.isolate_zone, Faults.split, Faults.cut_link, Faults.cut_from_peers, Faults.cut_from_namenode,
    Faults.cut_one_way, Faults.reset, Faults.lose_packets)}
