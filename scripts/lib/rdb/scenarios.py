"""What scripts/checks/rdb checks. Each scenario gets a `Setup` with an empty cluster, and may return figures as text."""
import random
import re
import signal

from .. import resp
from ..processes import free_port
from ..servers import CLUSTER_OFFSET, free_node_ports
from . import aof, check, data, databases, export, harmless, settings
from .setup import PATIENCE_S, ended, expect, finish, library, until

MIB = 1024 * 1024


def restore_and_backup(setup):
    """A file of the server is restored to databases of both modes. Their backup is loaded by the server, and with the opposite modes."""
    source = setup.redis("--list-compress-depth", 1, "--maxmemory-policy", "allkeys-lfu")
    data.fill(source, setup.server, setup.scale)
    source.query("SAVE")
    setup.run("restore", source.rdb)
    keys = data.assert_equal([source.port], setup.port)
    source.pipeline([["CONFIG", "SET", "maxmemory-policy", "allkeys-lru"], ["SAVE"]])
    setup.run("restore", source.rdb, "--flush")
    setup.run("backup", "dump.rdb", "--for", setup.server)
    setup.replace_cluster("1,15")
    setup.run("restore", "dump.rdb")
    data.assert_equal([source.port], setup.port)
    setup.run("backup", "opposite.rdb", "--for", setup.server)
    for name in ["dump.rdb", "opposite.rdb"]:
        data.assert_equal([source.port], setup.redis("--dir", setup.folder, "--dbfilename", name, "--sanitize-dump-payload", "yes").port)
    if setup.server != "redis7":
        setup.run("backup", "old.rdb", "--for", "redis7", fails_with=["'fields:", "No file was written"])
    expect(sorted(path.name for path in setup.folder.iterdir()), ["dump.rdb", "opposite.rdb"])
    expect((setup.folder / "dump.rdb").stat().st_mode & 0o777, 0o600)
    if setup.server != "redis7":
        # Without deadlines of fields, both servers load the usual file.
        target = setup.connect(1)
        for db in data.DATABASES:
            target.query("SELECT", db)
            target.query("DEL", *target.query("KEYS", "fields:*"))
        setup.run("backup", "plain.rdb")
        data.assert_equal([setup.redis("--dir", setup.folder, "--dbfilename", "plain.rdb").port], target.port)
    return f"{keys} keys"


def live_import(setup):
    """An import under load survives broken links, with both forms of the snapshot, and with a password."""
    figures = []
    for sharded, is_diskless in [("0,15", "yes"), ("1", "no")]:
        setup.replace_cluster(sharded)
        source, draw = setup.redis("--repl-diskless-sync", is_diskless, "--repl-backlog-size", "50mb"), random.Random(sharded)
        data.fill(source, setup.server, setup.scale)
        source.query("ACL", "SETUSER", "copy", "on", ">p@ss", "+psync", "+replconf", "+info")
        with data.writing([source.port], lambda: data.random_writes(draw, setup.server, False)) as sent:
            until("writes", lambda: sum(sent) > 1000)
            process = setup.follow(source.url.replace("//", "//copy:p%40ss@"))
            for links in [1, 2]:
                goal = sum(sent) + setup.scale * 2
                process.wait_for("keep up", lambda: sum(sent) > goal, PATIENCE_S)
                source.query("CLIENT", "KILL", "USER", "copy")
                process.wait_for("reconnect", lambda: source.info()["sync_partial_ok"] == str(links))
        lags = re.findall(r"lag ([\d.]+) s", finish(process))
        keys = data.assert_equal([source.port], setup.port, is_exact=False)
        figures.append(f"{sharded} sharded: {keys} keys after {sum(sent)} commands, lag at most {max(map(float, lags))} s")
    return "; ".join(figures)


def late_persist(setup):
    """A key whose PERSIST arrives after its deadline survives. Other keys expire again after the import."""
    source, target = setup.redis(), setup.connect()
    source.query("CONFIG", "SET", "requirepass", "sesame")
    setup.run("import", source.url, fails_with=["NOAUTH", "ANNULET_SOURCE_PASSWORD"])
    process = setup.follow(source.url, env={"ANNULET_SOURCE_PASSWORD": "sesame"})
    source.pipeline([["SET", "flushed", 1], ["FLUSHALL"], ["SET", "far", 1, "PXAT", data.FAR_MS]])
    process.send_signal(signal.SIGSTOP)
    source.query("EVAL", "redis.call('set', 'kept', 1, 'px', 200) redis.call('set', 'gone', 1, 'px', 200) redis.call('persist', 'kept')", 0)
    until("the deadline passes", lambda: source.query("EXISTS", "gone") == 0)
    process.send_signal(signal.SIGCONT)
    finish(process)
    expect(target.pipeline([["PEXPIRETIME", key] for key in ["kept", "gone", "far", "flushed"]]), [-1, -2, data.FAR_MS, -2])


def cluster_import(setup):
    """All primaries of a Redis Cluster are followed, and their files restored together. Resharding stops an import."""
    nodes = [setup.redis("--cluster-enabled", "yes") for _ in range(3)]
    for epoch, (node, slots) in enumerate(zip(nodes, [(0, 4999), (5000, 9999), (10000, 16383)], strict=True), 1):
        node.pipeline([["CLUSTER", "SET-CONFIG-EPOCH", epoch], ["CLUSTER", "ADDSLOTSRANGE", *slots]])
    for node in nodes:
        node.pipeline([["CLUSTER", "MEET", "127.0.0.1", other.port] for other in nodes])
    until("the cluster forms", lambda: all(b"cluster_state:ok" in node.query("CLUSTER", "INFO") for node in nodes))
    check.check_cluster(setup, nodes)
    ports, draw, commands = [node.port for node in nodes], random.Random(1), list(data.values(setup.server, 16))
    for node in nodes:
        node.query("ACL", "SETUSER", "copy", "on", ">pass", "+psync", "+replconf", "+info", "+cluster|nodes")
        # The others answer -MOVED.
        for command in commands:
            node.call(*command)
    with data.writing(ports, lambda: data.random_writes(draw, setup.server, True)) as sent:
        process = setup.follow(nodes[1].url.replace("//", "//copy:pass@"))
        goal = sum(sent) + setup.scale * 2
        process.wait_for("keep up", lambda: sum(sent) > goal, PATIENCE_S)
    for result in (1, 2):
        for node in nodes:
            node.query("FUNCTION", "LOAD", "REPLACE", library("f", result))
    finish(process)
    keys = data.assert_equal(ports, setup.port, is_exact=False)
    for node in nodes:
        node.query("SAVE")
    expect(setup.connect().query("FCALL", "f", 0), 2)
    setup.replace_cluster("none")
    setup.run("restore", *(node.rdb for node in nodes))
    data.assert_equal(ports, setup.port)
    expect(setup.connect().query("FCALL", "f", 0), 2)
    process = setup.follow(nodes[0].url, "--flush")
    nodes[0].query("CLUSTER", "SETSLOT", 1, "MIGRATING", nodes[1].query("CLUSTER", "MYID"))
    finish(process, "must not reshard")
    return f"{keys} keys"


def functions(setup):
    """Libraries are imported, followed, backed up and restored. Those that only annulet has are kept."""
    def results(server):
        return {it[1].decode(): server.query("FCALL", it[1], 0) for it in server.query("FUNCTION", "LIST")}

    source, target = setup.redis(), setup.connect()
    source.pipeline([["SET", "k", 1], *(["FUNCTION", "LOAD", library(name, 1)] for name in "abc")])
    target.pipeline([["FUNCTION", "LOAD", library(name, 0)] for name in ("a", "own")])
    setup.run("import", source.url, fails_with=["'a' already exists", "--flush"])
    expect((results(target), target.query("DBSIZE")), ({"a": 0, "own": 0}, 0))
    process, payload = setup.follow(source.url, "--flush"), source.query("FUNCTION", "DUMP")
    expect(results(target), {"a": 1, "b": 1, "c": 1, "own": 0})
    source.query("FUNCTION", "FLUSH")
    until("the libraries are deleted", lambda: len(target.query("FUNCTION", "LIST")) == 1)
    source.pipeline([["FUNCTION", "RESTORE", payload], ["FUNCTION", "DELETE", "c"], ["FUNCTION", "LOAD", "REPLACE", library("b", 2)]])
    finish(process)
    setup.run("backup", "dump.rdb")
    target.query("FUNCTION", "FLUSH")
    setup.clear()
    setup.run("restore", "dump.rdb")
    for server in (target, setup.redis("--dir", setup.folder)):
        expect(results(server), {"a": 1, "b": 2, "own": 0})


def refusals(setup):
    """What cannot be loaded is named before anything changes."""
    source, target = setup.redis("--databases", 20), setup.connect()
    source.pipeline([["SET", "plain", 1], ["SET", "soon", 1, "PX", 1], ["SAVE"]])
    target.query("SET", "old", 1)
    setup.run("restore", source.rdb, fails_with=["has 1 key", "--flush"])
    setup.run("import", source.url, fails_with=["has 1 key", "--flush"])
    whole = source.rdb.read_bytes()
    for content, error in [(whole[:-9], "ends too early"), (whole.replace(b"plain", b"plane"), "checksum"), (b"x" * 20, "not an RDB"),
                           (whole + b"*1\r\n", "append-only")]:
        (setup.folder / "bad.rdb").write_bytes(content)
        setup.run("restore", "bad.rdb", "--flush", fails_with=[error])
    for port in [source.port, setup.port + CLUSTER_OFFSET]:
        ended(setup.start("restore", source.rdb, "--flush", port=port), "another port or server")
    setup.run("restore", source.rdb, source.rdb, "--flush", fails_with=["have the same keys"])
    source.query("REPLICAOF", "127.0.0.1", free_port())
    setup.run("import", source.url, "--flush", fails_with=["is a replica"])
    source.query("REPLICAOF", "NO", "ONE")
    named = ["name=library", "'high' of database 17", "'ambiguous'"]
    source.pipeline([["FUNCTION", "LOAD", "#!lua name=library\nredis.register_function('f', function() end)" + " " * MIB],
                     ["SET", "ambiguous", 1, "PXAT", 65 * 10**12], ["SELECT", 17], ["SET", "high", 1], ["SELECT", 0]])
    if setup.server == "redis":
        named += ["'vectors' of database 0: its type 'vectorset'", "'released'", "XADD IDMP"]
        source.query("XADD", "stream:idempotent", "IDMP", "producer", "request", "*", "f", "v")
        source.pipeline([["VADD", "vectors", "VALUES", 2, 1, 2, "v"], ["XADD", "released", "1-1", "f", "v"],
                         ["XGROUP", "CREATE", "released", "g", 0], ["XREADGROUP", "GROUP", "g", "c", "STREAMS", "released", ">"],
                         ["XNACK", "released", "g", "FAIL", "IDS", 1, "1-1"]])
    source.query("SAVE")
    setup.run("restore", source.rdb, "--flush", fails_with=[*named, "--skip-unsupported"])
    setup.run("import", source.url, "--flush", fails_with=[*named, "--skip-unsupported"])
    expect(target.query("KEYS", "*"), [b"old"])
    output = setup.run("import", source.url, "--flush", "--skip-unsupported", "--once")
    expect([name for name in named if name not in output], [])
    expect(sorted(target.query("KEYS", "*")), [b"plain"] + [b"stream:idempotent"] * (setup.server == "redis"))
    if setup.server == "redis":
        source.pipeline([["ARSET", "array", 0, "v"], ["SAVE"]])
        setup.run("restore", source.rdb, "--flush", "--skip-unsupported", fails_with=["'array'", "cannot be skipped"])
    password, port = {"ANNULET_DATANODE__REQUIREPASS": "sesame"}, free_node_ports()[0]
    setup.processes.start([setup.binary, "dev", "--nodes", 1, "--port", port], port, env=password)
    setup.port = port
    setup.run("backup", "a.rdb", fails_with=["needs a password"])
    setup.run("backup", "a.rdb", env=password)


def failed_imports(setup):
    """An import that cannot go on says why, and lets keys expire again."""
    source, target = setup.redis("--repl-backlog-size", "16kb"), setup.connect()
    source.pipeline([["SET", "a", 1, "PXAT", data.FAR_MS], ["MSET", "b", 1, "x", 1]])
    process = setup.follow(source.url)
    source.query("RENAME", "x", "c")
    finish(process)
    expect(target.query("MGET", "x", "c"), [None, b"1"])
    for command, errors in [(["SWAPDB", 1, 2], ["`SWAPDB 1 ...`"]),
                            (["FUNCTION", "LOAD", library("long", " " * MIB)], ["768 KiB"])]:
        process = setup.follow(source.url, "--flush")
        source.query(*command)
        ended(process, *errors, "incomplete copy")
        expect(target.query("PEXPIRETIME", "a"), data.FAR_MS)
    source.query("FUNCTION", "FLUSH")
    process = setup.follow(source.url, "--flush")
    target.query("DEL", "b")
    finish(process, "should have 3 keys and has 2")
    process = setup.follow(source.url, "--flush")
    source.query("REPLICAOF", "127.0.0.1", free_port())
    finish(process, "is a replica")
    source.query("REPLICAOF", "NO", "ONE")
    process = setup.follow(source.url, "--flush")
    process.send_signal(signal.SIGSTOP)
    source.pipeline([["CLIENT", "KILL", "TYPE", "replica"], *[["SET", "b", "x" * 20_000]] * 50])
    until("the backlog is trimmed", lambda: int(source.info()["repl_backlog_histlen"]) < 500_000)
    process.send_signal(signal.SIGCONT)
    ended(process, "repl-backlog-size")
    process = setup.follow(source.url, "--flush")
    setup.processes.stop(source.process)
    finish(process, "may be missing")


def unstopped_application(setup):
    """An import fails if it ends while its source is written to. Keys that expire there are no reason."""
    source = setup.redis()
    source.pipeline([["SET", number, 1, "PX", 1 + number * 10] for number in range(1000)])
    finish(setup.follow(source.url))
    process = setup.follow(source.url, "--flush")
    with data.writing([source.port], lambda: [["INCR", "counter"]]):
        finish(process, "still in use")


def ambiguous_length(setup):
    """Servers disagree on how one length of a string in a stream is encoded. A backup has the form of its server, and says so."""
    entry = [b"1-1", [b"f", b"x" * 16_378, b"g", b"y"]]
    setup.connect().query("XADD", "stream", entry[0], *entry[1])
    output = setup.run("backup", "dump.rdb", "--for", setup.server)
    expect(("Redis 7.0 to 8.6" if setup.server == "redis7" else "only Redis 8.8") in output, True)
    expect(setup.redis("--dir", setup.folder, "--sanitize-dump-payload", "yes").query("XREVRANGE", "stream", "+", "-"), [entry])
    setup.run("restore", "dump.rdb", "--flush")
    expect(setup.connect().query("XRANGE", "stream", "-", "+"), [entry])


def full_target(setup):
    """A cluster that evicts or refuses keys fails the restore."""
    source, noise = setup.redis(), random.Random(1).randbytes
    source.pipeline([*(["SET", number, noise(50_000)] for number in range(900)), ["SAVE"]])
    nodes = [resp.Connection(port) for port in setup.cluster.nodes]
    for node in nodes:
        node.query("CONFIG", "SET", "maxmemory", "16mb", "maxmemory-policy", "allkeys-lru")
    setup.run("restore", source.rdb, fails_with=["at least", "nothing was changed"])
    source.pipeline([["DEL", *range(640, 900)], ["SAVE"]])
    setup.run("restore", source.rdb, fails_with=["evicted", "incomplete copy"])
    expect("may have been evicted" in setup.run("restore", source.rdb, "--flush", "--allow-evictions"), True)
    setup.run("import", source.url, "--once", "--db", "5:0", "--flush", fails_with=["no keys to import"])
    source.pipeline([["RPUSH", "parts", *(noise(50_000) for _ in range(30))], ["SAVE"]])
    setup.run("restore", source.rdb, "--flush", "--allow-evictions", fails_with=["may be incomplete"])
    setup.clear()
    setup.run("restore", source.rdb, "--db", "0:1", fails_with=["OOM", "raise maxmemory"])
    for node in nodes:
        node.query("CONFIG", "SET", "maxmemory", 0)
    setup.run("restore", source.rdb, "--db", "0:1", "--flush")
    setup.run("backup", "dump.rdb")
    for node in nodes:
        node.query("CONFIG", "SET", "maxmemory", "16mb")
    setup.run("restore", "dump.rdb", "--flush", fails_with=["OOM", "incomplete copy"])


def lost_keys(setup):
    """An import fails if a key is evicted or lost, although the next write creates it again. So does a backup if keys are lost."""
    source, target, noise = setup.redis(), setup.connect(), random.Random(1).randbytes
    keys = range(20)
    source.pipeline([["RPUSH", key, noise(MIB)] for key in keys])

    def evict():
        nodes = [resp.Connection(port) for port in setup.cluster.nodes]
        for node in nodes:
            node.query("CONFIG", "SET", "maxmemory", "8mb", "maxmemory-policy", "allkeys-lru")
        until("keys are evicted", lambda: target.query("DBSIZE") < len(keys))
        for node in nodes:
            node.query("CONFIG", "SET", "maxmemory", 0)
            node.query("CONFIG", "RESETSTAT")

    def kill():
        setup.processes.stop(setup.cluster.nodes.pop(list(setup.cluster.nodes)[1]))
        until("the slots have an owner", lambda: target.info()["annulet_members"] == "1")

    for lose, error in [(evict, "has evicted keys"), (kill, "its keys are lost")]:
        process = setup.follow(source.url, "--flush")
        process.send_signal(signal.SIGSTOP)
        lose()
        source.pipeline([["RPUSH", key, "more"] for key in keys])
        process.send_signal(signal.SIGCONT)
        finish(process, error)
    # Neither a join nor evictions in databases of the other mode matter. The evictions of a node that has left are not known.
    setup.run("import", source.url, "--flush", "--once")
    small = setup.redis()
    small.query("SET", "a", 1)
    process = setup.follow(small.url, "--db", "0:1")
    port = setup.cluster.join()
    evict()
    finish(process)
    process = setup.follow(small.url, "--db", "0:1", "--flush")
    setup.cluster.drain(port)
    finish(process, "has left the cluster")
    setup.cluster.join()
    setup.run("import", source.url, "--flush", "--once")
    process = paused_backup(setup, "dump.rdb")
    kill()
    ended(process, "its keys are lost", "No file was written")


def paused_backup(setup, name):
    """Stops the second node with SIGSTOP, and starts a backup, which waits for it."""
    files = len(list(setup.folder.iterdir()))
    list(setup.cluster.nodes.values())[1].send_signal(signal.SIGSTOP)
    process = setup.start("backup", name)
    process.wait_for("begin its file", lambda: len(list(setup.folder.iterdir())) == files + 1)
    until("the backup waits", lambda: setup.connect().info("annulet")["annulet_commands_waiting"] != "0")
    return process


def switched_database(setup):
    """An import and a backup fail if a switch deletes keys meanwhile, even if a second switch brings back the old mode."""
    def switch_there_and_back():
        for command in ["shard", "unshard"]:
            setup.cluster.admin(command, "1", "--flush")

    source = setup.redis()
    source.pipeline(databases.in_database(1, ["SET", "job", 1]))
    process = setup.follow(source.url)
    until("the key is imported", lambda: setup.connect(1).query("DBSIZE") == 1)
    switch_there_and_back()
    finish(process, "sharded or unsharded meanwhile")

    setup.connect(1).query("SET", "job", 1)
    process = paused_backup(setup, "dump.rdb")
    process.send_signal(signal.SIGSTOP)
    list(setup.cluster.nodes.values())[1].send_signal(signal.SIGCONT)
    switch_there_and_back()
    process.send_signal(signal.SIGCONT)
    ended(process, "sharded or unsharded meanwhile")
    expect(list(setup.folder.iterdir()), [])


def skipped_keys(setup):
    """Later writes do not create a part of a skipped key, and other writers are still noticed."""
    source, target = setup.redis(), setup.connect(1)
    source.pipeline([command for key in "abc" for command in [["XADD", key, "1-1", "f", "v"], ["PEXPIREAT", key, 65 * 10**12]]])
    options = [source.url, "--db", "0:1", "--flush", "--skip-unsupported"]
    process = setup.follow(*options)
    source.pipeline([["XADD", "a", "2-2", "f", "v"], ["XGROUP", "CREATE", "a", "g", 0], ["SADD", "names", "a"], ["DEL", "b"],
                     ["SET", "b", 1]])
    if setup.server == "redis":
        source.query("VADD", "vectors", "VALUES", 2, 1, 2, "v")
    finish(process)
    expect(sorted(target.query("KEYS", "*")), [b"b", b"names"])
    for command, error in [(["RENAME", "c", "e"], "uses a skipped key"), (["COPY", "b", "d"], "has no effect")]:
        process = setup.follow(*options)
        # Missing like the key of a module, whose name the import does not keep.
        target.query("DEL", "b")
        source.query(*command)
        ended(process, error)
    process = setup.follow(*options)
    target.pipeline([["SET", number, 1] for number in range(10)])
    finish(process, "another client writes")


def late_deadlines(setup):
    """What a backup writes can be restored. It refuses suspended deadlines."""
    target = setup.connect()
    target.query("HSETEX", "late", "PXAT", 12 * 10**12, "FIELDS", 1, "f", "v")
    setup.run("backup", "dump.rdb")
    setup.run("restore", "dump.rdb", "--flush")
    expect(target.query("HPEXPIRETIME", "late", "FIELDS", 1, "f"), [12 * 10**12])
    target.query("SET", "suspended", 1, "PXAT", 65 * 10**12)
    setup.run("backup", "dump.rdb", fails_with=["'suspended'", "RESUMEEXPIRY"])


def consumer_groups(setup):
    """An import has the consumers and read counters that a real replica has."""
    source, replica, target = setup.redis(), setup.redis(), setup.connect()
    replica.query("REPLICAOF", "127.0.0.1", source.port)
    until("the replica is in sync", lambda: replica.info()["master_link_status"] == "up")
    process, keys = setup.follow(source.url), ["read", "noack", "idle", "claimed"]
    for key in keys:
        source.pipeline([*(["XADD", key, number, "f", "v"] for number in range(1, 6)), ["XGROUP", "CREATE", key, "g", 0, "ENTRIESREAD", 0]])
    source.pipeline([["XREADGROUP", "GROUP", "g", "c", "COUNT", 2, "STREAMS", "read", "claimed", ">", ">"],
                     ["XREADGROUP", "GROUP", "g", "c", "COUNT", 2, "NOACK", "STREAMS", "noack", ">"],
                     ["XREADGROUP", "GROUP", "g", "c", "STREAMS", "idle", 0], ["XAUTOCLAIM", "claimed", "g", "idle", 10**9, 0]])
    finish(process)
    until("the replica has all writes", lambda: replica.info()["slave_repl_offset"] == source.info()["master_repl_offset"])

    def groups(server):
        return {key: (data.pairs(server.query("XINFO", "GROUPS", key)[0])[b"entries-read"],
                      [it[1] for it in server.query("XINFO", "CONSUMERS", key, "g")]) for key in keys}

    expect(groups(target), groups(replica))
    return f"not replicated: {[(key, it, groups(replica)[key]) for key, it in groups(source).items() if it != groups(replica)[key]]}"


def consistent_backup(setup):
    """Jobs that move between keys are in a backup once, also while slots migrate. A failed backup leaves no file."""
    jobs, lists, draw = setup.scale * 4, 500, random.Random(1)
    for db in [0, 1]:
        setup.connect(db).pipeline([["RPUSH", f"{{q}}{job % lists}", f"{job:0300}"] for job in range(jobs)])

    def moves():
        keys = [[f"{{q}}{draw.randrange(lists * 2)}" for _ in "ab"] for _ in range(20)]
        commands = [["LMOVE", *pair, "LEFT", "RIGHT"] for pair in keys[1:]] + [["RENAMENX", *keys[0]]]
        return [["SELECT", 0], *commands, ["SELECT", 1], *commands]

    # The weights send all slots that can move from one node to the other, and back.
    one, other = (f"127.0.0.1:{port}" for port in setup.cluster.nodes)
    rounds = 1 + setup.scale // 10_000
    with data.writing([setup.port], moves):
        for number in range(rounds):
            weights = [f"{one}={[1, 1000][number % 2]}", f"{other}={[1000, 1][number % 2]}"]
            process = setup.start("backup", f"{number}.rdb")
            setup.cluster.admin("rebalance", "--weight", weights[0], "--weight", weights[1])
            ended(process)
        # Another client takes the dump over until the backup has had to begin it again.
        process, thief = setup.start("backup", "stolen.rdb", "--db", 1), setup.connect(1)
        retries = thief.info("errorstats").get("errorstat_TRYAGAIN")
        while thief.info("errorstats").get("errorstat_TRYAGAIN") == retries and not process.has_exited():
            thief.query("DUMPSLOT", "any", "@0")
        ended(process)
        retries = thief.info("errorstats").get("errorstat_TRYAGAIN")
    for name, db in [("stolen.rdb", 1)] + [(f"{number}.rdb", db) for number in range(rounds) for db in [0, 1]]:
        loaded = setup.redis("--dir", setup.folder, "--dbfilename", name)
        loaded.query("SELECT", db)
        found = loaded.pipeline([["LRANGE", key, 0, -1] for key in loaded.query("KEYS", "*")])
        expect(sorted(int(job) for jobs in found for job in jobs), list(range(jobs)))
    before = {path: path.read_bytes() for path in setup.folder.iterdir()}
    ended(setup.start("backup", "0.rdb", port=free_port()), "--node")
    for number, errors in [(signal.SIGINT, ["interrupted", "No file was written"]), (signal.SIGHUP, ["stopped at once"])]:
        process = paused_backup(setup, "0.rdb")
        process.send_signal(number)
        list(setup.cluster.nodes.values())[1].send_signal(signal.SIGCONT)
        ended(process, *errors)
    expect({path: path.read_bytes() for path in setup.folder.iterdir()} == before, True)
    return f"{jobs} jobs, {rounds} backups, dumps begun again: {retries}"


def failover_during_backup(setup):
    """With a replica, a backup is complete although the node that is not asked dies."""
    setup.replace_cluster("none")
    setup.connect().query("CONFIG", "SET", "replicas", 1)
    setup.cluster.settle()
    source = setup.redis("--enable-debug-command", "yes")
    for db in range(4):
        source.pipeline([["SELECT", db], ["DEBUG", "POPULATE", 50_000, "key", 200]])
    source.query("SAVE")
    setup.run("restore", source.rdb)
    process = setup.start("backup", "dump.rdb")
    process.wait_for("write", lambda: any(path.stat().st_size for path in setup.folder.iterdir()))
    setup.processes.stop(list(setup.cluster.nodes.values())[1])
    ended(process)
    loaded = setup.redis("--dir", setup.folder, "--enable-debug-command", "yes")
    expect(loaded.query("DEBUG", "DIGEST"), source.query("DEBUG", "DIGEST"))


def large_data(setup):
    """Memory does not grow with the number of keys, and a value may be longer than any request."""
    source, noise, figures = setup.redis("--rdbcompression", "no", "--enable-debug-command", "yes"), random.Random(1).randbytes, []
    source.pipeline([["DEBUG", "POPULATE", 1_000_000, "key", 300], ["SAVE"]])
    for words in [["restore", source.rdb], ["import", source.url, "--once", "--db", "0:1"], ["backup", "dump.rdb"]]:
        process = setup.start(*words)
        ended(process)
        figures.append(f"{words[0]} {process.peak_bytes // MIB} MiB")
        expect(process.peak_bytes < 64 * MIB, True)
    source.query("FLUSHALL")
    for _ in range(600):
        source.query("RPUSH", "huge", noise(MIB))
    source.query("SAVE")
    setup.clear()
    setup.run("restore", source.rdb)
    setup.run("backup", "dump.rdb")
    loaded = setup.redis("--dir", setup.folder, "--enable-debug-command", "yes")
    expect(loaded.query("DEBUG", "DIGEST"), source.query("DEBUG", "DIGEST"))
    return "peak memory with 300 MiB of keys: " + ", ".join(figures)


SHORT = [restore_and_backup, live_import, late_persist, unstopped_application, ambiguous_length, functions, refusals, consistent_backup,
         databases.cache_and_queue, databases.chosen_databases, databases.chosen_import, check.lacking_commands,
         settings.debian_redis_conf, settings.rewritten_redis_conf, settings.listed_differences,
         export.live_export, export.followed_changes, export.export_refusals, aof.append_only_directory, aof.append_only_faults,
         harmless.source_failover, harmless.full_source, harmless.dropped_import]
ALL = [*SHORT, failed_imports, full_target, lost_keys, skipped_keys, late_deadlines, consumer_groups, cluster_import,
       failover_during_backup, switched_database, large_data, databases.renumbered_import,
       export.wrong_copies, export.replaced_target, export.too_large_request, export.export_to_annulet, export.large_export,
       aof.large_append_only_file]
