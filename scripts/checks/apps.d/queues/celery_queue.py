"""Celery: a producer (`produce`) or a worker (`work`)."""
import sys

import ledger
from celery import Celery
from kombu.exceptions import OperationalError

app = Celery("jobs", broker=ledger.URL)
work = app.task(ledger.work)
if sys.argv[1] == "work":
    app.worker_main(["--quiet", "worker", "--concurrency", "2", "--loglevel", "WARNING", "--without-mingle"])
else:
    for number, payload in ledger.jobs():
        with ledger.submitting(number, OperationalError):
            work.delay(number, payload)
