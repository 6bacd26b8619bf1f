"""Directed tests of one fault each.

The usual load runs during every scenario. Its history and the healing of the cluster are checked afterwards, as in a randomized run.
"""
import collections
import contextlib
import http.client
import signal
import time

from .. import Failed, require, wait_until
from . import now
from .cluster import METRICS_PORT, Cluster, ThreeMachineCluster
from .experiment import IDLE_KEYS, POLL_INTERVAL_S
from .network import both_ways, lose
from .probe import Probe

# The replicas of a node that cannot serve take over within this time (docs/reference/guarantees.md).
TAKEOVER_S = 10
# A fault lasts this long, so that a longer pause can be seen. That outlasts every lease and every timeout of the cluster.
FAULT_S = TAKEOVER_S + 2
# The time for things that have no promised limit, such as a subcommand.
PATIENCE_S = 30
# node-b is alone in its zone, so it has every replica of the other nodes.
ONE_REPLICA_NODE = {"nodes": 4, "zones": ("one", "two", "one", "one")}

# `settings` overrides fields of `Settings`.
Scenario = collections.namedtuple("Scenario", "inject_faults settings cluster_type")
SCENARIOS = {}


def scenario(cluster_type=Cluster, **settings):
    """Registers a function as the scenario of its name. Its cluster has three DataNodes and one replica, unless `settings` differ."""
    def register(function):
        SCENARIOS[function.__name__.replace("_", "-")] = Scenario(function, {"nodes": 3, "replicas": 1, **settings}, cluster_type)
        return function

    return register


@contextlib.contextmanager
def fault(experiment, description, begin):
    """Calls `begin()`, and at the end of `with` the function that it has returned."""
    end = begin()
    experiment.say(f"begin: {description}")
    try:
        yield
    finally:
        end()
        experiment.say(f"  end: {description}")


def partition(experiment, links, description):
    """Drops the packets of some links until the end of `with`."""
    return fault(experiment, description, lambda: experiment.cluster.network.cut(links))


def frozen_disk(experiment, node):
    """Lets the disk of a DataNode hang until the end of `with`."""
    def freeze():
        node.disk.freeze()
        return node.disk.thaw

    return fault(experiment, f"freeze the disk of {node}", freeze)


def watch(experiment, probes, seconds=FAULT_S, allows_errors=False, every_second=lambda: None):
    """Runs probes for some time, and expects that their writes never pause for longer than a takeover."""
    end = now() + seconds
    with contextlib.ExitStack() as running:
        for probe in probes:
            running.enter_context(probe)
        while now() < end:
            time.sleep(1)
            every_second()
    for probe in probes:
        pause_s = probe.longest_pause_s()
        errors = probe.errors()
        experiment.say(f"{probe}: longest pause {pause_s:.1f} s, {len(errors)} errors")
        experiment.expect(pause_s <= TAKEOVER_S, f"{probe} have paused for more than {TAKEOVER_S} s")
        experiment.expect(allows_errors or not errors, f"{probe} have failed: {errors[:1]}")


def expect_status(experiment, description, condition, timeout_s=PATIENCE_S):
    """Expects that `condition(status)` becomes true for the output of `annulet status --json`."""
    def holds():
        status = experiment.cluster.status()
        return status is not None and condition(status)

    if not wait_until(holds, timeout_s, POLL_INTERVAL_S):
        experiment.expect(False, f"annulet status does not show {description}:\n{experiment.cluster.status_text()}")


def mentions(status, *words):
    """Returns whether one reason or warning of a status has all of some words."""
    return any(all(word in sentence for word in words) for sentence in status["reasons"] + status.get("warnings", []))


def readiness(cluster, node):
    """Returns the HTTP status of /readyz of a DataNode, or None if it does not answer."""
    with contextlib.suppress(OSError), contextlib.closing(cluster.connect(node, port=METRICS_PORT, timeout_s=3)) as connection:
        connection.socket.sendall(b"GET /readyz HTTP/1.1\r\nHost: annulet\r\n\r\n")
        response = http.client.HTTPResponse(connection.socket)
        response.begin()
        return response.status
    return None


@scenario()
def late_write(experiment):
    """A forwarded write reaches its old owner after it was retried elsewhere, and after that owner has got the slot back."""
    cluster = experiment.cluster
    owner, forwarder, other_forwarder = cluster.nodes
    names = [key.name for key in cluster.keys_of(owner, 60, "late")]
    counters = names[:20]
    registers = names[20:40]
    queues = names[40:]
    writer = cluster.connect(forwarder, timeout_s=PATIENCE_S)
    consumers = [cluster.connect(other_forwarder, timeout_s=PATIENCE_S) for _ in queues]
    writer.pipeline([["RPUSH", queue, "first", "second"] for queue in queues])

    with partition(experiment, cluster.network.around(owner.host), f"isolate {owner}"):
        for consumer, queue in zip(consumers, queues, strict=True):
            consumer.send([["BLPOP", queue, 0]])
        writer.pipeline([["INCR", counter] for counter in counters] + [["SET", register, "old"] for register in registers])
        writer.pipeline([["SET", register, "new"] for register in registers])
        require(all(b"first" in consumer.reply() for consumer in consumers), "a BLPOP has not returned the first element")
        # The forwarders close their links. Their kernels keep the first attempts, which stay blocked beyond the partition.
        senders = (forwarder.host, other_forwarder.host)
        wait_until(lambda: all(host.closed_ports_with_data() for host in senders), 5)
        blocked = [(host, port) for host in senders for port in host.closed_ports_with_data()]
        repairs = [cluster.network.cut([(host, owner.host)], f"tcp sport {port} drop") for host, port in blocked]
    experiment.wait_until_whole()
    for repair in repairs:
        repair()
    experiment.say(f"{owner} has slots again; {len(blocked)} closed connections may now deliver their data")
    is_delivered = wait_until(lambda: not any(port in host.closed_ports_with_data() for host, port in blocked), 120, POLL_INTERVAL_S)
    require(is_delivered, "the kernel has not retransmitted the data of the closed connections")
    # The owner gets some time to run what has arrived.
    time.sleep(1)

    expectations = (("counters", counters, "GET", b"1"), ("registers", registers, "GET", b"new"), ("queues", queues, "LLEN", 1))
    for name, keys, command, expected in expectations:
        wrong = [value for value in writer.pipeline([[command, key] for key in keys]) if value != expected]
        experiment.expect(not wrong, f"{command} of {len(wrong)} of {len(keys)} {name} returns {wrong[:1]} instead of {expected}")


def hang_disk_and_remove_node(experiment, subcommand):
    """Checks the takeover from a node whose disk hangs and what is reported, and then removes the node with a subcommand."""
    cluster = experiment.cluster
    sick, healthy, _ = cluster.nodes
    require(readiness(cluster, sick) == 200, f"/readyz of {sick} is not 200 before the fault")
    probe = Probe(cluster, healthy, [sick])
    with frozen_disk(experiment, sick):
        watch(experiment, [probe], allows_errors=True)
        expect_status(experiment, f"{sick} and its disk", lambda status: mentions(status, sick.name, "disk"), timeout_s=2)
        experiment.expect(readiness(cluster, sick) != 200, f"/readyz of {sick} is 200 although its disk hangs")
        try:
            experiment.say(cluster.admin(subcommand, sick.name, timeout_s=PATIENCE_S).strip())
        except Failed as error:
            raise Failed(f"annulet {subcommand} does not work on a node whose disk hangs: {error}") from None
        experiment.expect(not cluster.slot_counts().get(sick.name), f"{sick} owns slots after annulet {subcommand}")
        # The operator gives the machine up. The process can only end after the thaw.
        sick.signal(signal.SIGKILL)
    sick.kill()


@scenario(storage="disk")
def hung_disk_drain(experiment):
    """The disk of a node hangs. Writes resume within 10 s, status and /readyz tell, and `annulet drain` works."""
    hang_disk_and_remove_node(experiment, "drain")


@scenario(storage="disk")
def hung_disk_forget(experiment):
    """The disk of a node hangs. Writes resume within 10 s, status and /readyz tell, and `annulet forget` works."""
    hang_disk_and_remove_node(experiment, "forget")


def expect_commands_on_all_nodes(experiment, node):
    """Expects that commands which involve every member succeed through a DataNode."""
    commands = (["ACL", "SETUSER", "reader"], ["SCRIPT", "LOAD", "return 1"], ["PUBLISH", "news", "text"], ["DBSIZE"], ["LASTSAVE"])
    with contextlib.closing(experiment.cluster.connect(node)) as connection:
        for command in commands:
            try:
                connection.query(*command)
            except Failed as error:
                experiment.expect(False, f"{command[0]} through {node} has failed: {error}")


@scenario(threads=2)
def stuck_worker(experiment):
    """One of the worker threads of a node is stuck. The other nodes serve all keys within 10 s, and do not wait for that node."""
    cluster = experiment.cluster
    sick, healthy, _ = cluster.nodes
    probe = Probe(cluster, healthy, cluster.nodes)
    with fault(experiment, f"stop a worker of {sick}", sick.stop_worker):
        watch(experiment, [probe], allows_errors=True)
        expect_status(experiment, f"{sick} and its worker", lambda status: mentions(status, sick.name, "worker"), timeout_s=2)
        experiment.expect(readiness(cluster, sick) != 200, f"/readyz of {sick} is 200 although a worker is stuck")
        expect_commands_on_all_nodes(experiment, healthy)


@scenario()
def owner_cut_from_peers(experiment):
    """A node reaches only the NameNode. The other nodes serve all keys within 10 s."""
    cluster = experiment.cluster
    owner, *peers = cluster.nodes
    probes = [Probe(cluster, peer, [keys_owner]) for peer in peers for keys_owner in (owner, peer)]
    with partition(experiment, both_ways([owner.host], [peer.host for peer in peers]), f"cut {owner} from all DataNodes"):
        watch(experiment, probes, allows_errors=True)
        expect_status(experiment, owner.name, lambda status: mentions(status, owner.name), timeout_s=2)
        expect_commands_on_all_nodes(experiment, peers[0])
        with contextlib.closing(cluster.connect(owner)) as connection:
            reply = connection.call("PUBLISH", "news", "text")
        experiment.expect("CLUSTERDOWN" in str(reply), f"{owner} answers PUBLISH with {reply}, although it reaches no subscriber")


def degrade_network(experiment, statement, description):
    """Applies an nftables statement to the packets between one node and all other hosts of the cluster. Its replicas have to take over."""
    cluster = experiment.cluster
    sick, healthy, _ = cluster.nodes
    with fault(experiment, f"{description} of {sick}", lambda: cluster.network.cut(cluster.network.around(sick.host), statement)):
        with contextlib.suppress(Failed, OSError), contextlib.closing(cluster.connect(healthy, timeout_s=1)) as connection:
            for number in range(20):
                connection.call("SET", f"large:{number}", "x" * 4000)
        watch(experiment, [Probe(cluster, healthy, cluster.nodes)], allows_errors=True)
        experiment.expect(not cluster.slot_counts().get(sick.name), f"{sick} still owns slots")
        experiment.expect(readiness(cluster, healthy) == 200, f"/readyz of {healthy} is not 200")


@scenario()
def large_packets_dropped(experiment):
    """The network of a node drops only large packets, as with a wrong MTU. The other nodes serve all keys within 10 s."""
    degrade_network(experiment, "meta length > 1200 drop", "drop the large packets")


@scenario()
def heavy_packet_loss(experiment):
    """The network of a node drops a third of its packets. The other nodes serve all keys within 10 s."""
    degrade_network(experiment, lose(33), "drop a third of the packets")


def cut_link_and_expect_no_demotion(experiment, expected_status, is_expected):
    """Cuts the link between the first two nodes. Every node has to keep its slots, and to serve the keys of the nodes it reaches."""
    cluster = experiment.cluster
    one, other, *rest = cluster.nodes
    probes = [Probe(cluster, one, [one, *rest]), Probe(cluster, other, [other, *rest]), Probe(cluster, rest[0], cluster.nodes)]
    before = cluster.slot_counts()

    def require_same_slots():
        counts = cluster.slot_counts()
        require(counts == before, f"the numbers of slots have changed from {before} to {counts}")

    with partition(experiment, both_ways([one.host], [other.host]), f"cut between {one} and {other}"):
        watch(experiment, probes, seconds=2 * TAKEOVER_S, every_second=require_same_slots)
        expect_status(experiment, expected_status, is_expected)


@scenario()
def cut_between_two(experiment):
    """Two of three nodes cannot reach each other. No node loses its slots."""
    cut_link_and_expect_no_demotion(experiment, "both nodes", lambda status: mentions(status, "node-a", "node-b"))


@scenario(**ONE_REPLICA_NODE)
def cut_from_replica(experiment):
    """An owner cannot reach the node with all its replicas. No node loses its slots, and other nodes get the replicas."""
    def has_fallback_replicas(status):
        return mentions(status, "cannot reach") and not status["replication"]["under_replicated_slots"]

    cut_link_and_expect_no_demotion(experiment, "replicas on other nodes", has_fallback_replicas)


@scenario()
def stuttering_node(experiment):
    """A node is stopped for half of every second. After 30 s the clients of other nodes no longer wait for it."""
    cluster = experiment.cluster
    sick, healthy, _ = cluster.nodes
    probe = Probe(cluster, healthy, cluster.nodes)
    with fault(experiment, f"stop and continue {sick} every 0.5 s", lambda: sick.stutter(0.5)):
        time.sleep(30)
        watch(experiment, [probe], seconds=15)
    # It is about a half while the node has slots or replicas.
    share = probe.share_of_time_in_requests_over(0.25)
    experiment.say(f"{probe}: {share:.0%} of the time in requests over 250 ms")
    experiment.expect(share < 0.1, f"{probe} still wait for {sick}")


@scenario(storage="directory", etcd=False)
def rebuilt_namenode_machine(experiment):
    """The machine of the NameNode and a DataNode is set up again. Both join the surviving nodes without an operator."""
    cluster = experiment.cluster
    rebuilt = cluster.nodes[0]
    machine = (cluster.namenodes[0], rebuilt)
    cluster_id = cluster.status()["cluster_id"]
    for service in machine:
        service.kill()
        service.erase_data()
    experiment.say(f"the NameNode and {rebuilt} are killed, and their directories are erased")
    # By now the survivors try to reach the NameNode at their longest interval.
    time.sleep(FAULT_S)
    for service in machine:
        service.start()
    experiment.say("both start again")

    def has_rejoined():
        with contextlib.suppress(OSError):
            wrong, _ = experiment.read_idle_keys(rebuilt)
            require(not wrong, f"{wrong} of {IDLE_KEYS} keys read as absent through {rebuilt}")
        return cluster.is_whole()

    require(wait_until(has_rejoined, 2 * PATIENCE_S, POLL_INTERVAL_S), f"{rebuilt} has not joined the surviving nodes")
    experiment.expect(cluster.status()["cluster_id"] == cluster_id, "the id of the cluster has changed")


@scenario(**ONE_REPLICA_NODE)
def isolated_owner(experiment):
    """An owner is cut off. The other nodes serve all keys without an error."""
    cluster = experiment.cluster
    owner, _, survivor, _ = cluster.nodes
    probe = Probe(cluster, survivor, cluster.nodes)
    with partition(experiment, cluster.network.around(owner.host), f"isolate {owner}"):
        watch(experiment, [probe])
        expect_status(experiment, "a failover", lambda status: status["members"] < len(cluster.nodes))


@scenario(**ONE_REPLICA_NODE)
def isolated_owner_and_replica(experiment):
    """An owner is cut off together with its replicas. Their slots wait, and the other nodes serve their own keys without an error."""
    cluster = experiment.cluster
    owner, replica, *others = cluster.nodes
    probes = [Probe(cluster, others[0], others)]
    with partition(experiment, cluster.network.around(owner.host, replica.host), f"split off {owner}, {replica}"):
        watch(experiment, probes)
        expect_status(experiment, "slots that wait", lambda status: status["replication"]["unavailable_slots"])


@scenario(etcd=False)
def isolated_namenode(experiment):
    """The NameNode is cut off. Every node serves all keys without an error."""
    cluster = experiment.cluster
    probes = [Probe(cluster, node, cluster.nodes) for node in cluster.nodes]
    with partition(experiment, cluster.network.around(cluster.namenodes[0].host), "isolate the NameNode"):
        watch(experiment, probes)
        expect_status(experiment, "silent nodes", lambda status: not status["settled"])


@scenario(ThreeMachineCluster, etcd=True, tls=False)
def isolated_etcd_machine(experiment):
    """Of three machines with etcd, the one whose NameNode leads is cut off but keeps running. The others serve all keys again."""
    cluster = experiment.cluster
    leader_ip = cluster.status()["namenodes"][0].partition(":")[0]
    lost = next(machine for machine in cluster.nodes if machine.host.ip == leader_ip)
    survivor = next(machine for machine in cluster.nodes if machine is not lost)
    probe = Probe(cluster, survivor, cluster.nodes)
    with partition(experiment, cluster.network.around(lost.host), f"isolate {lost}"):
        expect_status(experiment, "a failover", lambda status: status["members"] < len(cluster.nodes), 2 * PATIENCE_S)
        watch(experiment, [probe], allows_errors=True)
