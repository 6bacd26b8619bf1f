"""Measures how many jobs per second the queues do beside a large cache, before and after the cluster has learned their keys."""
import json
import statistics
from collections.abc import Sequence
from pathlib import Path

from .. import Failed, programs, require
from ..processes import Processes
from ..resp import Connection
from ..servers import Cluster, start_redis
from . import applications
from .cache import CacheLoad
from .deployments import CACHE_TTL_S, NODES, database_owners

PROGRAMS = {"bullmq": "bullmq_speed.mjs", "celery": "celery_speed.py", "rq": "rq_speed.py", "sidekiq": "sidekiq_speed.rb"}
ROUNDS = 3
TIMEOUT_S = 180
MAXMEMORY = 256 << 20
# The queue runs for this long before its rate with a group is measured.
LEARNING_S = 40


def measure(processes: Processes, names: Sequence[str], annulet: Path) -> None:
    """Prints for each queue its jobs per second in several places, and their ratio to Valkey."""
    for name in names or PROGRAMS:
        if name not in PROGRAMS:
            raise Failed(f"the speed of {name} is not measured; that of these is: {' '.join(PROGRAMS)}")
        valkey = start_redis(processes, programs.server("valkey"))
        cluster = Cluster(processes, annulet, NODES, env={"ANNULET_DATANODE__MAXMEMORY": MAXMEMORY})
        CacheLoad(Connection(cluster.port), 2 * MAXMEMORY, CACHE_TTL_S)
        measure_queue(name, cluster, valkey.port)
        processes.stop_all()


def measure_queue(name: str, cluster: Cluster, valkey: int) -> None:
    Connection(cluster.port).query("CONFIG", "SET", "automatic-groups", "no")
    print(f"{name:8} {rate(name, cluster.port, 0):7.0f} jobs/s         database 0 without a group", flush=True)
    Connection(cluster.port).query("CONFIG", "SET", "automatic-groups", "yes")
    rate(name, cluster.port, 0, LEARNING_S)
    groups = json.loads(cluster.admin("group", "list", "--json"))["groups"]
    require(groups, f"no group was learned for {name}")
    print(f"{name:8} has the group {' '.join(row['pattern'] for row in groups)}", flush=True)
    places = {"Valkey": (valkey, 0)}
    for db, owner in enumerate((int(groups[0]["node"].rpartition(":")[2]), database_owners(cluster)[1])):
        places[f"database {db}, through the node that holds the queue"] = (owner, db)
        places[f"database {db}, through another node"] = (next(port for port in cluster.nodes if port != owner), db)
    # In turns, and compared within each round: the machine may become slower or faster meanwhile.
    rounds = [{place: rate(name, port, db) for place, (port, db) in places.items()} for _ in range(ROUNDS)]
    for place in places:
        ratio = statistics.median(it[place] / it["Valkey"] for it in rounds)
        print(f"{name:8} {statistics.median(it[place] for it in rounds):7.0f} jobs/s  {ratio:5.2f}  {place}", flush=True)


def rate(name: str, port: int, db: int, warm_up_s: int = 0) -> float:
    """Runs a queue, deletes its keys, and returns its jobs per second."""
    with Processes() as processes:
        env = {**applications.environment(port, queue_db=db), "WARM_UP_S": warm_up_s}
        process = applications.start(processes, applications.SOURCES / "speed" / PROGRAMS[name], processes.folder(), env)
        result = float(applications.result(process, TIMEOUT_S))
    client = Connection(port)
    client.query("SELECT", db)
    keys = [key for key in client.query("KEYS", "*") if not key.startswith(b"cache:")]
    for first in range(0, len(keys), 1000):
        client.query("UNLINK", *keys[first:first + 1000])
    return result
