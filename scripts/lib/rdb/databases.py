"""The scenarios of scripts/checks/rdb for sharded and unsharded databases side by side, and for the option --db."""
import contextlib
import random
import threading
from concurrent.futures import ThreadPoolExecutor

from .. import resp
from ..servers import CLUSTER_OFFSET
from . import data
from .setup import PATIENCE_S, ended, expect, finish, library, until

# As in job queues, the keys have no hash tag, and the script does not declare the key of the job.
COMPLETE_JOB = """
assert(redis.call('lrem', KEYS[1], 1, ARGV[1]) == 1)
redis.call('rename', 'job:' .. ARGV[1], 'result:' .. ARGV[1])
return redis.call('rpush', KEYS[2], ARGV[1])"""


def keys_of(port):
    """The keys of all databases, as `database:key` with spaces between them."""
    return " ".join(f"{db}:{key.decode()}" for db, key in sorted(data.content([port])))


def in_database(db, *commands):
    return [["SELECT", db], *commands]


@contextlib.contextmanager
def application(ports):
    """Runs a worker on each port, with a queue in database 1 and a cache in database 0.

    Yields a function that waits until the workers have completed a number of further jobs.
    """
    stop, completed = threading.Event(), []

    def work(port):
        cache, queue = resp.Connection(port), resp.Connection(port)
        queue.query("SELECT", 1)
        while not stop.is_set():
            # The queue grows, so that jobs wait at the switch.
            for _ in range(2):
                job = queue.query("INCR", "last")
                queue.pipeline([["MULTI"], ["HSET", f"job:{job}", "input", job], ["RPUSH", "waiting", job], ["EXEC"]])
            job = int(queue.query("LMOVE", "waiting", "active", "LEFT", "RIGHT"))
            cache.query("SET", f"page:{job}", queue.query("HGET", f"job:{job}", "input"), "EX", 9000)
            queue.query("EVAL", COMPLETE_JOB, 2, "active", "done", job)
            completed.append(job)
            stop.wait(0.002)

    with ThreadPoolExecutor(len(ports)) as pool:
        workers = [pool.submit(work, port) for port in ports]

        def complete(jobs):
            goal = len(completed) + jobs
            until("jobs are completed", lambda: len(completed) >= goal or any(worker.done() for worker in workers))

        try:
            yield complete
        finally:
            stop.set()
        for worker in workers:
            worker.result()


def cache_and_queue(setup):
    """One command imports a cache in database 0 and a busy queue in database 1. The cache spreads, and the workers go on."""
    source = setup.redis()
    with application([source.port] * 2) as complete:
        complete(100)
        process = setup.follow(source.url)
        complete(100)
    output = finish(process)
    expect(["database 0 (sharded)" in output, "database 1 (unsharded)" in output], [True, True])
    data.assert_equal([source.port], setup.port)
    shares = [resp.Connection(port + CLUSTER_OFFSET).query("DBSIZE") for port in setup.cluster.nodes]
    expect((sum(shares), min(shares) > sum(shares) / 4), (source.query("DBSIZE"), True))
    setup.processes.stop(source.process)
    queue = setup.connect(1)
    waited = queue.query("LRANGE", "waiting", 0, -1)
    with application(setup.cluster.nodes) as complete:
        complete(len(waited))
    done, waiting = (queue.query("LRANGE", name, 0, -1) for name in ["done", "waiting"])
    expect(set(waited) - set(done), set())
    expect(sorted(map(int, done + waiting)), list(range(1, int(queue.query("GET", "last")) + 1)))
    expect(setup.connect().query("MGET", *(b"page:" + job for job in done)), done)
    return f"{len(waited)} jobs waited at the switch; cached keys by node: {shares}"


def chosen_databases(setup):
    """A backup or restore of some databases leaves the other databases and their functions alone."""
    setup.replace_cluster("0,2")
    target = setup.connect()
    for db, key in enumerate("abcd"):
        target.pipeline(in_database(db, ["SET", key, 1]))
    target.query("FUNCTION", "LOAD", library("f", 1))
    setup.run("backup", "dump.rdb", "--db", "2,3,4")
    loaded = setup.redis("--dir", setup.folder)
    expect(keys_of(loaded.port), "2:c 3:d")
    target.pipeline(in_database(4, ["SET", "new", 1]))
    setup.run("restore", "dump.rdb", "--flush")
    setup.run("restore", "dump.rdb", "--db", "3:1", fails_with=["database 1 has 1 key"])
    setup.run("restore", "dump.rdb", "--flush", "--db", 1, fails_with=["not in the backup"])
    setup.run("restore", "dump.rdb", "--flush", "--db", "4:1", fails_with=["no keys to restore", "--db 2,3"])
    setup.run("restore", "dump.rdb", "--db", "2:5")
    target.query("FUNCTION", "LOAD", "REPLACE", library("f", 2))
    swap = ["restore", "dump.rdb", "--flush", "--db", "2:3,3:2"]
    setup.run(*swap, fails_with=["'f' already exists", "--skip-functions"])
    expect(keys_of(setup.port), "0:a 1:b 2:c 3:d 5:c")
    setup.run(*swap, "--skip-functions")
    expect((keys_of(setup.port), target.query("FCALL", "f", 0)), ("0:a 1:b 2:d 3:c 5:c", 2))


def chosen_import(setup):
    """An import with --db renumbers the writes of its source, and changes no other database."""
    source, other = setup.redis("--databases", 20), setup.connect(2)
    # This deadline is suspended, as if another import were filling the database.
    other.pipeline([["SET", "own", 1, "PXAT", 65 * 10**12], ["FUNCTION", "LOAD", library("shared", 1)]])
    source.pipeline([["FUNCTION", "LOAD", library(name, 1)] for name in ["shared", "new"]])
    for db in [0, 1, 2, 17, 18]:
        source.pipeline(in_database(db, ["SET", f"of{db}", 1]))
    options = [source.url, "--db", "0:1,17:0"]
    process = setup.follow(*options)
    expect(keys_of(setup.port), "0:of17 1:of0 2:own")
    source.pipeline([
        *in_database(18, ["FLUSHALL"], ["FUNCTION", "FLUSH"]), ["MULTI"],
        *in_database(0, ["MSET", "a", 1, "b", 2, "c", 3], ["MOVE", "a", 17], ["MOVE", "b", 2], ["COPY", "c", "d", "DB", 17],
                     ["COPY", "c", "e", "DB", 1], ["COPY", "c", "f", "DB", 0], ["SWAPDB", 1, 2]),
        *in_database(17, ["INCR", "d"], ["MOVE", "d", 0]), *in_database(1, ["MOVE", "b", 3]), *in_database(2, ["FLUSHDB"]), ["EXEC"]])
    with data.writing([source.port], lambda: in_database(1, ["INCR", "still in use"])):
        finish(process)
    expect((keys_of(setup.port), setup.connect(1).query("GET", "d")), ("0:a 1:c 1:d 1:f 2:own", b"4"))
    expect([it[1] for it in other.query("FUNCTION", "LIST")], [b"shared"])
    for command, error in [(["COPY", "b", "g", "DB", 0], "is not imported"), (["MOVE", "b", 17], "is not imported"),
                           (["SWAPDB", 0, 3], "has no SWAPDB")]:
        process = setup.follow(*options, "--flush")
        source.pipeline(in_database(3, command))
        ended(process, error, "incomplete copy")
    expect(other.query("PEXPIRETIME", "own"), 65 * 10**12)


def renumbered_import(setup):
    """Random writes reach the right databases when all of them get other numbers."""
    source, draw = setup.redis(), random.Random(1)
    with data.writing([source.port], lambda: data.random_writes(draw, setup.server, False)) as sent:
        process = setup.follow(source.url, "--db", "0:1,1:15,15:0")
        goal = sum(sent) + setup.scale * 2
        process.wait_for("keep up", lambda: sum(sent) > goal, PATIENCE_S)
    finish(process)
    source.pipeline([["SWAPDB", 0, 1], ["SWAPDB", 0, 15]])
    return f"{data.assert_equal([source.port], setup.port, is_exact=False)} keys"
