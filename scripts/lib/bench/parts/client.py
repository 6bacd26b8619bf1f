"""What a request costs in the Rust client, beside redis-rs."""
import functools
import resource
import time

from ... import programs
from ...processes import run as run_program
from ..bench import Bench
from ..report import CPU_COLUMNS
from ..servers import Series, Server

NAME = "client"
TITLE = "CPU per request in the Rust client"
TEXT = """Both clients send SETs and GETs to one node of annulet, from tasks that share a thread.
`CPU` is the time of the client's process. redis-rs uses its multiplexed connection."""
COLUMNS = CPU_COLUMNS[:2]
SERIES = ("annulet", "redis-rs")
RATIO = ("cpu_us", "redis-rs")

# The tasks, the bytes of a value, and the requests of each test.
TESTS = ((1, 64, 40_000), (64, 64, 640_000), (64, 65536, 32_000))


def run(bench: Bench) -> None:
    server = bench.servers.single(Series("annulet"), bench.cores.server)
    # The client library is that of this checkout, whatever binary the server has.
    libraries = [series for series in bench.series if not series.is_baseline]
    for tasks, value_bytes, requests in TESTS:
        rounds = max(1, bench.scaled(requests) // tasks // 2)
        bench.repeat(f"{tasks} at a time, {value_bytes} B",
                     {it: functools.partial(measure, bench, server, it, (tasks, rounds, value_bytes)) for it in libraries})


def measure(bench: Bench, server: Server, series: Series, load: tuple[int, int, int]) -> dict[str, float]:
    argv = [programs.build("annulet-client", "compare"), series.name, f"redis://127.0.0.1:{server.port}", *load]
    began, before = time.monotonic(), sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
    run_program(argv, bench.cores.load)
    cpu_seconds, requests = sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2]) - before, 2 * load[0] * load[1]
    return {"cpu_us": cpu_seconds / requests * 1e6, "requests_per_s": requests / (time.monotonic() - began)}
