"""An administrator who keeps switching the modes of databases, with their keys."""
import contextlib
import json
import random
import re
import threading

from .. import Failed
from .history import SHARDED_DATABASE

PAUSE_MAX_S = 0.2
RETRY_PAUSE_S = 0.5
TIMEOUT_S = 40
# These errors are too frequent to be worth a line.
NOT_BEGUN = re.compile("is not settled|cannot reach the NameNode")


def switched_databases(is_full):
    """Returns the databases to switch. The sharded database of a full cluster does not fit on one node."""
    return (1,) if is_full else (SHARDED_DATABASE, 1)


@contextlib.contextmanager
def keep_switching(experiment):
    """Shards and unshards the `switched` databases of the cluster until the end of `with`. It is a problem if no switch commits."""
    cluster = experiment.cluster
    generator = random.Random(f"{experiment.seed} switches")
    next_verbs = {database: "unshard" if database == SHARDED_DATABASE else "shard" for database in cluster.settings.switched}
    stopped = threading.Event()
    committed = 0
    failed = 0

    def switch():
        nonlocal committed, failed
        while not stopped.wait(generator.uniform(0, PAUSE_MAX_S)):
            database = generator.choice(cluster.settings.switched)
            verb = next_verbs[database]
            try:
                result = json.loads(cluster.admin(verb, database, "--yes", "--json", timeout_s=TIMEOUT_S))
            except Failed as error:
                # If the switch has committed all the same, the next attempt changes nothing.
                reason = str(error).rpartition("annulet: ")[2].strip()
                if not NOT_BEGUN.search(reason):
                    failed += 1
                    experiment.say(f"{verb} {database} has failed: {reason}")
                stopped.wait(RETRY_PAUSE_S)
                continue
            next_verbs[database] = "unshard" if verb == "shard" else "shard"
            if result["changed"]:
                committed += 1
                experiment.say(f"database {database} is {verb}ed with {result['kept_keys']:,} keys")

    thread = threading.Thread(target=switch, daemon=True)
    thread.start()
    try:
        yield
    finally:
        stopped.set()
        thread.join()
        experiment.say(f"{committed} switches have committed, and {failed} have failed")
    experiment.expect(committed, "no switch has committed")
