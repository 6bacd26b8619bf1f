"""Requests: to fill a server, as many as it takes (redis-benchmark), or at a pace of their own (paced_load)."""
import csv
import json

from .. import Failed, programs
from ..processes import run
from ..resp import Connection, encode

# Requests in one write while filling.
FILL_BATCH = 1000
# The keys that redis-benchmark and paced_load ask for.
BENCHMARK_KEYS = b"key:%012d"


def expect(connection, requests, replies):
    """Sends encoded requests that must be answered by exactly these bytes."""
    connection.socket.sendall(requests)
    while replies:
        data = connection.file.read1(len(replies))
        if not data or not replies.startswith(data):
            raise Failed(f"an unexpected reply: {data[:200]!r}")
        replies = replies[len(data):]


def fill(port, keys, value_bytes, key=BENCHMARK_KEYS, ttl_s=None):
    """Sets keys 0 to `keys` - 1 to values of so many bytes; `key` is a pattern of fixed width for the number."""
    request = encode(["SET", key % 0, b"v" * value_bytes, *(["EX", ttl_s] if ttl_s else [])]).replace(key % 0, key)
    # Large values in small batches: the socket buffers should hold them.
    batch = max(1, min(FILL_BATCH, (1 << 20) // value_bytes))
    client = Connection(port)
    for first in range(0, keys, batch):
        numbers = range(first, min(first + batch, keys))
        expect(client, b"".join([request % number for number in numbers]), b"+OK\r\n" * len(numbers))


class Sample:
    """One run of a load generator against one server."""

    def __init__(self, requests, requests_per_s, cpu_seconds):
        self.cpu_us = cpu_seconds / requests * 1e6
        self.requests_per_s = requests_per_s
        # Share of one core that the server used while the load lasted.
        self.busy = cpu_seconds / (requests / requests_per_s)


def saturate(bench, server, command, pipeline, requests, keys, value_bytes=64, connections=50, cores=None, threads=1):
    """Runs redis-benchmark, whose requests follow each other as fast as the replies come."""
    argv = [bench.program("redis-benchmark"), "-p", server.port, "-t", command, "-n", requests, "-P", pipeline,
            "-c", connections, "-r", keys, "-d", value_bytes, "--csv"]
    if threads > 1:
        argv += ["--threads", threads]
    before = server.cpu_seconds()
    output = run(argv, cores or bench.cores.load)
    cpu = server.cpu_seconds() - before
    return Sample(requests, requests_per_s(output), cpu)


def requests_per_s(output):
    """The throughput that redis-benchmark --csv reports."""
    rows = [row for row in csv.reader(output.splitlines()) if len(row) > 1]
    try:
        return float(rows[-1][1])
    except (IndexError, ValueError):
        raise Failed(f"redis-benchmark reported no throughput: {output[:200]!r}") from None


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
