"""The scenarios of scripts/checks/rdb in which an import must not harm its source."""
import socket

from ..processes import free_port
from .setup import PATIENCE_S, ended, expect, finish, until


def import_offset(source):
    """The offset that the only replica has acknowledged."""
    return int(source.info()["slave0"].split("offset=")[1].split(",")[0])


def source_failover(setup):
    """FAILOVER never chooses the import, and SHUTDOWN does not wait for it."""
    source = setup.redis("--repl-ping-replica-period", 3600)
    source.query("SET", "a", 1)
    process = setup.follow(source.url)
    # At first, the source's stream is empty.
    for _ in range(2):
        offset = int(source.info()["master_repl_offset"])
        until("the import has caught up", lambda: abs(import_offset(source) - offset) <= 1)
        source.query("FAILOVER", "TIMEOUT", 600)
        until("the failover ends", lambda: source.info()["master_failover_state"] != "waiting-for-sync")
        expect((source.info()["role"], source.query("INCR", "a") > 1), ("master", True))
    source.query("CONFIG", "SET", "shutdown-timeout", 10 * PATIENCE_S)
    source.send([["SHUTDOWN", "NOSAVE"]])
    source.process.wait_for("exit", source.process.has_exited, PATIENCE_S)
    expect(setup.connect().query("GET", "a"), b"3")
    finish(process, "may be missing")


def full_source(setup):
    """A source without room gets no replication backlog."""
    source = setup.redis("--maxmemory", "20mb", "--repl-backlog-size", "30mb")
    source.query("SET", "a", 1)
    setup.run("import", source.url, fails_with=["repl-backlog-size", "--allow-source-evictions"])
    idle_bytes = int(source.info()["used_memory"])

    def expect_refusal(room_mib):
        source.query("CONFIG", "SET", "maxmemory", idle_bytes + (room_mib << 20))
        setup.run("import", source.url, "--once", fails_with=["the requests of its clients"])
        source.query("CONFIG", "SET", "maxmemory", 0)

    # The backlog would fit, but would take the room of a large request: one of 1 MB, one that is arriving, or one like the peak.
    source.query("CONFIG", "SET", "repl-backlog-size", "1mb")
    expect_refusal(2)
    with socket.create_connection(("127.0.0.1", source.port)) as writer:
        writer.sendall(b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$%d\r\n" % (8 << 20) + bytes(8 << 20))
        until("the request has arrived", lambda: int(source.info()["client_recent_max_input_buffer"]) >= 8 << 20)
        expect_refusal(24)
    source.pipeline([["SETRANGE", "b", 24 << 20, "x"], ["DEL", "b"]])
    expect_refusal(40)
    until("the value is freed", lambda: int(source.info()["used_memory"]) < idle_bytes + (2 << 20))
    source.query("CONFIG", "SET", "maxmemory", "20mb")
    expect(source.info()["repl_backlog_active"], "0")
    setup.run("import", source.url, "--once", "--allow-source-evictions")
    # The backlog exists now, so another import needs room only for its connections.
    setup.run("import", source.url, "--once", "--flush")
    source.query("CONFIG", "SET", "maxmemory", 1)
    setup.run("import", source.url, "--flush", fails_with=["--allow-source-evictions"])


def dropped_import(setup):
    """The errors name the output limit of a source that drops the import, and the primary behind a Sentinel."""
    source = setup.redis("--client-output-buffer-limit", "replica 2mb 0 0", "--repl-backlog-size", "1mb", "--rdb-key-save-delay", 10**8)
    source.query("SET", "a", 1)
    process = setup.start("import", source.url)
    until("the snapshot begins", lambda: source.info()["rdb_bgsave_in_progress"] == "1")
    source.pipeline([["SET", "a", "x" * 500_000]] * 10)
    # The child that writes the snapshot keeps the socket open until it ends.
    source.query("FLUSHALL")
    ended(process, "client-output-buffer-limit")

    port, config = free_port(), setup.folder / "sentinel.conf"
    config.write_text(f"port {port}\nbind 127.0.0.1\nsentinel monitor main 127.0.0.1 {source.port} 1\n")
    setup.processes.start([setup.program, config, "--sentinel"], port)
    for command in ["import", "export"]:
        setup.run(command, f"redis://127.0.0.1:{port}", fails_with=["is a Sentinel", f"main is at 127.0.0.1:{source.port}"])
