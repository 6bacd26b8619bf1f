"""Measures how many jobs per second the queues do on annulet, beside one Valkey in the same run."""
import statistics

from .. import Failed
from . import applications

PROGRAMS = {"bullmq": "bullmq_speed.mjs", "celery": "celery_speed.py"}
ROUNDS = 3
TIMEOUT_S = 120


def measure(processes, names, valkey, cluster):
    """Prints for each queue the medians of the jobs per second and of their ratio to Valkey, on annulet through two nodes."""
    places = {
        "Valkey": valkey.connect,
        "the node that holds the database": lambda: cluster.connect(owner=True),
        "another node": cluster.connect,
    }
    for name in names or PROGRAMS:
        if name not in PROGRAMS:
            raise Failed(f"the speed of {name} is not measured; that of these is: {' '.join(PROGRAMS)}")
        rates = {place: [] for place in places}
        # In turns, and compared within each round: the machine may become slower or faster meanwhile.
        for _ in range(ROUNDS):
            for place, connect in places.items():
                process = applications.start(processes, applications.SOURCES / "speed" / PROGRAMS[name], processes.folder(), connect())
                rates[place].append(float(applications.result(process, TIMEOUT_S)))
        for place in places:
            ratio = statistics.median(rate / valkey for rate, valkey in zip(rates[place], rates["Valkey"], strict=True))
            print(f"{name:8} {statistics.median(rates[place]):7.0f} jobs/s  {ratio:5.2f}  {place}", flush=True)
