"""How long a small GET waits while the server does other work."""
import contextlib
import functools
import os
import pathlib
import time

from ... import Failed, require
from ...resp import Connection
from ..load import GET, KEY, KEYS, SET, VALUE, Workload, requests_per_port, saturate, start_redis_benchmark
from ..report import Column

NAME = "tail"
TITLE = "Latency of a small GET during other work"
TEXT = """One client, the probe, sends a GET every millisecond while the server does the work that the test names.
Latency is measured from the time at which a GET was due, so a stall of 100 ms counts as 100 slow requests.
Each run starts a new server on one core. The row `annulet` uses a sharded database, and `annulet-unsharded` uses an unsharded database.

- `growth` adds 2,500,000 keys to an empty server. `eviction` adds 1,500,000 keys to a server that has reached a `maxmemory` of 100 MiB.
- In `mass expiry`, 1,000,000 keys expire at the same moment. The probe runs for the next five seconds.
- `KEYS` searches 1,000,000 keys, and `HGETALL` reads a hash with 200,000 fields. One client repeats the command without a pause.
- The tests with values of 1 MiB have four clients. In `deep pipelines`, each of 20 clients sends 1,000 SETs at a time.

`sent late` shows how late the probe woke up to send a GET, at the 99th percentile. The test `idle` shows the noise of the machine.
A latency tells you something about the server only if it is well above both figures."""
COLUMNS = (Column("p50_ms", "p50, ms", "{:,.2f}"), Column("p99_ms", "p99, ms", "{:,.2f}"), Column("max_ms", "max, ms", "{:,.1f}"),
           Column("sent_late_ms", "sent late, ms", "{:,.2f}"), Column("seconds", "duration, s", "{:.1f}"))
SERIES = ("annulet", "annulet-unsharded", "valkey")
RATIO = ("p99_ms", "valkey")

INTERVAL_S = 0.001
# redis-benchmark rarely chooses the same key twice among this many keys.
DISTINCT_KEYS = 10**9
LARGE_KEYS, LARGE_BYTES = 100, 2**20


def idle(bench, _server):
    return lasting(bench.scaled(3))


def growth(bench, server):
    return start_load(bench, server, SET, 16, 2_500_000)


def eviction(bench, server):
    Connection(server.port).query("CONFIG", "SET", "maxmemory", bench.scaled(100 << 20), "maxmemory-policy", "allkeys-lru")
    command = (*SET, "EX", "3600")
    saturate(bench, server, Workload("filling", command, 64, 1_500_000))
    require(bench.quick or int(Connection(server.port).info("stats")["evicted_keys"]), f"{server.series} is not full")
    return start_load(bench, server, command, 16, 1_500_000)


def mass_expiry(bench, server):
    deadline = time.time() + bench.scaled(10)
    saturate(bench, server, Workload("filling", (*SET, "PXAT", f"{deadline * 1000:.0f}"), 64, KEYS))
    require(bench.quick or time.time() < deadline, f"the keys of {server.series} expired before all of them were written")
    time.sleep(max(0, deadline - time.time()))
    return lasting(bench.scaled(5))


def keys_command(bench, server):
    return start_load(bench, server.fill(bench.scaled(KEYS)), ("KEYS", "absent:*"), 1, 10, connections=1)


def large_hash(bench, server):
    saturate(bench, server, Workload("filling", ("HSET", "hash", KEY, VALUE), 64, 200_000))
    return start_load(bench, server, ("HGETALL", "hash"), 1, 20, connections=1)


def large_values(command, bench, server):
    return start_load(bench, server.fill(bench.scaled(LARGE_KEYS), LARGE_BYTES), command, 1, 3_000)


def deep_pipelines(bench, server):
    return start_load(bench, server.fill(bench.scaled(200_000)), SET, 1000, 3_000_000, connections=20)


# A scenario prepares a new server and starts the work. It returns a function that tells whether the work has ended.
SCENARIOS = {"idle": idle, "growth": growth, "eviction": eviction, "mass expiry": mass_expiry, "KEYS": keys_command, "HGETALL": large_hash,
             "GET of 1 MiB": functools.partial(large_values, GET),
             "SET of 1 MiB": functools.partial(large_values, ("SET", KEY, "v" * LARGE_BYTES)), "deep pipelines": deep_pipelines}


def run(bench):
    # This process is the probe.
    os.sched_setaffinity(0, bench.cores.load)
    try:
        for test, scenario in SCENARIOS.items():
            bench.repeat(test, {series: functools.partial(measure, bench, series, scenario) for series in bench.series})
    finally:
        os.sched_setaffinity(0, bench.cores.all)


def lasting(seconds):
    end = time.monotonic() + seconds
    return lambda: time.monotonic() > end


def start_load(bench, server, command, pipeline, requests, connections=4):
    """Starts redis-benchmark. Returns a function that tells whether it has ended, and raises `Failed` if it has failed."""
    def has_ended():
        if load.poll():
            raise Failed(f"{workload.name} failed on {server.series}: {load.tail()}")
        return load.returncode == 0

    workload = Workload(command[0], command, pipeline, requests, connections)
    load = start_redis_benchmark(bench, server, server.port, workload, requests_per_port(bench, server, workload))
    # The probe may share a core with the load, and must not wait for it. Some kernels schedule each session as a group.
    os.setpriority(os.PRIO_PROCESS, load.pid, 19)
    with contextlib.suppress(OSError):
        pathlib.Path(f"/proc/{load.pid}/autogroup").write_text("19")
    return has_ended


def measure(bench, series, scenario):
    server = bench.servers.single(series, bench.cores.server, arguments=["--sharded-databases", "none"] * series.name.endswith("unsharded"))
    server.keys_per_port = DISTINCT_KEYS
    figures = probe(Connection(server.port), scenario(bench, server))
    bench.processes.stop_all()
    return figures


def probe(client, has_ended):
    """Sends GETs until `has_ended()` is true, and returns their figures. A late reply counts for every GET that was due before it."""
    latencies, send_delays, due = [], [], time.monotonic()
    while not latencies or not has_ended():
        time.sleep(max(0, due - time.monotonic()))
        send_delays.append(time.monotonic() - due)
        client.query("GET", f"probe:{len(latencies)}")
        now = time.monotonic()
        while due <= now:
            latencies.append(now - due)
            due += INTERVAL_S
    return {"p50_ms": percentile_ms(latencies, 50), "p99_ms": percentile_ms(latencies, 99), "max_ms": max(latencies) * 1000,
            "sent_late_ms": percentile_ms(send_delays, 99), "seconds": len(latencies) * INTERVAL_S}


def percentile_ms(seconds, percent):
    return sorted(seconds)[len(seconds) * percent // 100] * 1000
