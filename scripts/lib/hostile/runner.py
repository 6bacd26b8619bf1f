"""One trial: the cluster, the load, the attackers, what is watched meanwhile, and the summary."""
import collections
import json
import os
import random
import re
import signal
import time

from .. import Failed, fill, wait_until
from ..resp import SLOTS, Connection
from ..servers import Cluster
from . import attackers, load
from .shared_state import PASSWORD, SECRET, SharedState, authenticate

NODES = 3
LOG_BYTES_MAX = 5_000_000
# A killed node is declared dead and its slots are served by others within this time; the protocol needs about one second.
REPLACED_SECONDS_MAX = 10
SETTLED_SECONDS_MAX = 60
STOPPED_SECONDS_MAX = 5
LOOK_SECONDS = 0.1
# Buffers do not count towards maxmemory (docs/internals/memory.md#buffers). Beside its keys, a process may take 110 % of maxmemory, and
# this much more.
EMPTY_NODE_MIB = 64
# So much more than its bound a process may take before the trial ends for the sake of the machine.
MEMORY_EMERGENCY = 2.5


class Runner:
    def __init__(self, options, processes):
        self.options, self.processes = options, processes
        self.faults = {}
        self.attacks = collections.Counter()
        self.running = {}
        self.longest_lock_us = None
        self.load_summary = None
        self.peaks = {}
        # The largest size of the keys of each process so far, in MiB.
        self.key_peaks = collections.Counter()
        self.killed = "no node was killed"
        os.environ.update(ANNULET_SECRET=SECRET, ANNULET_DATANODE__REQUIREPASS=PASSWORD.decode(),
                          ANNULET_DATANODE__MAXMEMORY=f"{options.memory_mib}mb", ANNULET_DATANODE__MAXMEMORY_POLICY="allkeys-lru",
                          ANNULET_DATANODE__UNSHARDED_MAXMEMORY_POLICY="noeviction")
        self.peak_max = options.memory_mib * 11 // 10 + EMPTY_NODE_MIB
        if options.container_mib:
            os.environ.update(fill.FULL_NODE_ENV)
            self.peak_max = options.container_mib

    def run(self):
        """The exit code."""
        container_bytes = (self.options.container_mib or 0) << 20
        self.cluster = Cluster(self.processes, self.options.annulet, NODES, container_bytes=container_bytes)
        if container_bytes:
            fill.fill(authenticate(Connection(port)) for port in self.cluster.nodes)
        self.members = {row["pid"]: row for row in self.ask_nodes()}
        self.pids = {process.pid: process for process in self.cluster.processes}
        self.shared = SharedState(NODES, self.options.wait_ms / 1000)
        self.shared.namenode = self.cluster.namenode.port
        self.shared.ports[:] = sorted(port_of(row) for row in self.members.values())
        seed, seconds = self.options.seed, self.options.seconds
        print(f"hostile: seed {seed}, {seconds:.0f} s, {NODES} nodes", flush=True)
        self.began = time.monotonic()
        loading, read_back = load.start(self.shared, seed)
        attacking = attackers.start(self.shared, seed, self.options.attackers, self.options.only)
        try:
            if self.options.no_kill:
                self.watch(seconds)
            elif self.watch(seconds / 2):
                self.kill_one()
                self.watch(seconds / 2)
            self.shared.stop.set()
            self.end(loading, read_back, attacking)
        finally:
            for process in (loading, *attacking):
                process.kill()
        return self.summary()

    def watch(self, seconds):
        """Looks at everything for so long; False when the trial has to end."""
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            self.look()
            if any(peak > MEMORY_EMERGENCY * self.peak_max for peak in self.peaks.values()):
                print("hostile: ends early, since a process takes far too much memory", flush=True)
                return False
            time.sleep(LOOK_SECONDS)
        return True

    def look(self):
        """Takes in what the others report, and looks at the processes and at the NameNode's list of members."""
        self.take_reports()
        for pid, process in self.pids.items():
            name = self.name(pid)
            if process.poll() is not None:
                self.fault("a process ended", f"{name} with {process.returncode}: {process.tail()}")
                continue
            peak = process.resident_bytes(peak=True) >> 20
            self.peaks[name] = max(peak, self.peaks.get(name, 0))
            self.key_peaks[pid] = max(self.key_peaks[pid], self.members[pid]["used_bytes"] >> 20 if pid in self.members else 0)
            # The limit of a container includes the keys.
            keys_mib = 0 if self.options.container_mib else min(self.key_peaks[pid], self.options.memory_mib)
            if peak > self.peak_max + keys_mib:
                self.fault("a process took too much memory", f"{name}: {peak} MiB, with at most {self.key_peaks[pid]} MiB of keys")
            if process.log.stat().st_size > LOG_BYTES_MAX:
                self.fault("a log grew too much", f"{name}: {process.log.stat().st_size >> 20} MiB; {process.tail()}")
        self.pids = {pid: process for pid, process in self.pids.items() if process.poll() is None}
        self.look_for_dead()

    def look_for_dead(self):
        """Every node that lives must still be a member, by the incarnation that it had."""
        rows = self.ask_nodes()
        incarnations = {row["incarnation"]: row for row in rows}
        for pid in self.members.keys() & self.pids.keys() if rows else ():
            member = self.members[pid]
            if member["incarnation"] in incarnations:
                self.members[pid] = incarnations[member["incarnation"]]
                continue
            if member["incarnation"] and member["state"] == "draining":
                self.fault("a node was drained, which nobody may ask for", self.name(pid))
            elif member["incarnation"]:
                self.fault("a living node was declared dead", f"{self.name(pid)}, and its {member['keys']} keys are lost")
            # It may come back as a new member.
            self.members[pid] = next((row for row in rows if row["pid"] == pid), {**member, "incarnation": None})

    def ask_nodes(self):
        """The NameNode's list of members; empty when it does not answer, which is a fault."""
        try:
            return json.loads(self.cluster.admin("nodes", "--json"))
        except Failed as error:
            self.fault("the NameNode does not answer", str(error))
            return []

    def kill_one(self):
        """Kills a node, waits until its slots are served by others, and starts another one in its place."""
        self.look()
        living = sorted(self.members.keys() & self.pids.keys(), key=lambda pid: port_of(self.members[pid]))
        victim = random.Random(f"kill {self.options.seed}").choice(living)
        row, process = self.members.pop(victim), self.pids.pop(victim)
        port, place = port_of(row), list(self.shared.ports).index(port_of(row))
        self.read_longest_lock()
        try:
            doomed = list(self.slots_of(row))
        except OSError as error:
            self.fault("a node does not say which slots it owns", f"port {port}: {error!r}")
            doomed = range(SLOTS)
        for slot in doomed:
            self.shared.doomed[slot] = True
        self.shared.killed_port.value = port
        self.shared.killed_at.value = killed_at = time.monotonic()
        process.kill()
        process.wait()
        # Clients go elsewhere until there is a third node again.
        self.shared.ports[place] = self.shared.ports[place - 1]
        if wait_until(lambda: self.is_replaced(row["incarnation"]), REPLACED_SECONDS_MAX):
            self.killed = f"node {port} was killed and replaced within {time.monotonic() - killed_at:.1f} s"
        else:
            self.killed = f"node {port} was killed and never replaced"
            self.fault("a killed node is not replaced", f"{port}, after {REPLACED_SECONDS_MAX} s")
        self.shared.replaced_at.value = time.monotonic()
        self.start_another(place)

    def start_another(self, place):
        """Starts a node, which has to get in beside all the unauthenticated clients."""
        try:
            port = self.cluster.start_node()
            self.cluster.nodes[port].wait_for_port(port)
        except Failed as error:
            self.fault("a new node cannot join", str(error))
            return
        newcomer = self.cluster.processes[-1]
        self.pids[newcomer.pid] = newcomer
        if wait_until(lambda: any(row["pid"] == newcomer.pid for row in self.ask_nodes()), REPLACED_SECONDS_MAX):
            self.members[newcomer.pid] = next(row for row in self.ask_nodes() if row["pid"] == newcomer.pid)
            self.shared.ports[place] = port
        else:
            self.fault("a new node cannot join", newcomer.tail())

    def is_replaced(self, incarnation):
        self.take_reports()
        rows = self.ask_nodes()
        return rows and all(row["incarnation"] != incarnation for row in rows) and sum(row["slots"] for row in rows) == SLOTS

    def slots_of(self, row):
        """The slots that a node owns, as its cluster port says."""
        connection = authenticate(Connection(int(row["cluster"].rsplit(":")[-1])))
        reply = connection.call(b"CLUSTER", b"NODES").decode()
        connection.close()
        mine = next(line for line in reply.splitlines() if "myself" in line)
        for part in mine.split()[8:]:
            if not part.startswith("["):
                first, _, last = part.partition("-")
                yield from range(int(first), int(last or first) + 1)

    def read_longest_lock(self):
        """Keeps the longest lock of a slot that any node reports."""
        for port in self.shared.ports:
            try:
                connection = authenticate(Connection(port))
                found = re.search(rb"annulet_slot_lock_max_us:(\d+)", connection.call(b"INFO", b"everything"))
                connection.close()
            except OSError as error:
                self.fault("a node does not answer INFO", f"port {port}: {error!r}")
                continue
            if found:
                self.longest_lock_us = max(int(found[1]), self.longest_lock_us or 0)

    def end(self, loading, read_back, attacking):
        """Lets all requests end, reads all keys once more, and stops all nodes at once."""
        for process in attacking:
            process.join(STOPPED_SECONDS_MAX)
        try:
            self.cluster.admin("status", "--wait", "--timeout", SETTLED_SECONDS_MAX)
        except Failed as error:
            self.fault("the cluster does not settle", str(error))
        self.look()
        read_back.set()
        wait_until(lambda: self.take_reports() or self.load_summary, SETTLED_SECONDS_MAX)
        loading.join(1)
        self.read_longest_lock()
        began = time.monotonic()
        for process in self.pids.values():
            process.send_signal(signal.SIGTERM)
        if not wait_until(lambda: all(process.poll() is not None for process in self.pids.values()), STOPPED_SECONDS_MAX):
            late = [self.name(pid) for pid, process in self.pids.items() if process.poll() is None]
            self.fault("SIGTERM does not end a process", f"{', '.join(late)} after {time.monotonic() - began:.0f} s")

    def take_reports(self):
        """Reads what load and attackers report."""
        while not self.shared.reports.empty():
            kind, *what = self.shared.reports.get()
            if kind == "fault":
                self.fault(*what)
            elif kind == "attack":
                number, name = what
                self.running[number] = name
                self.attacks[name] += 1
            else:
                self.load_summary = what

    def fault(self, kind, text):
        """Counts a fault; the first of each kind is told at once, with the requests that were under way."""
        count, first = self.faults.get(kind, (0, None))
        if not count:
            meanwhile = ", ".join(sorted(set(self.running.values())))
            first = f"{text} (at {time.monotonic() - self.began:.1f} s, beside {meanwhile})"
            print(f"hostile: FAULT: {kind}: {first}", flush=True)
        self.faults[kind] = count + 1, first

    def name(self, pid):
        if pid == self.cluster.namenode.pid:
            return "NameNode"
        return f"node {port_of(self.members[pid])}" if pid in self.members else f"newcomer {pid}"

    def summary(self):
        """Prints what happened; the exit code."""
        writes, longest, vanished = self.load_summary or (0, 0, 0)
        if not self.load_summary:
            self.fault("the checked load did not end", f"within {SETTLED_SECONDS_MAX} s")
        print(f"hostile: {sum(self.attacks.values())} hostile turns: "
              + ", ".join(f"{name} {count}" for name, count in self.attacks.items()))
        print(f"hostile: {writes} checked writes, the longest wait was {longest * 1000:.0f} ms; "
              f"{self.killed}, with {vanished} checked keys")
        print("hostile: peak memory: " + ", ".join(f"{name} {peak} MiB" for name, peak in self.peaks.items()))
        lock = "not reported by this binary" if self.longest_lock_us is None else f"{self.longest_lock_us} us"
        print(f"hostile: longest lock of a slot: {lock}")
        for kind, (count, first) in self.faults.items():
            print(f"hostile: {count} x {kind}; first: {first}")
        kinds = "" if len(self.options.only) == len(attackers.KINDS) else f" --only {','.join(self.options.only)}"
        container = f" --container-mib {self.options.container_mib}" if self.options.container_mib else ""
        print(f"hostile: {'FAILED' if self.faults else 'no fault'}; again: scripts/checks/hostile --seed {self.options.seed} "
              f"--seconds {self.options.seconds:.0f}{kinds}{container}")
        return 1 if self.faults else 0


def port_of(row):
    """The port of a member's clients."""
    return int(row["client"].rsplit(":")[-1])
