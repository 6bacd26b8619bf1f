"""The scenarios of scripts/checks/rdb for `annulet import --check`, and for the check with which an import can begin."""
import re

from ..processes import free_port
from .setup import PATIENCE_S, ended, expect, finish

RUNS, FAILS = "would run sharded", "must be unsharded"
# The traffic of each database, and its verdict. None: whatever annulet does.
TRAFFIC = [
    ("MSET a secret b secret, RENAME a {a}b, SCAN 0, SORT l BY {l}*", RUNS),
    ("LMOVE waiting active LEFT RIGHT", FAILS),
    ("WATCH a, MULTI, INCR b, EXEC", RUNS),
    ("EVAL return 2 a b", FAILS),
    ("EVAL redis.call('set','b','secret') 1 a", FAILS),
    ("EVAL redis.call('get','a') 0", FAILS),
    ("EVAL redis.call('scan',0) 0", FAILS),
    ("MULTI, INCR a, INCR b, EXEC", RUNS),
    ("WATCH a, GET b, MULTI, EVAL redis.call('incr','{a}b') 1 a, EXEC", RUNS),
    ("MULTI, SINTER a b, EXEC", FAILS),
    ("SORT l BY weight*", FAILS),
    ("BRPOP a b 0.01", FAILS),
    ("SINTER a b, ZUNIONSTORE c 2 a b, PFCOUNT a b, COPY a b", None),
]


def watch(setup, url):
    """Starts a check that cannot reach annulet, and waits until it watches its sources."""
    process = setup.start("import", "--check", url, "--duration", PATIENCE_S, port=free_port())
    process.wait_for("watch its source", lambda: "MONITOR slows the source" in process.output(), PATIENCE_S)
    return process


def sharding_check(setup):
    """The check gives each database the verdict that a sharded database of annulet gives to the same traffic."""
    setup.replace_cluster("all")
    source = setup.redis()
    source.query("ACL", "SETUSER", "check", "on", ">pass", "+monitor", "+info")
    source.pipeline([["SELECT", 15], ["SET", "idle", 1], ["SELECT", 0]])
    url = source.url.replace("//", "//check:pass@")
    process = watch(setup, url)
    source.query("SET", bytes(range(256)), bytes(range(256)) * setup.scale)
    expected = {15: "unknown, because it had no traffic"}
    for db, (traffic, verdict) in enumerate(TRAFFIC):
        commands, ours = [command.split() for command in traffic.split(", ")], setup.connect(db)
        source.pipeline([["SELECT", db], *commands])
        is_refused = b"is sharded" in b"".join(ours.call(*command) for command in commands)
        expected[db] = FAILS if is_refused else RUNS
        expect((traffic, expected[db]), (traffic, verdict or expected[db]))
    report = finish(process)
    expect({int(db): verdict for db, verdict in re.findall(r"^database (\d+): (.*) \(", report, re.M)}, expected)
    expect(('LMOVE "waiting" "active" from 127.0.0.1:' in report, "secret" in report), (True, False))
    expect(report.split()[-2:], ["--sharded-databases", ",".join(str(db) for db in expected if expected[db] == RUNS)])

    expect(setup.run("import", "--check", source.url, "--duration", 0).split()[-1], "none")
    process = watch(setup, url)
    source.query("CLIENT", "KILL", "USER", "check")
    expect("Recommended" in ended(process, "run the check again"), False)
    source.query("ACL", "SETUSER", "check", "-monitor")
    setup.run("import", "--check", url, fails_with=["refuses MONITOR"])


def proposed_modes(setup):
    """An import proposes modes and changes none. It also runs if it may not use MONITOR."""
    source = setup.redis()
    source.query("SET", "{queue}waiting", 1)
    traffic = [["SELECT", 0], ["EVAL", "return", 2, "a", "b"], ["SELECT", 1], ["GET", "a"]]
    process = setup.start("import", source.url, "--once", "--duration", 2)
    process.wait_for("end its check", lambda: source.pipeline(traffic) and "This covers" in process.output(), PATIENCE_S)
    output = ended(process)
    expect(re.findall(r"^  (annulet \w+ \d+) +#", output, re.M), ["annulet unshard 0", "annulet shard 1"] * 2)
    expect(setup.connect().query("CONFIG", "GET", "sharded-databases")[1], b"0")

    # Ctrl-C during the check ends the import before it deletes any key.
    process = setup.start("import", source.url, "--flush", "--duration", PATIENCE_S)
    process.wait_for("watch its source", lambda: "MONITOR slows" in process.output(), PATIENCE_S)
    finish(process, "interrupted")
    expect(setup.connect().query("DBSIZE"), 1)

    for flags in [[], ["--skip-check"]]:
        expect("MONITOR" in setup.run("import", source.url, "--once", "--flush", *flags), False)
    source.query("ACL", "SETUSER", "default", "-monitor")
    output = setup.run("import", source.url, "--once", "--flush", "--duration", PATIENCE_S)
    expect(("refuses MONITOR" in output, "imported 1 key" in output), (True, True))


def check_cluster(setup, nodes):
    """The check watches all primaries of a Redis Cluster."""
    process = watch(setup, nodes[0].url)
    for node in nodes:
        node.query("EVAL", "redis.call('scan', 0)", 0)
    expect(re.findall(r"in a script or transaction: (\d+)", finish(process)), [str(len(nodes))])
