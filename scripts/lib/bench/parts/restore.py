"""How long it takes to load an RDB file."""
import functools
import pathlib
import resource
import time

from ... import require
from ...processes import run as run_program
from ...resp import Connection
from .. import sweep_data
from ..bench import Bench
from ..report import Column
from ..servers import Series
from .sweep import exchange

NAME = "restore"
TITLE = "Loading an RDB file into one node"
TEXT = """Valkey writes the file, and loads it when it starts. `annulet restore` sends the same file to a node that is running already.
`CPU` includes the time of `annulet restore`. All programs share all cores."""
COLUMNS = (Column("seconds", "seconds", "{:.2f}"), Column("cpu_s", "CPU, s", "{:.2f}"))
SERIES = ("annulet", "valkey")
RATIO = ("seconds", "valkey")

STRINGS = 1_000_000
COLLECTIONS = ("hash", "list", "set", "zset")
# The number of keys of each of these types, by the number of their members.
COLLECTION_KEYS = {10: 50_000, 1000: 500}


def run(bench: Bench) -> None:
    for members in (0, *COLLECTION_KEYS):
        test = f"collections of {members} members" if members else "strings of 64 bytes"
        if not bench.wants(test):
            continue
        folder = bench.processes.folder()
        source = bench.servers.single(Series("valkey"), bench.cores.all, arguments=["--dir", folder])
        client = Connection(source.port)
        if members:
            size = sweep_data.Size(test, bench.scaled(COLLECTION_KEYS[members]), members, 0, 16, 0)
            for prefix in COLLECTIONS:
                exchange([client], [sweep_data.fixture(prefix, size)])
        else:
            source.fill(bench.scaled(STRINGS))
        keys, _ = client.pipeline([["DBSIZE"], ["SAVE"]])
        bench.processes.stop_all()
        bench.repeat(test, {series: functools.partial(load, bench, series, folder, keys) for series in bench.series})


def load(bench: Bench, series: Series, folder: pathlib.Path, keys: int) -> dict[str, float]:
    began, tool_seconds = time.monotonic(), 0.0
    server = bench.servers.single(series, bench.cores.all, arguments=[] if series.is_annulet else ["--dir", folder])
    client = Connection(server.port)
    server.processes[0].wait_for("become ready", lambda: client.call("EXISTS", "key") == b":0\r\n")
    if series.is_annulet:
        began, before = time.monotonic(), sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
        run_program([*bench.program(series.program), "restore", folder / "dump.rdb", "--node", f"127.0.0.1:{server.port}"])
        tool_seconds = sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2]) - before
    figures = {"seconds": time.monotonic() - began, "cpu_s": server.cpu_seconds() + tool_seconds}
    require(client.query("DBSIZE") == keys, f"{series} has not loaded all {keys} keys")
    bench.processes.stop_all()
    return figures
