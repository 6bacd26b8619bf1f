"""RQ: how many small jobs a second are queued and run by two workers that do not fork."""
import subprocess
import sys
import time

import redis
from harness import HOST, PORT, QUEUE_DB, warm_rate
from rq import Queue

URL = f"redis://{HOST}:{PORT}/{QUEUE_DB}"
WARM_UP, JOBS = 100, 600


def jobs_per_second(jobs):
    queue = Queue(connection=redis.Redis.from_url(URL))
    finished = queue.finished_job_registry
    goal, began = finished.get_job_count(cleanup=False) + jobs, time.perf_counter()
    for number in range(jobs):
        queue.enqueue(abs, number)
    while finished.get_job_count(cleanup=False) < goal:
        time.sleep(0.01)
    return jobs / (time.perf_counter() - began)


def main():
    command = [sys.executable, "-m", "rq.cli", "worker", "--url", URL, "--worker-class", "rq.SimpleWorker", "--quiet"]
    workers = [subprocess.Popen(command) for _ in range(2)]
    rate = warm_rate(jobs_per_second, WARM_UP, JOBS)
    for worker in workers:
        worker.kill()
    print(rate)


if __name__ == "__main__":
    main()
