"""What the queues in Python share. Accepted and finished jobs are noted in files, which no fault of the server can change."""
import base64
import contextlib
import itertools
import os
import pathlib
import time

import redis
from harness import HOST, PORT, QUEUE_DB, changing

URL = os.environ.get("QUEUE_URL", f"redis://{HOST}:{PORT}/{QUEUE_DB}")
_FOLDER = pathlib.Path(os.environ["APP_FOLDER"])
_JOB_BYTES = int(os.environ["JOB_BYTES"])
JOB_SECONDS = float(os.environ.get("JOB_SECONDS", "0"))
_PAUSE_SECONDS = float(os.environ.get("PAUSE_SECONDS", "0"))
# A producer waits while so many more jobs are accepted than done.
_BACKLOG_MAX = int(os.environ["BACKLOG_MAX"])
_LINE_BYTES = 9
# Taken before a worker forks.
_WORKER = os.getpid()


def jobs():
    """Yields the number and the payload of each job, for as long as the runner wants jobs."""
    numbers = itertools.count(int(os.environ["FIRST_JOB"]))
    while changing():
        if (_FOLDER / "accepted").stat().st_size - (_FOLDER / "done").stat().st_size >= _BACKLOG_MAX * _LINE_BYTES:
            time.sleep(max(0.01, JOB_SECONDS / 5))
        else:
            yield next(numbers), base64.b64encode(os.urandom(_JOB_BYTES * 3 // 4)).decode()
            time.sleep(_PAUSE_SECONDS)


@contextlib.contextmanager
def submitting(number, *connection_errors):
    """Notes the job as accepted unless the connection closes meanwhile. Ends the producer when the server is full."""
    try:
        yield
    except Exception as error:
        if "maxmemory" in str(error):
            raise SystemExit(0) from None
        # A failover closes no connection to a surviving node, but it aborts a transaction that watches a key.
        is_failover = os.environ["SCENARIO"] in ("failover", "chaos")
        if not isinstance(error, redis.WatchError if is_failover else (redis.ConnectionError, *connection_errors)):
            raise
    else:
        accept(number)


def accept(number):
    """Notes that the server has accepted a job."""
    _note("accepted", number)


def done():
    """The numbers of the jobs that are done."""
    return set(map(int, (_FOLDER / "done").read_text().split()))


def work(number, _payload):
    """A job. Waits while the runner holds the workers back."""
    _note("workers", _WORKER)
    while (_FOLDER / "hold").exists():
        time.sleep(0.02)
    time.sleep(JOB_SECONDS)
    _note("done", number)


def _note(name, number):
    with open(_FOLDER / name, "a") as file:
        file.write(f"{number:08}\n")
