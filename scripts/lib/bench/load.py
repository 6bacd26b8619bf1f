"""Requests: to fill a server, as many as it takes (redis-benchmark), or at a pace of their own (paced_load)."""
import dataclasses
import functools
import json
import tempfile
import time

from .. import Failed, programs, require
from ..processes import run
from ..resp import Connection, encode

# Requests in one write while filling.
FILL_BATCH = 1000
# The keys that redis-benchmark and paced_load ask for, and their usual number.
BENCHMARK_KEYS, KEYS = b"key:%012d", 1_000_000
# redis-benchmark replaces __rand_int__ with a random number of 12 digits.
KEY, VALUE = "key:__rand_int__", "v" * 64
GET, SET = ("GET", KEY), ("SET", KEY, VALUE)
MGET_50, MSET_10 = ("MGET", *[KEY] * 50), ("MSET", *[KEY, VALUE] * 10)
# A rate limiter: a script of two commands.
SCRIPT = ("EVAL", "local n = redis.call('INCR', KEYS[1]) redis.call('PEXPIRE', KEYS[1], 60000) return n", "1", "n:__rand_int__")


@dataclasses.dataclass(frozen=True)
class Workload:
    """A test for redis-benchmark. `requests` is the total of a run at full size; `connections` go to each port of a server."""

    name: str
    command: tuple
    pipeline: int
    requests: int
    connections: int = 50


def expect(connection, requests, replies):
    """Sends encoded requests that must be answered by exactly these bytes."""
    if requests:
        connection.socket.sendall(requests)
    while replies:
        data = connection.file.read1(len(replies))
        if not data or not replies.startswith(data):
            raise Failed(f"an unexpected reply: {data[:200]!r}")
        replies = replies[len(data):]


def fill(port, keys, value_bytes, key=BENCHMARK_KEYS, ttl_s=None, tls=None):
    """Sets keys 0 to `keys` - 1 to values of so many bytes; `key` is a pattern of fixed width for the number."""
    request = encode(["SET", key % 0, b"v" * value_bytes, *(["EX", ttl_s] if ttl_s else [])]).replace(key % 0, key)
    # Large values in small batches: the socket buffers should hold them.
    batch = max(1, min(FILL_BATCH, (1 << 20) // value_bytes))
    client = Connection(port, tls=tls and tls.context)
    for first in range(0, keys, batch):
        numbers = range(first, min(first + batch, keys))
        expect(client, b"".join([request % number for number in numbers]), b"+OK\r\n" * len(numbers))


def timed(server, requests, send):
    """Calls `send`, which sends so many requests to the server, and returns the figures of that run."""
    cpu_before, began = server.cpu_seconds(), time.monotonic()
    send()
    seconds, cpu = time.monotonic() - began, server.cpu_seconds() - cpu_before
    return {"cpu_us": cpu / requests * 1e6, "requests_per_s": requests / seconds, "busy": cpu / seconds}


def start_redis_benchmark(bench, server, port, workload, requests, threads=1):
    """Starts redis-benchmark on one port of a server; returns its process."""
    *command, last = [word.replace("key:", server.key_prefix(port)) for word in workload.command]
    argv = [*bench.program("redis-benchmark"), "-q", "-p", port, "-n", requests, "-P", workload.pipeline, "-c", workload.connections,
            "-r", server.keys_per_port, *(["--threads", threads] if threads > 1 else []),
            *(["--tls", "--cacert", server.tls.ca_file] if server.tls else []), "-x", *command]
    # With -x, the last word comes from the standard input. Linux limits a word on the command line to 128 KiB.
    with tempfile.TemporaryFile("w+") as stdin:
        stdin.write(last)
        stdin.seek(0)
        return bench.processes.start(argv, cores=server.load_cores or bench.cores.load, stdin=stdin)


def requests_per_port(bench, server, workload):
    """The number of requests that `saturate` sends to each port. redis-benchmark sends whole pipelines only."""
    return max(workload.connections, bench.scaled(workload.requests) // len(server.ports) // workload.pipeline) * workload.pipeline


def saturate(bench, server, workload, threads=1):
    """Runs redis-benchmark on all ports of a server at once, and returns the figures of `timed`.

    Requests follow each other as fast as the replies come. Raises `Failed` for an error reply.
    """
    per_port = requests_per_port(bench, server, workload)

    def send():
        loads = [start_redis_benchmark(bench, server, port, workload, per_port, threads) for port in server.ports]
        for load in loads:
            require(load.wait() == 0, f"{workload.name} failed on {server.series}: {load.tail()}")
        bench.processes.stop(*loads)

    return timed(server, per_port * len(server.ports), send)


def compare(bench, servers, workloads, measure=saturate, **fields):
    """Runs each workload on all servers in turn with `measure(bench, server, workload)`, and records the medians with `fields`."""
    for workload in workloads:
        bench.repeat(workload.name, {server.series: functools.partial(measure, bench, server, workload) for server in servers}, **fields)


def pace(bench, server, command, pipeline, rate, seconds, keys, value_bytes=64, connections=50):
    """Runs paced_load at `rate` requests/s (None: as many as the server answers); its report, and the server's CPU."""
    argv = [programs.build("annulet-net", "paced_load"), "--port", server.port, "--command", command, "--pipeline", pipeline,
            "--connections", connections, "--keys", keys, "--value-bytes", value_bytes, "--seconds", seconds,
            "--rate", "max" if rate is None else f"{rate:.0f}"]
    before = server.cpu_seconds()
    report = json.loads(run(argv, bench.cores.load))
    # The warm-up of one second is served as well.
    report["busy"] = (server.cpu_seconds() - before) / (seconds + 1)
    return report
