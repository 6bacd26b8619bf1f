"""How long a request takes when the server is half busy."""
import statistics

from ..load import KEYS, pace
from ..report import Column

NAME = "latency"
TITLE = "Latency at half of the saturating load"
TEXT = """The benchmark first finds the highest throughput of each server with 50 connections.
Every server then gets the same load, which is half of what the slowest server can handle.
Requests are scheduled at random times, whether or not earlier requests have been answered.
Latency is measured from the scheduled time, so it includes any wait behind a stalled request.

`sent late` shows how far the load generator fell behind its schedule, at the 99.9th percentile.
A latency tells you something about the server only if it is well above `sent late`."""
COLUMNS = (Column("p50_us", "p50, µs", "{:,.0f}"), Column("p99_us", "p99, µs", "{:,.0f}"),
           Column("p99_9_us", "p99.9, µs", "{:,.0f}"), Column("sent_late_us", "sent late, µs", "{:,.0f}"),
           Column("rate", "requests/s", "{:,.0f}"), Column("saturated_per_s", "saturated at", "{:,.0f}"),
           Column("busy", "busy", "{:.2f}"))
SERIES = ("annulet", "valkey", "redis8")
RATIO = ("p99_9_us", "valkey")

LATE = """The load generator had to share its core, and sometimes sent requests more than {:,.0f} µs late.
The high percentiles are therefore unreliable. Run this benchmark again on a quiet machine."""
# The generator is to be late by no more than this at the 99.9th percentile.
SENT_LATE_US_MAX = 1000

SATURATION_SECONDS = 1
SECONDS = 4
PIPELINES = (1, 16)


def run(bench):
    keys = bench.scaled(KEYS)
    servers = [bench.servers.single(series, bench.cores.server).fill(keys) for series in bench.series]
    for pipeline in PIPELINES[:1] if bench.quick else PIPELINES:
        for command in ("get", "set"):
            if bench.wants(test := f"{command.upper()} P={pipeline}"):
                measure(bench, servers, test, command, pipeline, keys)
    latest = max((record["sent_late_us"] for record in bench.records), default=0)
    if latest > SENT_LATE_US_MAX:
        bench.notes.append(LATE.format(SENT_LATE_US_MAX))


def measure(bench, servers, test, command, pipeline, keys):
    bench.log(f"{test}: saturating")
    saturated = {server: statistics.median(
        pace(bench, server, command, pipeline, None, SATURATION_SECONDS, keys)["requests_per_s"]
        for _ in range(bench.reps)) for server in servers}
    rate = min(saturated.values()) / 2
    reports = {server: [] for server in servers}
    for rep in range(bench.reps):
        bench.log(f"{test}: {rate:,.0f} requests/s, run {rep + 1} of {bench.reps}")
        for server in servers:
            reports[server].append(pace(bench, server, command, pipeline, rate, bench.scaled(SECONDS), keys))
    for server in servers:
        def median(group, name):
            return statistics.median(report[group][name] for report in reports[server])

        bench.record(test, server.series, command=command, pipeline=pipeline, rate=round(rate),
                     saturated_per_s=saturated[server], p50_us=median("latency_us", "p50"),
                     p99_us=median("latency_us", "p99"), p99_9_us=median("latency_us", "p99.9"),
                     sent_late_us=median("send_lag_us", "p99.9"),
                     busy=statistics.median(report["busy"] for report in reports[server]), runs=reports[server])
