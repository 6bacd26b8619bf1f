"""Random faults of a `ChaosCluster`. One process fails at a time, which is what one replica tolerates, also while slots migrate."""
import collections
import itertools
import json
import random
import signal
import socket
import time
import urllib.request

from .. import Failed, wait_until
from ..processes import START_TIMEOUT_S
from ..servers import DRAIN_OFFSET
from .chaos_cluster import NAMENODES
from .deployments import NODES

FAILURES = [(action, role) for action in ("kill", "pause") for role in ("DataNode", "NameNode", "etcd")]
# Around the timeouts of the failure detector and of the leases.
OUTAGES_S = (0.1, 1, 2, 4, 8)


class Faults:
    """Injects faults, and counts them by kind in `counts`.

    The oldest process of each role is never killed, since a restart would hide a leak. The oldest DataNode is not paused either.
    """

    def __init__(self, processes, cluster, seed):
        self._processes, self._cluster, self._random = processes, cluster, random.Random(seed)
        self._roles = {"DataNode": cluster.nodes, "NameNode": cluster.namenodes, "etcd": cluster.etcd}
        self.counts = collections.Counter()

    def inject(self, seconds):
        """Injects faults for that long, and every kind at least once. Yields a description of each when the cluster has recovered."""
        deadline = time.monotonic() + seconds
        yield from self._round()
        faults = itertools.chain.from_iterable(self._round() for _ in itertools.count())
        while time.monotonic() < deadline:
            yield next(faults)

    def _round(self):
        steps = [(self._fail, *failure) for failure in FAILURES] + [(self._resize,)]
        steps += [(self._resize, failure) for failure in self._random.sample(FAILURES, 3)]
        self._random.shuffle(steps)
        for step, *arguments in steps:
            description = step(*arguments)
            self._wait_for_recovery()
            yield description

    def drain_by_telnet(self):
        """Types `k` at the drain port of a node, and waits for its exit; returns its client port."""
        port = self._victim("drain", "DataNode")
        with socket.create_connection(("127.0.0.1", port + DRAIN_OFFSET)) as terminal:
            terminal.sendall(f"k\r\n{self._cluster.admin_login()}\r\n".encode())
            self._cluster.remove(port)
        self._wait_for_recovery()
        return port

    def _resize(self, failure=None):
        """Adds a node or drains one, in turn; `failure` strikes another process once that has begun."""
        cluster = self._cluster
        if len(cluster.nodes) <= NODES:
            kind, port = "join", cluster.start_node()
            cluster.nodes[port].wait_for("register", lambda: "registered with" in cluster.nodes[port].output())
        else:
            kind, port = "drain", self._victim("drain", "DataNode")
            command = cluster.start_drain(port)
        description = f"{kind} {port}"
        if failure:
            time.sleep(self._random.random())
            self.counts["failure during a migration"] += cluster.status()["moves"]["under_way"] > 0
            description += f", and {self._fail(*failure, spared=port)}"
        if kind == "drain":
            command.wait_for("exit with 0", lambda: command.poll() == 0)
            self._processes.stop(command)
            cluster.remove(port)
        self.counts[kind] += 1
        return description

    def _fail(self, action, role, spared=None):
        """Kills a process and restarts it, or pauses it and lets it continue."""
        group, name, kind = self._roles[role], self._victim(action, role, spared), f"{action} {role}"
        outage_s = self._random.choice(OUTAGES_S)
        # Even the shortest run has a failover of each kind.
        outage_s = outage_s if self.counts[kind] else max(OUTAGES_S)
        owners = self._cluster.owners()
        if action == "kill":
            self._processes.stop(group[name])
        else:
            group[name].send_signal(signal.SIGSTOP)
        time.sleep(outage_s)
        if role == "DataNode":
            now = self._cluster.owners()
            self.counts["failover of a queue"] += sum(owner == name and now[queue] not in (name, None) for queue, owner in owners.items())
        if action == "kill":
            group[name] = self._processes.restart(group[name])
        else:
            group[name].send_signal(signal.SIGCONT)
        self.counts[kind] += 1
        return f"{kind} {name} for {outage_s} s"

    def _victim(self, action, role, spared=None):
        """The key of a process of that role: the leader or the owner of a queue, if possible."""
        names = [name for name in self._roles[role] if name != spared]
        if action == "kill" or role == "DataNode":
            del names[0]
        if role == "DataNode":
            preferred = self._cluster.owners().values()
        elif role == "NameNode":
            preferred = self._cluster.status()["namenodes"][:1]
        else:
            preferred = [name for name in names if "\netcd_server_is_leader 1" in _http_get(name, "metrics")]
        names = [name for name in names if name in preferred] or names
        # `choice` would draw a varying number of bits, and change the later faults of this seed.
        return names[int(self._random.random() * len(names))]

    def _wait_for_recovery(self):
        cluster = self._cluster
        for address, member in cluster.etcd.items():
            member.wait_for("become healthy", lambda: json.loads(_http_get(address, "health") or "{}").get("health") == "true")
        if not wait_until(lambda: len(set(cluster.status()["namenodes"])) == NAMENODES, START_TIMEOUT_S):
            raise Failed(f"a NameNode is missing:\n{cluster.admin('status')}")
        cluster.settle()


def _http_get(address, path):
    """The body of a response; empty after any error."""
    try:
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"http://{address}/{path}", timeout=10) as response:
            return response.read().decode()
    except OSError:
        return ""
