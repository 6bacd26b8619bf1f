"""Celery: how many small tasks a second are queued, run and answered."""
import subprocess
import sys
import time

from celery import Celery, group
from harness import HOST, PORT, QUEUE_DB, warm_rate

URL = f"redis://{HOST}:{PORT}/{QUEUE_DB}"
WARM_UP, TASKS = 200, 2000

app = Celery("celery_speed", broker=URL, backend=URL)
app.conf.update(broker_connection_retry_on_startup=True)


@app.task
def double(number):
    return 2 * number


def tasks_per_second(tasks):
    began = time.perf_counter()
    group(double.s(number) for number in range(tasks))().get(timeout=60)
    return tasks / (time.perf_counter() - began)


def main():
    worker = subprocess.Popen([sys.executable, "-m", "celery", "-A", "celery_speed", "worker", "--concurrency", "2",
                               "--loglevel", "ERROR", "--without-mingle", "--without-gossip"])
    rate = warm_rate(tasks_per_second, WARM_UP, TASKS)
    worker.terminate()
    worker.wait(20)
    # Last, since the worker says good-bye on the same output.
    print(rate)


if __name__ == "__main__":
    main()
