"""Job queues whose connections are closed or whose server is full or fails: every accepted job is done, and no worker exits."""
import contextlib
import re
import time
from concurrent.futures import ThreadPoolExecutor

from .. import Failed
from ..resp import Connection
from . import applications
from .deployments import NODES

WORKERS = 2
# Time for a worker to record its last job and block again.
IDLE_AFTER_S = 2
SLOW_JOB_S = 0.5
MAXMEMORY = b"32mb"
# Errors that a healthy cluster never sends, even if the library survives them.
CLUSTER_ERRORS = re.compile("INDETERMINATE|TRYAGAIN|CLUSTERDOWN")
# Workers that also exit on Valkey (scripts/checks/apps --valkey shows it). They are restarted, as by a service manager.
EXITS_ON_VALKEY = {("haproxy", "arq")}
# Jobs that may stay undone, as on Valkey. Celery pops a task and records it with a second command, so a worker can lose one
# each time that its connections close.
LOSSES_ON_VALKEY = {("haproxy", "celery"): WORKERS * NODES}
# Jobs with an expiry time. Under `volatile-lru`, a full server evicts them instead of refusing new ones, on Valkey too.
NEEDS_NOEVICTION = ("arq",)


class Queue:
    """A program in apps.d/queues, in a scenario: `haproxy`, `idle` (behind HAProxy, no jobs), `full`, `failover` or `chaos`."""

    def __init__(self, path, scenario):
        self.path, self.scenario = path, scenario
        self.name = path.stem.removesuffix("_queue") + ("-idle" if scenario == "idle" else "")
        self.summary = "a producer and two workers"

    def run(self, processes, cluster, timeout_s):
        """Runs the scenario, each of whose steps may take `timeout_s` seconds. Returns a summary, or raises `Failed`."""
        run = QueueRun(self, processes, cluster, timeout_s)
        with run.checked():
            run.run()
        return str(run)


class QueueRun:
    """The processes of one run of a queue, and the files in which they note their jobs."""

    def __init__(self, queue, processes, cluster, timeout_s):
        self._queue, self._processes, self._cluster, self._timeout_s = queue, processes, cluster, timeout_s
        self._folder, self._env = processes.folder(), cluster.connect(queue.name)
        self.started, self._workers, self._restarts = [], [], 0
        for name in ("accepted", "workers", "done"):
            (self._folder / name).touch()

    def __str__(self):
        restarts = f"{self._restarts} workers restarted (they exit on Valkey too)" if self._restarts else "no worker restarted"
        return f"{len(self._noted('accepted'))} jobs accepted, {len(self._undone())} not done, {restarts}"

    @contextlib.contextmanager
    def checked(self):
        """Raises `Failed`, with the output of all processes, if the block fails or a process has seen an error of the cluster."""
        try:
            yield
            if errors := {error for process in self.started for error in CLUSTER_ERRORS.findall(process.output())}:
                raise Failed(" ".join(errors))
        except Failed as error:
            raise Failed("\n".join([f"{error}; {self}", *(process.tail() for process in self.started)])) from None

    def run(self):
        """Raises `Failed` unless every accepted job is done and each worker still takes jobs afterwards."""
        self._workers = [self._start("work") for _ in range(WORKERS)]
        self._produce_during(self._every_worker_works)
        if self._queue.scenario == "full":
            self._fill()
        elif self._queue.scenario == "idle":
            time.sleep(IDLE_AFTER_S)
            self._change()
        else:
            self._produce_during(self._every_worker_works, self._change)
        self._wait_for_jobs()
        self._produce_during(self._every_worker_works)
        if self._queue.scenario == "failover":
            self._check_done_once()

    def _check_done_once(self):
        # No connection closes in a failover, so no library has a reason to repeat a job.
        if extra := len((self._folder / "done").read_text().split()) - len(self._noted("accepted")):
            raise Failed(f"{extra} jobs were done twice, or done though they were refused")

    def _every_worker_works(self):
        (self._folder / "workers").write_text("")
        self._wait("every worker takes jobs", lambda: {worker.pid for worker in self._workers} <= self._noted("workers"))

    def _change(self):
        with ThreadPoolExecutor(1) as pool:
            change = pool.submit(self._cluster.change)
            self._wait("the cluster has changed", change.done)
            change.result()

    def _fill(self):
        """Holds the workers back until the server refuses a job for lack of memory."""
        policy = ["maxmemory-policy", "noeviction"] if self._queue.name in NEEDS_NOEVICTION else []
        Connection(self._env["CLIENT_PORT"]).query("CONFIG", "SET", "maxmemory", MAXMEMORY, *policy)
        (self._folder / "hold").touch()
        self._wait_for_producer(self._start("produce", job_bytes=100_000, backlog_max=10_000))
        (self._folder / "hold").unlink()

    def _produce_during(self, *actions):
        producer = self._start("produce")
        for action in actions:
            action()
        (self._folder / "changed").touch()
        self._wait_for_producer(producer)
        (self._folder / "changed").unlink()
        self._wait_for_jobs()

    def _wait_for_jobs(self):
        losses_max = LOSSES_ON_VALKEY.get((self._queue.scenario, self._queue.name), 0)
        self._wait("every accepted job is done", lambda: len(self._undone()) <= losses_max)
        if self._undone():
            time.sleep(IDLE_AFTER_S)

    def _wait_for_producer(self, producer):
        self._wait("the producer ends", lambda: producer.poll() is not None)
        if producer.returncode != 0:
            raise Failed(f"the producer ended with {producer.returncode}")

    def _wait(self, what, holds, poll_s=0.1):
        """Waits for a state and watches the workers meanwhile."""
        deadline = time.monotonic() + self._timeout_s
        while not holds():
            for index, worker in enumerate(self._workers):
                if worker.poll() is None:
                    continue
                if not self._may_restart(worker):
                    raise Failed(f"a worker exited with {worker.returncode}")
                self._workers[index] = self._start("work")
                self._restarts += 1
            if time.monotonic() > deadline:
                raise Failed(f"not within {self._timeout_s:.0f} s: {what}")
            time.sleep(poll_s)

    def _may_restart(self, _worker):
        """Whether a worker has exited as it does on Valkey too."""
        return (self._queue.scenario, self._queue.name) in EXITS_ON_VALKEY

    def _start(self, role, job_bytes=100, backlog_max=30):
        env = {**self._env, "JOB_BYTES": job_bytes, "BACKLOG_MAX": backlog_max, "FIRST_JOB": len(self.started) * 1_000_000,
               "SCENARIO": self._queue.scenario}
        self.started.append(applications.start(self._processes, self._queue.path, self._folder, env, role))
        return self.started[-1]

    def _noted(self, name):
        return set(map(int, (self._folder / name).read_text().split()))

    def _undone(self):
        return self._noted("accepted") - self._noted("done")


class ContinuousRun(QueueRun):
    """A queue whose producer and workers run until `finish`. Jobs are slow, so the load is light and the server always has a backlog."""

    def __init__(self, queue, processes, cluster, timeout_s):
        super().__init__(queue, processes, cluster, timeout_s)
        self._env["JOB_SECONDS"] = SLOW_JOB_S
        self._workers = [self._start("work") for _ in range(WORKERS)]
        self._producer = self._start("produce", job_bytes=2000)
        with self.checked():
            self._every_worker_works()

    def __str__(self):
        return f"{self._queue.name}: {super().__str__()}"

    def check(self):
        """Raises `Failed` unless the jobs accepted so far get done, and the producer goes on."""
        with self.checked():
            accepted = self._noted("accepted")
            try:
                self._wait("every accepted job is done", lambda: accepted <= self._noted("done"), poll_s=1)
            except Failed as error:
                raise Failed(f"{error}; missing are {sorted(accepted - self._noted('done'))}") from None
            if self._producer.has_exited():
                raise Failed(f"the producer ended with {self._producer.returncode}")
            self._wait("new jobs are accepted", lambda: self._noted("accepted") > accepted)

    def finish(self):
        """Stops the producer. Raises `Failed` unless each worker still takes jobs, and every accepted job was done once."""
        with self.checked():
            self._every_worker_works()
            (self._folder / "changed").touch()
            self._wait_for_producer(self._producer)
            self._wait_for_jobs()
            self._check_done_once()


def found(scenario):
    """Every queue by its name."""
    queues = [Queue(path, scenario) for path in sorted((applications.SOURCES / "queues").glob("*_queue.*"))]
    return {queue.name: queue for queue in queues}
