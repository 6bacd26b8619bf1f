"""The scenarios of scripts/checks/rdb for `annulet export`."""
import random
import re
import signal
import socket
import threading
import time

from .. import resp
from ..servers import Cluster, start_together
from . import data
from .databases import in_database, keys_of
from .setup import PATIENCE_S, ended, expect, finish, library, until

MIB = 1024 * 1024


def wait_until_ready(process, after=""):
    """Waits until an export has printed `after`, and has become ready since it last began again."""
    def is_ready():
        output = process.output()
        return after in output and "ready to switch over" in output.rpartition("Beginning again")[2]

    process.wait_for("become ready", is_ready, PATIENCE_S)


def follow(setup, *words, **options):
    process = setup.start("export", *words, **options)
    wait_until_ready(process)
    return process


def left_out(output):
    """The keys that an export has named at its end."""
    return {(int(db), key.encode()) for key, db in re.findall(r"left out: '(.*)' of database (\d+)", output.rpartition("Following")[2])}


def live_export(setup):
    """An export under writes goes through a join, a broken link to the target, and the death of its own node."""
    cluster, source, target, draw = setup.cluster, setup.connect(), setup.redis("--sanitize-dump-payload", "yes"), random.Random(1)
    source.query("CONFIG", "SET", "replicas", 1)
    cluster.settle()
    data.fill(source, "valkey", setup.scale)
    # Some servers crash on another one's encoding of a string of this length.
    source.query("XADD", "stream:ambiguous", "1-1", "f", "x" * 16_378, "g", "y")
    victim = list(cluster.nodes)[1]
    with data.writing([setup.port], lambda: data.random_writes(draw, "valkey", False)) as sent:
        process = follow(setup, target.url, *(["--skip-unsupported"] if setup.server == "redis7" else []), port=victim)
        cluster.join()
        wait_until_ready(process)
        target.query("CLIENT", "KILL", "TYPE", "normal")
        wait_until_ready(process, f"connection to 127.0.0.1:{target.port}")
        attempts = process.output().count("Beginning again")
        setup.processes.stop(cluster.nodes.pop(victim))
        process.wait_for("notice the failure", lambda: process.output().count("Beginning again") > attempts)
        cluster.settle()
        wait_until_ready(process)
        goal = sum(sent) + setup.scale * 5
        process.wait_for("keep up", lambda: sum(sent) > goal, PATIENCE_S)
    output = finish(process)
    with_deadlines = {key for key, (kind, _, value) in data.content([setup.port]).items() if kind == b"hash" and max(value[1]) > 0}
    expect(left_out(output), with_deadlines if setup.server == "redis7" else set())
    for db, key in left_out(output):
        source.pipeline(in_database(db, ["DEL", key]))
    keys = data.assert_equal([setup.port], target.port)
    lag = max(map(float, re.findall(r"lag ([\d.]+) s", output)))
    return (f"{keys} keys equal and {len(left_out(output))} named after {sum(sent)} commands, "
            f"{output.count('Beginning again') + 1} attempts, lag at most {lag} s")


def followed_changes(setup):
    """Flushes, a late PERSIST, consumer groups, new databases and functions are followed. The target keeps its own libraries."""
    def results():
        return {it[1].decode(): target.query("FCALL", it[1], 0) for it in target.query("FUNCTION", "LIST")}

    source, target = setup.connect(), setup.redis()
    source.pipeline([["SET", "flushed", 1], *(["FUNCTION", "LOAD", library(name, 1)] for name in "ab")])
    target.query("FUNCTION", "LOAD", library("own", 0))
    process = follow(setup, target.url)
    expect((keys_of(target.port), results()), ("0:flushed", {"a": 1, "b": 1, "own": 0}))
    source.pipeline([["FLUSHALL"], ["XADD", "jobs", "1-1", "f", "v"], ["XGROUP", "CREATE", "jobs", "g", 0]])
    wait_until_ready(process, "invalidated all keys")
    source.query("SET", "kept", 1, "PX", 2000)
    until("the key is copied", lambda: target.query("EXISTS", "kept"))
    process.send_signal(signal.SIGSTOP)
    source.pipeline([["PERSIST", "kept"], ["XREADGROUP", "GROUP", "g", "c", "STREAMS", "jobs", ">"], ["FUNCTION", "DELETE", "a"],
                     ["FUNCTION", "LOAD", "REPLACE", library("b", 2)], *in_database(7, ["SET", "new", 1, "PXAT", data.FAR_MS])])
    until("the key expires in the target", lambda: not target.query("EXISTS", "kept"))
    process.send_signal(signal.SIGCONT)
    expect("exported 3 keys" in finish(process), True)
    data.assert_equal([setup.port], target.port)
    expect(results(), {"b": 2, "own": 0})
    process = follow(setup, target.url, "--flush")
    target.query("FUNCTION", "FLUSH")
    finish(process)
    expect(results(), {"b": 2})


def shift_clock(port):
    """Starts a proxy that makes a server answer TIME with the year 1970. Returns its URL."""
    def forward(reader, writer):
        while received := reader.recv(65536):
            writer.sendall(received.replace(resp.encode(["TIME"]), resp.encode(["EVAL", "return {'1', '0'}", 0])))

    def accept():
        while True:
            pair = listener.accept()[0], socket.create_connection(("127.0.0.1", port))
            for ends in (pair, pair[::-1]):
                threading.Thread(target=forward, args=ends, daemon=True).start()

    listener = socket.create_server(("127.0.0.1", 0))
    threading.Thread(target=accept, daemon=True).start()
    return f"redis://127.0.0.1:{listener.getsockname()[1]}"


def export_refusals(setup):
    """An export changes no target that it should not change, and names what it cannot copy."""
    source, target = setup.connect(), setup.redis("--databases", 4)
    source.pipeline([["SET", "a", 1], *in_database(5, ["SET", "b", 1]), ["FUNCTION", "LOAD", library("f", 1)]])
    target.pipeline([["SET", "old", 1], ["FUNCTION", "LOAD", library("f", 0)]])
    setup.run("export", target.url, fails_with=["database 0 has 1 key", "--flush"])
    setup.run("export", f"redis://127.0.0.1:{list(setup.cluster.nodes)[1]}", "--flush", fails_with=["the cluster that is exported"])
    setup.run("export", shift_clock(target.port), "--flush", fails_with=["clocks"])
    setup.run("export", setup.redis("--cluster-enabled", "yes").url, fails_with=["cluster mode"])
    setup.run("export", setup.redis("--replicaof", "127.0.0.1", 1).url, fails_with=["is a replica"])
    setup.run("export", target.url, "--db", "5:1", fails_with=["'f' already exists", "--skip-functions"])
    setup.run("export", target.url, "--db", "5:1", "--once", "--skip-functions", "--flush")
    expect((keys_of(setup.port), keys_of(target.port), target.query("FCALL", "f", 0)), ("0:a 5:b", "0:old 1:b", 0))
    setup.run("export", target.url, "--flush", fails_with=["has no database 5", "incomplete copy"])
    expect(target.query("FCALL", "f", 0), 1)
    source.pipeline([["SELECT", 5], ["PEXPIREAT", "b", 65 * 10**12]])
    target.query("CONFIG", "SET", "requirepass", "sesame")
    setup.run("export", target.url, fails_with=["NOAUTH", "ANNULET_TARGET_PASSWORD"])
    setup.run("export", target.url, "--db", "5:1", "--flush", env={"ANNULET_TARGET_PASSWORD": "sesame"},
              fails_with=["'b' of database 5: its expiry is suspended", "--skip-unsupported"])


def wrong_copies(setup):
    """An export repairs a copy that has become wrong, or fails."""
    source, target = setup.connect(), setup.redis()
    source.pipeline([["SET", number, "x" * 10_000] for number in range(500)])
    process = follow(setup, target.url)
    target.query("FLUSHALL")
    wait_until_ready(process, "the target was flushed")
    setup.processes.stop(target.process)
    process.wait_for("try to connect", lambda: "cannot use the target" in process.output())
    setup.processes.restart(target.process).wait_for_port(target.port)
    wait_until_ready(process)
    url, target = target.url, resp.Connection(target.port)
    data.assert_equal([setup.port], target.port)
    setup.cluster.admin("shard", "1", "--yes")
    until("it begins again", lambda: "cannot use the target" not in process.output().rpartition("Do not switch")[2])
    wait_until_ready(process)
    target.query("DEL", 1)
    finish(process, "should have 500 keys and has 499")

    # The expiry of a field is no write, but that must not hide the writes to other hashes.
    source.pipeline([["HSET", "expiring", "field", 1], ["HEXPIRE", "expiring", 1000, "FIELDS", 1, "field"]])
    with data.writing([setup.port], lambda: [["HINCRBY", "counter", "field", 1]]):
        finish(follow(setup, url, "--flush", "--skip-unsupported"), "still in use")
    source.query("DEL", "expiring")

    # A node that hangs at the end may have changes that it has not reported.
    process, other = follow(setup, url, "--flush"), list(setup.cluster.nodes.values())[1]
    other.send_signal(signal.SIGSTOP)
    finish(process, "incomplete copy")
    # Without replicas, the keys of a dead node are gone, and must leave the target too.
    setup.processes.stop(other)
    del setup.cluster.nodes[list(setup.cluster.nodes)[1]]
    setup.cluster.join()
    source.pipeline([["SET", number, "x" * 10_000] for number in range(500)])
    process = follow(setup, url, "--flush")
    setup.processes.stop(list(setup.cluster.nodes.values())[1])
    wait_until_ready(process, "Beginning again")
    expect(data.assert_equal([setup.port], target.port) < 500, True)

    target.query("CONFIG", "SET", "maxmemory-policy", "allkeys-lru", "maxmemory", "3mb")
    source.pipeline([["SET", number, "y" * 10_000] for number in range(500)])
    ended(process, "has evicted keys")


def replaced_target(setup):
    """An export leaves the keys of another server alone that has taken over the target's address, even with --flush."""
    source, target = setup.connect(), setup.redis()
    source.query("SET", "exported", 1)
    process = follow(setup, target.url, "--flush")
    process.send_signal(signal.SIGSTOP)
    setup.processes.stop(target.process)
    setup.processes.restart(target.process).wait_for_port(target.port)
    resp.Connection(target.port).query("SET", "foreign", 1)
    process.send_signal(signal.SIGCONT)
    ended(process, "database 0 has 1 key")
    expect(keys_of(target.port), "0:foreign")

    # A promoted replica has the keys of its former primary.
    process = follow(setup, target.url, "--flush")
    resp.Connection(target.port).pipeline([["MULTI"], ["REPLICAOF", "127.0.0.1", 1], ["REPLICAOF", "NO", "ONE"], ["EXEC"]])
    ended(process, "check that you may delete these keys")
    expect(keys_of(target.port), "0:exported")


def too_large_request(setup):
    """An export names the key for which the target closes the connection, and goes on when the limit is raised."""
    source, target = setup.connect(), setup.redis("--proto-max-bulk-len", "1mb")
    source.query("HSET", "large", "field", random.Random(1).randbytes(2 * MIB))
    process = setup.start("export", target.url)
    process.wait_for("name the key", lambda: "the key 'large' needs a request" in process.output())
    target.query("CONFIG", "SET", "proto-max-bulk-len", "10mb")
    wait_until_ready(process)
    finish(process)
    data.assert_equal([setup.port], target.port)


def export_to_annulet(setup):
    """Another cluster with other modes gets all keys. The evictions of each of its nodes are noticed."""
    other = Cluster(setup.processes, setup.binary, 2, namenode_flags=["--sharded-databases", "1,15", *start_together(2)])
    source, draw, url = setup.connect(), random.Random(2), f"redis://127.0.0.1:{other.port}"
    data.fill(source, "valkey", setup.scale)
    with data.writing([setup.port], lambda: data.random_writes(draw, "valkey", False)) as sent:
        process = follow(setup, url)
        other.join()
        wait_until_ready(process, "has gained or lost a node")
        goal = sum(sent) + setup.scale
        process.wait_for("keep up", lambda: sum(sent) > goal, PATIENCE_S)
    finish(process)
    keys = data.assert_equal([setup.port], other.port)
    process = follow(setup, url, "--db", "0:1", "--flush")
    resp.Connection(other.port).pipeline([["SELECT", 1], ["CONFIG", "SET", "maxmemory", "4mb", "maxmemory-policy", "allkeys-lru"]])
    source.pipeline([["SET", number, draw.randbytes(10_000)] for number in range(3000)])
    ended(process, "has evicted keys")
    return f"{keys} keys"


def large_export(setup):
    """Memory does not grow with the number of keys or of large values. Measures what a large key that changes often costs."""
    source, target, noise = setup.connect(), setup.redis(), random.Random(1).randbytes
    for start in range(0, 1_000_000, 1000):
        source.query("MSET", *(word for number in range(start, start + 1000) for word in (number, "x" * 100)))
    for number in range(100):
        source.query("SET", f"{{large}}{number}", noise(2 * MIB))
    began, process = time.monotonic(), setup.start("export", target.url, "--once")
    expect("exported 1000100 keys" in ended(process), True)
    figures = f"a million keys and 100 of 2 MiB in {time.monotonic() - began:.0f} s with {process.peak_bytes // MIB} MiB"
    expect(process.peak_bytes < 64 * MIB, True)
    setup.clear()
    for _ in range(1000):
        source.query("RPUSH", "queue", *["x" * 100] * 1000)
    with data.writing([setup.port], lambda: [["LMOVE", "queue", "queue", "LEFT", "RIGHT"]]):
        process = setup.start("export", target.url, "--flush")
        process.wait_for("copy the list often", lambda: re.search(r"; [1-9]\d keys copied", process.output()), PATIENCE_S)
    lag = max(map(float, re.findall(r"lag ([\d.]+) s", finish(process))))
    return f"{figures}; a busy list of 100 MB: lag at most {lag} s with {process.peak_bytes // MIB} MiB"
