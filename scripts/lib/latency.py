"""Compares the latency that a node reports with what its clients measure, while a node, a replica or a disk is slow.

    cd scripts && python3 -m lib.latency [CASE...]

The reported p99 must be within a factor of 1.5 of the clients' p99, and most slow requests must name the right cause.
"""
import argparse
import collections
import concurrent.futures
import contextlib
import signal
import threading
import time

from . import programs, require, run_script
from .processes import Processes
from .resp import Connection, slot_of
from .servers import CLUSTER_OFFSET, Cluster, free_node_ports, slot_owners, start_together

SECONDS = 8
PAUSE_S = 0.3
CLIENTS_PER_NODE = 4
THINK_S = 0.01
FACTOR_MAX = 1.5


def start(processes, annulet, replicas=0, slow_disk=False):
    """Returns a cluster of three nodes, of which the last one may have a slow disk."""
    cluster = Cluster(processes, annulet, 0, namenode_flags=[*start_together(3), "--replicas", replicas, "--cluster-node-timeout", 3000])
    ports = free_node_ports(3)
    for port in ports:
        flags, wrapper = ["--data-dir", "data", "--fsync", "always"] if slow_disk else [], []
        if slow_disk and port == ports[-1]:
            wrapper = [programs.installed("strace", "strace"), "-f", "--seccomp-bpf", "-o", "/dev/null", "-e", "trace=fdatasync",
                       "-e", "inject=fdatasync:delay_exit=100000"]
        cluster.start_node(port, flags=flags, wrapper=wrapper)
    cluster.settle()
    return cluster


@contextlib.contextmanager
def pausing(process):
    """Pauses a process again and again, for half of the time."""
    is_over = threading.Event()

    def pause():
        while not is_over.wait(PAUSE_S):
            process.send_signal(signal.SIGSTOP)
            time.sleep(PAUSE_S)
            process.send_signal(signal.SIGCONT)

    with concurrent.futures.ThreadPoolExecutor() as pool:
        pool.submit(pause)
        try:
            yield
        finally:
            is_over.set()


def write(ports, keys):
    """Writes the keys through each port for a while. Returns the latencies of each port's clients in seconds."""
    def client(port, first):
        connection, latencies, end = Connection(port), [], time.monotonic() + SECONDS
        while (began := time.monotonic()) < end:
            require(connection.call("SET", keys[(first + len(latencies)) % len(keys)], "v") == b"+OK\r\n", "a SET has failed")
            latencies.append(time.monotonic() - began)
            time.sleep(THINK_S)
        return latencies

    for port in ports:
        Connection(port).call("CONFIG", "RESETSTAT")
    with concurrent.futures.ThreadPoolExecutor(len(ports) * CLIENTS_PER_NODE) as pool:
        clients = {port: [pool.submit(client, port, 100 * number) for number in range(CLIENTS_PER_NODE)] for port in ports}
    return {port: sorted(latency for future in futures for latency in future.result()) for port, futures in clients.items()}


def check(port, latencies, expected_causes):
    """Compares the INFO of a node with the latencies of its clients, unless those are `None`, and with the expected causes."""
    lines = Connection(port).query("INFO", "latencystats").decode().split()
    rows = {name: dict(field.split("=") for field in fields.split(","))
            for name, _, fields in (line.partition(":") for line in lines) if fields}
    waited = collections.Counter({f"{row['cause']} {row['node']}": int(row["usec"]) for row in rows.values() if "cause" in row})
    share = sum(waited[cause] for cause in expected_causes) / max(1, waited.total())
    print(f"  node {port}: {share:.0%} of the slow time names {' or '.join(expected_causes)}")
    require(share >= 0.9 or (latencies is None and not waited), f"node {port} names other causes: {dict(waited)}")
    if latencies is not None:
        measured, reported = latencies[len(latencies) * 99 // 100], float(rows["latency_percentiles_usec_set"]["p99"]) / 1e6
        print(f"  node {port}: p99 is {1000 * reported:.1f} ms, and its clients measured {1000 * measured:.1f} ms")
        require(1 / FACTOR_MAX <= reported / measured <= FACTOR_MAX, "these differ too much")


def keys_of(cluster, ports):
    owners = slot_owners(cluster.port + CLUSTER_OFFSET)
    return [key for key in (b"key:%d" % number for number in range(3000)) if owners[slot_of(key)] - CLUSTER_OFFSET in ports]


def paused_node(processes, annulet):
    cluster = start(processes, annulet)
    *others, slow = cluster.nodes
    with pausing(cluster.nodes[slow]):
        latencies = write(cluster.nodes, keys_of(cluster, cluster.nodes))
    for port in cluster.nodes:
        # A paused node cannot time the requests that it has not read, but it must not blame the others.
        check(port, latencies[port] if port in others else None, [f"node 127.0.0.1:{slow}"])


def paused_replica(processes, annulet):
    cluster = start(processes, annulet, replicas=1)
    *others, slow = cluster.nodes
    with pausing(cluster.nodes[slow]):
        latencies = write(others, keys_of(cluster, others))
    for port in others:
        check(port, latencies[port], [f"replica 127.0.0.1:{slow}"])


def slow_disk(processes, annulet):
    cluster = start(processes, annulet, slow_disk=True)
    *_, slow = cluster.nodes
    latencies = write(cluster.nodes, keys_of(cluster, [slow]))
    for port in cluster.nodes:
        check(port, latencies[port], [f"disk 127.0.0.1:{slow}"])


CASES = {case.__name__: case for case in (paused_node, paused_replica, slow_disk)}


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    programs.add_annulet_option(parser)
    parser.add_argument("cases", nargs="*", metavar="CASE", help=", ".join(CASES))
    options = parser.parse_args()
    for name in options.cases or CASES:
        print(name)
        with Processes() as processes:
            CASES[name](processes, programs.annulet(options.annulet))


if __name__ == "__main__":
    run_script(main)
