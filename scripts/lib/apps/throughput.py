"""Measures how many jobs per second the queues do on annulet, beside one Valkey in the same run."""
import statistics

from .. import Failed, programs
from ..resp import Connection
from ..servers import Cluster, start_redis
from . import applications
from .deployments import NODES, database_owners

PROGRAMS = {"bullmq": "bullmq_speed.mjs", "celery": "celery_speed.py"}
ROUNDS = 3
TIMEOUT_S = 120


def measure(processes, names, annulet):
    """Prints for each queue the medians of the jobs per second and of their ratio to Valkey, in a sharded and an unsharded database."""
    valkey, cluster = start_redis(processes, programs.server("valkey")), Cluster(processes, annulet, NODES)
    owner = database_owners(cluster)[1]
    places = {
        "Valkey": (valkey.port, 0),
        f"database 0, with keys on {NODES} nodes": (cluster.port, 0),
        "database 1, through the node that holds it": (owner, 1),
        "database 1, through another node": (next(port for port in cluster.nodes if port != owner), 1),
    }
    for name in names or PROGRAMS:
        if name not in PROGRAMS:
            raise Failed(f"the speed of {name} is not measured; that of these is: {' '.join(PROGRAMS)}")
        rates = {place: [] for place in places}
        # In turns, and compared within each round: the machine may become slower or faster meanwhile.
        for _ in range(ROUNDS):
            for place, (port, db) in places.items():
                Connection(port).query("FLUSHALL")
                env = applications.environment(port, queue_db=db)
                process = applications.start(processes, applications.SOURCES / "speed" / PROGRAMS[name], processes.folder(), env)
                rates[place].append(float(applications.result(process, TIMEOUT_S)))
        for place in places:
            ratio = statistics.median(rate / valkey for rate, valkey in zip(rates[place], rates["Valkey"], strict=True))
            print(f"{name:8} {statistics.median(rates[place]):7.0f} jobs/s  {ratio:5.2f}  {place}", flush=True)
