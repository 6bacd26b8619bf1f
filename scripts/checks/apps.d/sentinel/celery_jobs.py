"""Celery with Sentinel for its broker and its results: a producer (`produce`) or a worker (`work`)."""
import sys

import ledger
from celery import Celery
from harness import check
from sentinel_settings import DATABASE, MASTER_NAME, SENTINELS

RESULTS_EVERY = 20
URL = ";".join(f"sentinel://{host}:{port}/{DATABASE}" for host, port in SENTINELS)
RETRY_POLICY = {"max_retries": 240, "interval_start": 0, "interval_step": 0.25, "interval_max": 0.25}

app = Celery("jobs", broker=URL, backend=URL)
app.conf.broker_transport_options = {
    "master_name": MASTER_NAME,
    # A task that was recorded just before a kill is queued again after these seconds. By default that takes an hour.
    "visibility_timeout": 10, "unacked_mutex_expire": 5, "unacked_restore_interval": 1, "unacked_restore_throttle": 1}
app.conf.result_backend_transport_options = {"master_name": MASTER_NAME, "retry_policy": RETRY_POLICY}
app.conf.result_backend_always_retry = True
app.conf.task_publish_retry_policy = RETRY_POLICY


@app.task
def work(number, payload):
    ledger.work(number, payload)
    return number


def check_results(results):
    """Takes the results of the tasks that are done."""
    for number in sorted(ledger.done() & results.keys()):
        check(results.pop(number).get(timeout=60) == number, f"the result of task {number}")


if sys.argv[1] == "work":
    app.worker_main(["--quiet", "worker", "--concurrency", "2", "--loglevel", "WARNING", "--without-mingle"])
else:
    results = {}
    for number, payload in ledger.jobs():
        results[number] = work.delay(number, payload)
        ledger.accept(number)
        if number % RESULTS_EVERY == 0:
            check_results(results)
    check_results(results)
