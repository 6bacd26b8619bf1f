"""An administrator who keeps switching the modes of databases, with their keys, or the patterns of a key group."""
import contextlib
import json
import random
import re
import threading

from .. import Failed
from .cluster import Cluster
from .history import SHARDED_DATABASE

PAUSE_MAX_S = 0.2
RETRY_PAUSE_S = 0.5
TIMEOUT_S = 40
# These errors are too frequent to be worth a line.
NOT_BEGUN = re.compile("is not settled|cannot reach the NameNode")
PATTERNS = ("append:*", "counter:*", "register:*", "queue:*", "lock:*", "expiry:*", "cache:1:*", "transfer:*", "transfer:1:*")


def switched_databases(change, is_full):
    """Returns the databases whose keys `change` moves. The sharded database of a full cluster does not fit on one node."""
    if change is not switch_mode:
        return (SHARDED_DATABASE,) if change else ()
    return (1,) if is_full else (SHARDED_DATABASE, 1)


def switch_mode(cluster: Cluster, generator: random.Random) -> str | None:
    """Gives one of the `switched` databases a random mode. Describes the change, if it is one."""
    database, verb = generator.choice(cluster.settings.switched), generator.choice(("shard", "unshard"))
    result = json.loads(cluster.admin(verb, database, "--yes", "--json", timeout_s=TIMEOUT_S))
    return f"database {database} is {verb}ed with {result['kept_keys']:,} keys" if result["changed"] else None


def change_group(cluster: Cluster, generator: random.Random) -> str | None:
    """Adds a random pattern to the group of the sharded database, or removes it. Describes the change, if it is one."""
    pattern = generator.choice(PATTERNS)
    rows = json.loads(cluster.admin("group", "list", "--json"))["groups"]
    verb = "remove" if any(row["pattern"] == pattern for row in rows) else "add"
    result = json.loads(cluster.admin("group", verb, SHARDED_DATABASE, pattern, "--json", timeout_s=TIMEOUT_S))
    return f"group {verb} {pattern} has moved {result['moved_keys']:,} keys" if result["changed"] else None


@contextlib.contextmanager
def keep_switching(experiment, change):
    """Calls `switch_mode` or `change_group` until the end of `with`. It is a problem if no switch commits."""
    generator = random.Random(f"{experiment.seed} switches")
    stopped = threading.Event()
    committed = 0
    failed = 0

    def switch():
        nonlocal committed, failed
        while not stopped.wait(generator.uniform(0, PAUSE_MAX_S)):
            try:
                description = change(experiment.cluster, generator)
            except Failed as error:
                reason = str(error).rpartition("annulet: ")[2].strip()
                if not NOT_BEGUN.search(reason):
                    failed += 1
                    experiment.say(f"a switch has failed: {reason}")
                stopped.wait(RETRY_PAUSE_S)
                continue
            if description:
                committed += 1
                experiment.say(description)

    thread = threading.Thread(target=switch, daemon=True)
    thread.start()
    try:
        yield
    finally:
        stopped.set()
        thread.join()
        experiment.say(f"{committed} switches have committed, and {failed} have failed")
    experiment.expect(committed, "no switch has committed")
