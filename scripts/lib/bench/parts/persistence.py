"""What a log on disk costs: throughput, memory during a snapshot, and the time of a restart."""
import contextlib
import functools
import pathlib
import re
import time

from ... import Failed, require
from ...resp import Connection
from ..load import SET, Workload, saturate, start_redis_benchmark
from ..report import Column

NAME = "persistence"
TITLE = "One node with a data directory"
TEXT = """This benchmark compares one node that has a data directory with a Valkey that uses an AOF, for two fsync settings.
Each server holds 2,000,000 keys, and shares all cores with redis-benchmark, which opens 50 connections.

- `snapshot memory` is the peak memory use during BGSAVE while clients write, as a multiple of the memory use before BGSAVE.
  The figure includes child processes, and counts shared pages once.
- `restart` is the time that a killed server needs to start and serve all its keys again.
  The server compacts its log just before it is killed, so its files are in the page cache.

The data is written to the temporary directory. To measure another disk, set `TMPDIR`."""
COLUMNS = (Column("value", "value", "{:,.2f}"),)
SERIES = ("annulet", "valkey")
RATIO = ("value", "valkey")

KEYS = 2_000_000
WORKLOADS = (Workload("SET/s at P=1", SET, 1, 30_000), Workload("SET/s at P=16", SET, 16, 300_000))


def run(bench):
    for fsync in ("everysec", "always"):
        servers = [start(bench, series, fsync) for series in bench.series]
        tests = {workload.name: functools.partial(throughput, workload=workload) for workload in WORKLOADS}
        # The setting of fsync does not change the other two figures.
        if fsync == "everysec":
            tests |= {"snapshot memory": snapshot_memory, "restart, s": restart_seconds}
        for test, measure in tests.items():
            bench.repeat(f"{fsync}: {test}", {server.series: functools.partial(measure, bench, server) for server in servers})
        bench.processes.stop_all()


def start(bench, series, fsync):
    arguments = (["--data-dir", "data", "--fsync", fsync] if series.is_annulet
                 else ["--appendonly", "yes", "--appendfsync", fsync, "--auto-aof-rewrite-percentage", 0])
    server = bench.servers.single(series, bench.cores.all, arguments=arguments).fill(bench.scaled(KEYS))
    server.load_cores = bench.cores.all
    return server


def throughput(bench, server, workload):
    return {"value": saturate(bench, server, workload)["requests_per_s"]}


def snapshot_memory(bench, server):
    load = start_redis_benchmark(bench, server, server.port, WORKLOADS[1], 10**9)
    samples = save(server, "BGSAVE")
    require(not load.has_exited(), f"the load ended during BGSAVE: {load.tail()}")
    bench.processes.stop(load)
    return {"value": max(samples) / samples[0]}


def restart_seconds(bench, server):
    def serves_all_keys():
        with contextlib.suppress(OSError, Failed):
            return Connection(server.port).query("DBSIZE") == server.keys_per_port

    save(server, "BGSAVE" if server.series.is_annulet else "BGREWRITEAOF")
    bench.processes.stop(*server.processes)
    began = time.monotonic()
    server.processes = [bench.processes.restart(*server.processes)]
    server.processes[0].wait_for("serve all its keys", serves_all_keys)
    return {"value": time.monotonic() - began}


def save(server, command):
    """Runs a background save to its end. Returns samples of the server's memory in bytes, the first from before the save."""
    def is_idle():
        samples.append(proportional_bytes(process.pid))
        state = client.info("persistence")
        require(state["rdb_last_bgsave_status"] == "ok", f"a save of {server.series} has failed: {process.tail()}")
        return "1" not in (state["rdb_bgsave_in_progress"], state.get("aof_rewrite_in_progress"))

    [process], client, samples = server.processes, Connection(server.port), []
    process.wait_for("finish the save that it began by itself", is_idle)
    del samples[:-1]
    client.query(command)
    process.wait_for(f"finish {command}", is_idle)
    return samples


def proportional_bytes(pid):
    """The resident memory of a process and its children, in which shared pages count once; 0 after its exit."""
    with contextlib.suppress(OSError):
        own = re.search(r"^Pss:\s+(\d+)", pathlib.Path(f"/proc/{pid}/smaps_rollup").read_text(), re.MULTILINE)
        children = pathlib.Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
        return (int(own[1]) * 1024 if own else 0) + sum(map(proportional_bytes, children))
    return 0
