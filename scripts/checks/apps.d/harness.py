"""What scripts/checks/apps tells an application: where to connect, and whether the cluster is still being changed."""
import os
import pathlib
import time
from concurrent.futures import ThreadPoolExecutor

HOST = "127.0.0.1"
PORT, CLUSTER = int(os.environ["CLIENT_PORT"]), int(os.environ["CLUSTER_PORT"])
# The database of queues, locks and transactions. Caches and sessions are always in database 0.
QUEUE_DB = int(os.environ["QUEUE_DB"])
_FOLDER = pathlib.Path(os.environ["APP_FOLDER"])


def changing():
    """Whether to go on working. The first call says that the application is at work: then a node joins, and another drains."""
    (_FOLDER / "working").touch()
    return not (_FOLDER / "changed").exists()


def together(*calls):
    """Runs each call, a function and its arguments, in a thread; returns their results. An exception of one is raised here."""
    with ThreadPoolExecutor(len(calls)) as pool:
        return [future.result() for future in [pool.submit(*call) for call in calls]]


def warm_rate(measure, warm_up, jobs):
    """Calls `measure(warm_up)` for the time that the runner asks for, and at least once. Then returns `measure(jobs)`."""
    end = time.monotonic() + float(os.environ["WARM_UP_S"])
    while measure(warm_up) and time.monotonic() < end:
        pass
    return measure(jobs)


def check(holds, what):
    """Ends the application as failed unless `holds`."""
    if not holds:
        raise SystemExit(f"wrong: {what}")
