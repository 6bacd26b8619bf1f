"""Job queues that know only Sentinel addresses, while every node is drained in turn, and then killed in turn.

A drain loses no job, and no process exits. A kill may lose one job for each pop that a worker can have in flight through the killed
node, and none that was submitted later. The applications share a cluster, because its changes take most of the time.
"""
import collections
import time
from concurrent.futures import ThreadPoolExecutor

from .. import Failed, programs
from .packages import SOURCES
from .queues import WORKERS, QueueRun
from .sentinel_deployments import SentinelCluster, SentinelValkey

# The program of each client, and the number of pops that one of its workers has in flight.
CLIENTS = {"redis-py": ("redis_py_jobs.py", 4), "redis-py-asyncio": ("redis_py_asyncio_jobs.py", 4), "ioredis": ("node_jobs.mjs", 4),
           "ioredis-detector": ("node_jobs.mjs", 4), "node-redis": ("node_jobs.mjs", 4),
           "celery": ("celery_jobs.py", 1), "sidekiq": ("sidekiq_jobs.rb", 4)}
SECURE_CLIENTS = ("redis-py", "ioredis-detector", "node-redis")
# A producer pauses after each job for this long per other application, so that together they leave the servers some processor time.
PAUSE_S = 0.004
# When its connection closes, a Celery worker queues the tasks again whose acknowledgement it could not send.
REPEATS_JOBS = ("celery",)
# Celery pops a task and records it with a second command. A Valkey that stops does not run that command.
LOSES_WHEN_VALKEY_STOPS = ("celery",)
# A worker of Celery 5.7 sometimes exits with this bug of its own while no master can be reached, on Valkey too. It is then restarted.
CELERY_CRASH = """Unrecoverable error: AttributeError("'NoneType' object has no attribute 'hostname'")"""
# The processes of an application are numbered: first the workers, then the producer.
PRODUCER = WORKERS


class SentinelQueue:
    """A client that asks the Sentinels for its master.

    With `is_secure`, there are TLS, announced host names, and different passwords for the Sentinels and the master.
    """

    scenario = "sentinel"

    def __init__(self, name, client, is_secure=False):
        self.name, self.client, self.is_secure = name, client, is_secure
        file, self.pops = CLIENTS[client]
        self.path = SOURCES / "sentinel" / file
        self.summary = "a producer and two workers" + (", with TLS, host names and passwords" if is_secure else "")


def found():
    """Every application by its name."""
    queues = [*(SentinelQueue(client, client) for client in CLIENTS),
              *(SentinelQueue(f"{client}-tls", client, is_secure=True) for client in SECURE_CLIENTS)]
    return {queue.name: queue for queue in queues}


def run(processes, queues, options):
    """Runs the applications with `annulet`, `valkey`, `queue_db` and `timeout` of the options. Returns the names of those that failed."""
    failed = []
    for is_secure in sorted({queue.is_secure for queue in queues}):
        cluster = (SentinelValkey(processes, is_secure, options.queue_db) if options.valkey
                   else SentinelCluster(processes, programs.annulet(options.annulet), is_secure, options.queue_db))
        chosen = [queue for queue in queues if queue.is_secure == is_secure]
        faults = Faults(cluster, [SentinelRun(queue, processes, cluster, options.timeout, PAUSE_S * (len(chosen) - 1)) for queue in chosen])
        failed += faults.inject()
        if panics := cluster.panics():
            raise Failed(panics)
        processes.stop_all()
    return failed


class Faults:
    """Drains and kills the nodes under some applications. An application that fails is stopped, and the others go on."""

    def __init__(self, cluster, runs):
        self._cluster, self._runs, self._failed = cluster, runs, []

    def inject(self):
        """Injects all faults and prints a line for each application. Returns the names of those that failed."""
        self._each(SentinelRun.check, "the start")
        for fault in ("drain", "kill"):
            self._strike_every_node(fault)
        self._each(SentinelRun.finish)
        for run in self._runs:
            print(f"{run.name:22} {'ok':6} {run}", flush=True)
        return self._failed

    def _strike_every_node(self, fault):
        nodes = list(self._cluster.nodes)
        for node in nodes:
            self._strike(fault, node)
        # A client may have escaped by moving to a node whose turn was over.
        for node in nodes:
            if any(run.users(node) & run.spared(fault) for run in self._runs):
                self._strike(fault, node)
        self._each(SentinelRun.check_struck, fault)

    def _strike(self, fault, node):
        """Drains or kills a node, and starts it again when the applications work without it."""
        if not self._runs:
            return
        began = time.monotonic()
        self._each(SentinelRun.expect, fault, node)
        if fault == "drain":
            self._cluster.drain(node)
        else:
            self._cluster.kill(node)
            self._each(SentinelRun.note_last_job)
            self._cluster.wait_for_failover(node)
        self._each(SentinelRun.check, f"the {fault} of {node}")
        self._cluster.restart(node)
        self._each(SentinelRun.check, f"the return of {node}")
        print(f"the {fault} and the return of {node} took {time.monotonic() - began:.0f} s", flush=True)

    def _each(self, step, *arguments):
        def attempt(run):
            try:
                with run.checked():
                    step(run, *arguments)
            except Failed as error:
                return error
            return None

        with ThreadPoolExecutor(max(len(self._runs), 1)) as pool:
            errors = dict(zip(self._runs, pool.map(attempt, self._runs), strict=True))
        for run, error in errors.items():
            if error:
                print(f"{run.name:22} FAILED {error}", flush=True)
                run.stop()
                self._runs.remove(run)
                self._failed.append(run.name)


class SentinelRun(QueueRun):
    """One producer and two workers that run through all faults. Its checks raise `Failed`."""

    def __init__(self, queue, processes, cluster, timeout_s, pause_s):
        super().__init__(queue, processes, cluster, timeout_s)
        self.name = queue.name
        self._env |= {"NAME": queue.name, "CLIENT": queue.client, "POPS": queue.pops, "PAUSE_SECONDS": pause_s}
        # The jobs that earlier faults have lost; how many the present fault may lose, and the highest number that these may have.
        self._lost, self._losses_max, self._last_job = set(), 0, 0
        self._all_losses_max, self._repeats_max = 0, 0
        # For each kind of fault, the sets of processes whose master it has struck.
        self._struck = collections.defaultdict(list)
        self._workers = [self._start("work") for _ in range(WORKERS)]
        self._producer = self._start("produce")

    def __str__(self):
        return (f"{len(self._noted('accepted'))} jobs, {len(self._undone())} not done ({self._all_losses_max} may be lost), "
                f"{self._repeats()} done twice; {len(self._struck['drain'])} drains and {len(self._struck['kill'])} kills of its master"
                + (f"; {self._restarts} workers restarted (they exit on Valkey too)" if self._restarts else ""))

    def users(self, node):
        """The numbers of the processes that are connected to a node as their master."""
        return {number for number, process in enumerate([*self._workers, self._producer])
                if not process.has_exited() and node in process.remote_ports()}

    def spared(self, fault):
        """The numbers of the processes whose master no fault of this kind has struck yet."""
        return set(range(PRODUCER + 1)).difference(*self._struck[fault])

    def expect(self, fault, node):
        """Notes what a fault that is about to strike a node may cost."""
        if not (users := self.users(node)):
            return
        self._struck[fault].append(users)
        if fault == "kill" or (isinstance(self._cluster, SentinelValkey) and self._queue.client in LOSES_WHEN_VALKEY_STOPS):
            self._losses_max, self._last_job = self._queue.pops * len(users - {PRODUCER}), float("inf")
            self._all_losses_max += self._losses_max
            # The producer sends a job again if it has not got the reply.
            self._repeats_max += PRODUCER in users

    def note_last_job(self):
        """Notes the last job that the node which was just killed can have seen. The producer has at most one in flight."""
        self._last_job = max(self._noted("accepted")) + 1

    def check(self, event):
        """Waits until the producer and every worker are at work, and the jobs accepted until then are done."""
        accepted = len(self._noted("accepted"))
        self._wait(f"the producer goes on after {event}", lambda: self._producer.has_exited() or len(self._noted("accepted")) > accepted)
        if self._producer.has_exited():
            raise Failed(f"the producer ended with {self._producer.returncode} after {event}")
        self._every_worker_works()
        self._check_jobs(event)

    def check_struck(self, fault):
        if spared := self.spared(fault):
            raise Failed(f"this run proves too little: no {fault} has struck the master of {len(spared)} processes")

    def finish(self):
        """Ends the producer, and waits for its last jobs."""
        (self._folder / "changed").touch()
        self._wait_for_producer(self._producer)
        self._check_jobs("the end")

    def stop(self):
        self._processes.stop(*self.started)

    def _check_jobs(self, event):
        expected = self._noted("accepted") - self._lost

        def missing():
            return expected - self._noted("done")

        try:
            self._wait(f"the jobs are done after {event}",
                       lambda: len(jobs := missing()) <= self._losses_max and max(jobs, default=0) <= self._last_job)
        except Failed as error:
            raise Failed(f"{error}; missing are {sorted(missing())}, and this may lose {self._losses_max}") from None
        self._lost |= missing()
        self._losses_max = 0
        if self._queue.client not in REPEATS_JOBS and self._repeats() > self._repeats_max:
            raise Failed(f"{self._repeats()} jobs were done twice after {event}, and the kills so far explain {self._repeats_max}")

    def _may_restart(self, worker):
        # In a drain of annulet a master can always be reached.
        return self._all_losses_max > 0 and CELERY_CRASH in worker.output()

    def _repeats(self):
        done = (self._folder / "done").read_text().split()
        return len(done) - len(set(done))
