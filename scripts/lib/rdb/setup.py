"""The cluster, the servers and the helpers that the scenarios of scripts/checks/rdb share."""
import signal

from .. import Failed, resp, wait_until
from ..servers import Cluster, start_redis, start_together

PATIENCE_S = 600


class Setup:
    """A cluster of two nodes, a folder, and the means to start one kind of real server."""

    def __init__(self, processes, annulet, server, program, scale):
        self.processes, self.binary, self.server, self.program, self.scale = processes, annulet, server, program, scale
        self.cluster, self.folder = Cluster(processes, annulet, 2), processes.folder()
        self.port = self.cluster.port

    def replace_cluster(self, sharded_databases):
        """Replaces the cluster by an empty one with other modes."""
        for process in self.cluster.processes:
            self.processes.stop(process)
        flags = ["--sharded-databases", sharded_databases, *start_together(2)]
        self.cluster = Cluster(self.processes, self.binary, 2, namenode_flags=flags)
        self.port = self.cluster.port

    def connect(self, db=0):
        connection = resp.Connection(self.port)
        connection.query("SELECT", db)
        return connection

    def clear(self):
        self.connect().query("FLUSHALL")

    def redis(self, *arguments):
        """A connection to a new server, which has its `process`, its `url` and the path `rdb`."""
        process = start_redis(self.processes, self.program, "--repl-diskless-sync-delay", 0, "--hz", 500, *arguments)
        connection = resp.Connection(process.port)
        process.wait_for("load its file", lambda: b"LOADING" not in connection.call("PING"))
        connection.process, connection.url = process, f"redis://127.0.0.1:{process.port}"
        connection.rdb = process.log.parent / "dump.rdb"
        return connection

    def start(self, *words, env=None, port=None):
        """Starts a subcommand."""
        return self.processes.start([self.binary, *words, "--node", f"127.0.0.1:{port or self.port}"], cwd=self.folder, env=env)

    def run(self, *words, fails_with=(), env=None):
        return ended(self.start(*words, env=env), *fails_with)

    def follow(self, *words, env=None):
        """Starts an import, and waits until it follows its sources."""
        process = self.start("import", *words, env=env)
        process.wait_for("follow its source", lambda: "lag " in process.output(), PATIENCE_S)
        return process


def ended(process, *errors):
    """The output of a process that succeeds, or fails and prints all `errors`. Notes its `peak_bytes`."""
    process.peak_bytes = 0

    def has_exited():
        process.peak_bytes = max(process.peak_bytes, process.resident_bytes(peak=True))
        return process.has_exited()

    process.wait_for("end", has_exited, PATIENCE_S)
    if process.returncode != bool(errors) or not all(error in process.output() for error in errors):
        raise Failed(f"{' '.join(process.args)} exited with {process.returncode}, expected {errors or 0}:\n{process.tail()}")
    return process.output()


def finish(process, *errors):
    process.send_signal(signal.SIGINT)
    return ended(process, *errors)


def until(what, condition):
    if not wait_until(condition, PATIENCE_S):
        raise Failed(f"timeout: {what}")


def expect(actual, expected):
    if actual != expected:
        raise Failed(f"expected {str(expected)[:500]}, got {str(actual)[:500]}")


def library(name, result):
    return f"#!lua name={name}\nredis.register_function('{name}', function() return {result} end)"
