"""What a new connection costs one node, and a message to many subscribers."""
import functools

from ... import programs
from ...resp import Connection, encode
from ...servers import Tls, start_redis
from ..bench import Bench
from ..load import expect, timed
from ..machine import allow_open_files
from ..report import CPU_COLUMNS
from ..servers import Series, Server

NAME = "connections"
TITLE = "CPU per new connection and per delivered message on one node"
TEXT = """A new connection sends what redis-py sends: HELLO, CLIENT SETINFO twice, and then a GET. It waits for each reply, and closes.
With TLS, each connection makes a full handshake. For messages, `CPU` is the time per message and subscriber.
The publisher sends pipelines of 16 messages of 64 bytes, and waits until all subscribers have read them."""
COLUMNS = CPU_COLUMNS[:1]
SERIES = ("annulet", "valkey")
RATIO = ("cpu_us", "valkey")

GREETING = (("HELLO", 3), ("CLIENT", "SETINFO", "LIB-NAME", "redis-py"), ("CLIENT", "SETINFO", "LIB-VER", "7.0.0"), ("GET", "key"))
CONNECTIONS, DELIVERIES, PIPELINE = 2000, 1_600_000, 16
SUBSCRIBERS = (10, 1000)
MESSAGE = "m" * 64


def run(bench: Bench) -> None:
    programs.installed("openssl", "openssl")
    allow_open_files(2 * max(SUBSCRIBERS))
    servers = [bench.servers.single(series, bench.cores.server) for series in bench.series]
    bench.repeat("a new connection", {it.series: functools.partial(connect, bench, it) for it in servers})
    for count in SUBSCRIBERS:
        bench.repeat(f"a message to {count} subscribers", {it.series: functools.partial(publish, bench, it, count) for it in servers})
    bench.processes.stop_all()
    tls = Tls(bench.processes.folder())
    servers = [start_with_tls(bench, series, tls) for series in bench.series]
    bench.repeat("a new connection with TLS", {it.series: functools.partial(connect, bench, it) for it in servers})


def start_with_tls(bench: Bench, series: Series, tls: Tls) -> Server:
    if series.is_annulet:
        server: Server = bench.servers.single(series, bench.cores.server, arguments=tls.flags)
    else:
        process = start_redis(bench.processes, *bench.program(series.program), cores=bench.cores.server, tls=tls)
        server = Server(series, [process.port], [process])
    server.tls = tls
    return server


def connect(bench: Bench, server: Server) -> dict[str, float]:
    def send() -> None:
        for _ in range(count):
            connection = Connection(server.port, tls=server.tls and server.tls.context)
            replies = [connection.call(*request) for request in GREETING]
            assert replies[1:] == [b"+OK\r\n", b"+OK\r\n", b"_\r\n"], replies
            connection.close()

    count = bench.scaled(CONNECTIONS)
    return dict(timed(server, count, send))


def publish(bench: Bench, server: Server, count: int) -> dict[str, float]:
    def send() -> None:
        for _ in range(rounds):
            expect(publisher, encode(["PUBLISH", "news", MESSAGE]) * PIPELINE, b":%d\r\n" % count * PIPELINE)
            for subscriber in subscribers:
                expect(subscriber, b"", encode(["message", "news", MESSAGE]) * PIPELINE)

    rounds = max(1, bench.scaled(DELIVERIES) // PIPELINE // count)
    publisher, *subscribers = [Connection(server.port) for _ in range(1 + count)]
    for subscriber in subscribers:
        subscriber.query("SUBSCRIBE", "news")
    figures = dict(timed(server, rounds * PIPELINE * count, send))
    for subscriber in subscribers:
        subscriber.query("UNSUBSCRIBE")
        subscriber.close()
    return figures
