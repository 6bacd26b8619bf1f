"""What each command of the catalogue costs one node."""
import functools
import statistics
import time
from typing import Any

from ... import require, wait_until
from ...resp import Connection, encode
from .. import sweep_data
from ..bench import Bench
from ..servers import Server
from ..sweep_data import Load, Size

NAME = "sweep"
TITLE = "CPU for every command on one node"
TEXT = """Each command runs with small and with large values, in a sharded and in an unsharded database. The table lists the dearest.
A small string has 16 bytes, and a small collection 10 members. A large string has 16 KiB, and a large collection 1,000 members.
No key has a hash tag, so the keys of one command are in different slots of the sharded database.
Four connections send pipelines of 16 requests, each followed by an ECHO. `scripts/lib/bench/sweep_loads.txt` has the requests."""
SERIES = ("annulet", "valkey")
RATIO = ("cpu_us", "valkey")

DATABASES = {"sharded": 0, "unsharded": 1}
CONNECTIONS, PIPELINE = 4, 16
# A run ends early when the server has used this much CPU.
CPU_SECONDS_MAX = 0.02
ROWS_MAX = 40
END = b"end of the pipeline"


class Target:
    """A server, one of its databases, and the keys that are known to be there unchanged."""

    def __init__(self, server: Server, database: int) -> None:
        self.server, self._database = server, database
        self._fixtures: tuple[list[str], Size] | None = None
        self._admin = self._connect()
        self._admin.query("SCRIPT", "LOAD", sweep_data.LIMITER)
        self._admin.query("FUNCTION", "LOAD", "REPLACE", sweep_data.LIBRARY)
        # The flags of each command, and with those of its subcommands.
        self._flags = {row[0].decode().upper(): {*row[2], *(flag for sub in row[9] for flag in sub[2])}
                       for row in self._admin.query("COMMAND")}

    def _connect(self) -> Connection:
        connection = Connection(self.server.port)
        connection.query("SELECT", self._database)
        return connection

    def supports(self, load: Load) -> bool:
        return all(words[0] in self._flags for words in load.templates)

    def dump(self, size: Size) -> bytes:
        """Returns the DUMP of a hash."""
        self._prepare(["hash"], size)
        return bytes(self._admin.query("DUMP", "hash:0"))

    def _prepare(self, prefixes: list[str], size: Size) -> None:
        if self._fixtures != (prefixes, size):
            self._admin.query("FLUSHALL", "SYNC")
            for prefix in prefixes:
                exchange([self._admin], [sweep_data.fixture(prefix, size)])
            self._fixtures = prefixes, size

    def _settled_cpu_seconds(self) -> float:
        # The kernel adds the time of a thread when that goes to sleep, which is a moment after its last reply.
        # Valkey's thread for large values may go on freeing them for longer.
        time.sleep(0.001)
        [process] = self.server.processes
        require(wait_until(lambda: not process.has_runnable_thread(), 10, 0.001), f"{self.server.series} does not become idle")
        return float(self.server.cpu_seconds())

    def measure(self, load: Load, size: Size, requests: list[bytes]) -> dict[str, float]:
        """Runs a load, and returns the server's CPU time per request. Raises `Failed` if there is an error reply."""
        self._prepare(load.prefixes, size)
        if any(self._flags[words[0]] & {b"write", b"noscript"} for words in load.templates):
            self._fixtures = None
        connections = [self._connect() for _ in range(CONNECTIONS)]
        errors, began, sent = self._admin.info("errorstats"), self._settled_cpu_seconds(), 0
        while sent < len(requests) and self.server.cpu_seconds() - began < CPU_SECONDS_MAX:
            step = requests[sent:sent + CONNECTIONS * PIPELINE]
            exchange(connections, [b"".join(step[first:first + PIPELINE]) for first in range(0, len(step), PIPELINE)])
            sent += len(step)
        cpu_seconds = self._settled_cpu_seconds() - began
        after = self._admin.info("errorstats")
        require(after == errors, f"{self.server.series} has answered {load.text} with errors: {dict(after.items() - errors.items())}")
        for connection in connections:
            connection.close()
        return {"cpu_us": cpu_seconds / sent * 1e6}


def exchange(connections: list[Connection], pipelines: list[bytes]) -> None:
    """Sends one pipeline on each connection, and discards the replies. Parsing them would leave the server idle for most of the time."""
    used = list(zip(connections, pipelines, strict=False))
    for connection, pipeline in used:
        connection.socket.sendall(pipeline + encode(["ECHO", END]))
    for connection, _ in used:
        tail = b""
        while not tail.endswith(END + b"\r\n"):
            data = connection.file.read1(1 << 18)
            require(data, "the server has closed a connection")
            tail = tail[-len(END) - 2:] + data[-len(END) - 2:]


def run(bench: Bench) -> None:
    servers = [bench.servers.single(series, bench.cores.server) for series in bench.series]
    for mode, database in DATABASES.items():
        targets = [Target(server, database) for server in servers]
        for size in (sweep_data.SMALL, sweep_data.LARGE):
            # Valkey reads annulet's payloads, but not the reverse.
            dump = targets[0].dump(size)
            for load in sweep_data.loads():
                test = f"{load.text} ({size.name}, {mode})"
                if size in load.sizes and bench.wants(test):
                    requests = load.requests(size, dump)
                    requests = requests[:bench.scaled(len(requests))]
                    bench.repeat(test, {it.server.series: functools.partial(it.measure, load, size, requests)
                                        for it in targets if it.supports(load)})


def rows(records: list[dict[str, Any]]) -> list[list[str]]:
    """Returns the table: for each series the geometric mean, and then the dearest loads."""
    table = [["test", "series", "CPU, µs", "CPU / valkey"]]
    compared = sorted((it for it in records if "ratio" in it), key=lambda it: -it["ratio"])
    for series in sorted({it["series"] for it in compared}):
        for mode in DATABASES:
            if ratios := [it["ratio"] for it in compared if it["series"] == series and it["test"].endswith(f" {mode})")]:
                table.append([f"geometric mean of {len(ratios)} loads ({mode})", series, "", f"{statistics.geometric_mean(ratios):.2f}"])
    return table + [[f"`{it['test']}`", it["series"], f"{it['cpu_us']:.2f}", f"{it['ratio']:.2f}"] for it in compared[:ROWS_MAX]]
