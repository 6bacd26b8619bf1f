"""The scenarios of scripts/checks/rdb for append-only files."""
import random
import shutil
from pathlib import Path

from . import data
from .setup import ended, expect, library, until


def encode(*commands):
    words = [[str(word).encode() for word in command.split()] for command in commands]
    return b"".join(b"*%d\r\n" % len(it) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in it) for it in words)


def start(setup, *arguments):
    """Returns a connection to a server whose files are up to date after each reply, and its append-only directory."""
    source = setup.redis("--appendonly", "yes", "--appendfsync", "no", "--auto-aof-rewrite-percentage", 0, *arguments)
    return source, source.rdb.with_name("appendonlydir")


def load_copy(setup, directory):
    copy = shutil.copytree(directory, setup.processes.folder() / "appendonlydir")
    return setup.redis("--appendonly", "yes", "--dir", copy.parent)


def rewrite(source):
    source.query("BGREWRITEAOF")
    until("the rewrite ends", lambda: (it := source.info())["aof_rewrite_in_progress"] == it["aof_rewrite_scheduled"] == "0")


def append_only_directory(setup):
    """A directory that was written under load, with rewrites, is restored as its server has it: with both kinds of base file."""
    figures = []
    for sharded, has_preamble in [("0,15", "yes"), ("1", "no")]:
        setup.replace_cluster(sharded)
        source, directory = start(setup, "--aof-use-rdb-preamble", has_preamble, "--aof-timestamp-enabled", "yes")
        source.pipeline([["FUNCTION", "LOAD", library(name, 1)] for name in "ab"])
        data.fill(source, setup.server, setup.scale, databases=[0, 15])
        draw = random.Random(sharded)
        with data.writing([source.port], lambda: data.random_writes(draw, setup.server, False)) as sent:
            for round_ in range(1, 4):
                rewrite(source)
                goal = max(sum(sent), round_ * setup.scale) + setup.scale
                until("writes", lambda: sum(sent) > goal)
        data.fill(source, setup.server, 16, databases=[2])
        source.pipeline([["FUNCTION", "DELETE", "a"], ["FUNCTION", "LOAD", "REPLACE", library("b", 2)]])
        ports = [source.port]
        if has_preamble == "no":
            # Such a base file lacks the pending entries whose messages are deleted, so the streams are compared with a server that has
            # loaded it. The other keys are not, because Redis 8.8 loses hash fields in its own replay.
            ports.insert(0, load_copy(setup, directory).port)
            source.query("CONFIG", "SET", "appendonly", "no")
            for (db, key), (kind, *_) in data.content([source.port]).items():
                if kind == b"stream":
                    source.pipeline([["SELECT", db], ["DEL", key]])
        setup.run("restore", directory)
        keys = data.assert_equal(ports, setup.port, is_exact=False)
        expect((len(setup.connect().query("FUNCTION", "LIST")), setup.connect().query("FCALL", "b", 0)), (1, 2))

        # Before version 7, Redis wrote the same bytes to one file.
        parts = [*directory.glob("*.base.*"), *directory.glob("*.incr.aof")]
        (setup.folder / "single").write_bytes(b"".join(map(Path.read_bytes, parts)))
        for path in ["single", directory / "appendonly.aof.manifest"]:
            setup.run("restore", path, "--flush")
            data.assert_equal(ports, setup.port, is_exact=False)
        for part in parts:
            setup.run("restore", part, "--flush", fails_with=[f"restore the directory {directory}"])
        figures.append(f"{keys} keys after {sum(sent)} commands")
    return "; ".join(figures)


def append_only_faults(setup):
    """A torn tail gives the keys that the server loads. What it refuses, or what cannot be replayed, changes nothing."""
    source, directory = start(setup)
    source.pipeline([["SET", "a", 1], ["SET", "kept", 1, "PXAT", data.FAR_MS], ["SAVE"]])
    rewrite(source)
    [base], [increment], target = directory.glob("*.base.rdb"), directory.glob("*.incr.aof"), setup.connect()
    setup.processes.stop(source.process)

    whole = encode("SELECT 0", "SET gone 1 PXAT 5", "SET late 1 PXAT 5", "PERSIST late", "MULTI", "INCR a", "SET b 2", "EXEC")
    for cut in [0, 1, 14, 16, 41]:
        increment.write_bytes(whole[:len(whole) - cut])
        output = setup.run("restore", directory, "--flush")
        expect(("are left out" in output, f"restored {4 if cut else 5} keys" in output), (cut > 0, True))
        data.assert_equal([load_copy(setup, directory).port], setup.port)

    (setup.folder / "torn.aof").write_bytes(base.read_bytes() + whole[:9])
    expect("restored 2 keys" in setup.run("restore", "torn.aof", "--flush"), True)

    increment.write_bytes(encode("RPUSH list 2 1") + encode("RENAME list renamed") + encode("SORT renamed BY w* ALPHA STORE sorted"))
    setup.run("restore", directory, "--flush")
    expect(setup.connect().query("LLEN", "sorted"), 2)

    before = data.content([setup.port])
    for content, error in [(whole + bytes(9), f"damaged at byte {len(whole)}"), (encode("SWAPDB 0 1"), "no SWAPDB"),
                           (encode("CONFIG SET requirepass x"), "no such command"),
                           (encode("XADD s IDMP p 1 1-0 a b"), "XADD IDMP"),
                           (encode("NOSUCH a"), "no such command"), (encode("JSON.SET j $ 1"), "--skip-unsupported")]:
        increment.write_bytes(content)
        setup.run("restore", directory, "--flush", fails_with=[error])
    increment.write_bytes(whole)
    setup.run("restore", directory, directory, "--flush", fails_with=["same"])
    (setup.folder / "appendonly.aof").touch()
    setup.run("restore", "appendonly.aof", "--flush", fails_with=["it is empty"])
    shutil.copy(source.rdb, setup.folder / "dump.rdb")
    # The warning also comes if the restore ends before it has loaded anything.
    for path, later in [(source.rdb, "appendonlydir"), ("dump.rdb", "appendonly.aof")]:
        setup.run("restore", path, fails_with=[f"{later} may have later writes"])
    (setup.folder / "appendonly.aof").unlink()
    shutil.copy(base, setup.folder / "dump.rdb")
    setup.run("restore", "dump.rdb", "--flush", fails_with=["only a part of an append-only directory"])
    base.write_bytes(b"")
    setup.run("restore", directory, "--flush", fails_with=[f"{base}: it is empty"])
    shutil.copy(setup.folder / "dump.rdb", base)
    with (directory / "appendonly.aof.manifest").open("a") as manifest:
        manifest.write("file next seq 99 type i\n")
    setup.run("restore", directory, "--flush", fails_with=["cannot open", "next"])
    (directory / "next").touch()
    increment.write_bytes(whole[:-1])
    setup.run("restore", directory, "--flush", fails_with=["more files follow"])
    for name in "xy":
        (setup.folder / name).write_bytes(encode("INCR a"))
    setup.run("restore", "x", "y", "--flush", fails_with=["same slots"])
    setup.run("restore", "x", "--db", "3:0", "--flush", fails_with=["there are keys for --db 0"])
    expect(data.content([setup.port]), before)

    (setup.folder / "x").write_bytes(encode("SET a 1", "SELECT 3", "RPUSH q 1", "RENAME q r", "JSON.SET j $ 1"))
    setup.run("restore", "x", "--db", "3:1", "--skip-unsupported")
    expect((setup.connect(1).query("KEYS", "*"), target.query("EXISTS", "a", "kept")), ([b"r"], 2))


def large_append_only_file(setup):
    """A file of ten times the size takes no more memory, even if it is one transaction."""
    peaks = []
    batch = encode(*(f"SET key:{number} {'v' * 200}" for number in range(10_000)))
    for batches in [10, 100]:
        with (setup.folder / "large.aof").open("wb") as file:
            file.writelines([encode("MULTI"), *[batch] * batches, encode("EXEC")])
        process = setup.start("restore", "large.aof", "--flush")
        expect("restored 10000 keys" in ended(process), True)
        peaks.append(process.peak_bytes >> 20)
    expect(peaks[1] < peaks[0] + 8, True)
    return f"peak memory with 23 MiB and 230 MiB: {peaks} MiB"
