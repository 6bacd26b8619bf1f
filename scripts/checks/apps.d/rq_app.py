"""RQ: two workers, jobs that depend on each other, jobs for later; each runs once."""
import subprocess
import sys
import time
from datetime import timedelta

import redis
from harness import HOST, PORT, QUEUE_DB, changing, check
from rq import Queue, get_current_job

URL = f"redis://{HOST}:{PORT}/{QUEUE_DB}"
connection = redis.Redis.from_url(URL)
# Workers are told of a job by its name.
DOUBLE = "rq_app.double"


def double(number):
    """A job. Counts its runs."""
    connection.hincrby("ran", get_current_job().id, 1)
    return number * 2


def finished(job, timeout_s=20):
    """The job's result, when it has one."""
    deadline = time.monotonic() + timeout_s
    while time.monotonic() < deadline:
        if job.get_status(refresh=True) == "finished":
            return job.return_value()
        check(job.get_status(refresh=False) != "failed", f"a job failed: {job.latest_result()}")
        time.sleep(0.01)
    raise SystemExit(f"wrong: a job is {job.get_status()} after {timeout_s} s")


def main():
    command = [sys.executable, "-m", "rq.cli", "worker", "--url", URL, "--with-scheduler", "--quiet"]
    # The runner ends them: redis-py sometimes takes a minute to end a thread that has unsubscribed, with any server.
    for _ in range(2):
        subprocess.Popen(command)
    queue = Queue(connection=connection)
    check(finished(queue.enqueue(DOUBLE, 1)) == 2, "a result")
    later = [queue.enqueue_in(timedelta(seconds=2), DOUBLE, number) for number in range(3)]
    jobs = 4
    while changing():
        first = queue.enqueue(DOUBLE, jobs)
        second = queue.enqueue(DOUBLE, 21, depends_on=first)
        check(finished(second) == 42 and finished(first) == jobs * 2, "a result")
        jobs += 2
    check([finished(job) for job in later] == [0, 2, 4], "jobs for later")
    counts = connection.hgetall("ran")
    check(len(counts) == jobs and set(counts.values()) == {b"1"}, f"{jobs} jobs ran as {counts}")
    print(f"{jobs} jobs, each ran once")


if __name__ == "__main__":
    main()
