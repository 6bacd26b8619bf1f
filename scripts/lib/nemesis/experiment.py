"""One cluster under load, with the checks that end every run and the files that a failure leaves."""
import collections
import contextlib
import json
import time

from .. import TARGET, Failed, require, wait_until
from . import checker, now, owners
from .conditions import Conditions, is_evictable
from .filler import Filler
from .history import OK, SHARDED_DATABASE, error_code
from .workloads import DATABASES, Load, exchange_with

RESULTS = TARGET / "nemesis"
FORMATION_TIMEOUT_S = 90
# After the end of all faults, every key has to be served within the first time, and the cluster has to be whole within the second.
# A node that has stalled repeatedly waits up to a minute for its slots.
SERVED_TIMEOUT_S = 60
WHOLE_TIMEOUT_S = 150
POLL_INTERVAL_S = 0.3
# Keys that are written before the faults, and read after them. They give migrations and full syncs some work.
IDLE_KEYS = 1000
IDLE_VALUE_BYTES = 200
PROBED_SLOTS = 40
SHOWN_EXAMPLES = 2


def idle_value(number):
    return str(number).ljust(IDLE_VALUE_BYTES, "x")


class Experiment:
    """A cluster, the load on it, and what has gone wrong.

    `anomalies` has the findings of the checker. `problems` has a text for every other failure.
    """

    def __init__(self, cluster, seed):
        self.cluster = cluster
        self.seed = seed
        self.anomalies = []
        self.problems = []
        self._events = []
        self._load = None
        self._filler = Filler(cluster, seed) if cluster.settings.full else None
        self._owners = owners.Owners()
        self._is_stuck = False
        self._idle_database = next(it for it in DATABASES if not is_evictable(cluster.settings.full, "idle", it, cluster.settings.switched))

    def run(self, inject_faults):
        """Starts the cluster and the load, calls `inject_faults(self)`, and checks the history and the healing."""
        self._set_up()
        with contextlib.ExitStack() as background:
            if self.cluster.settings.has_clocks:
                background.enter_context(owners.watch(self.cluster, self._owners))
            if self._filler:
                background.enter_context(self._filler)
            self._fill()
            self._load = Load(self.cluster, self.seed)
            self._load.start()
            self.say("the cluster has formed, and the load begins")
            try:
                inject_faults(self)
                self.wait_until_whole()
                self._fill()
            except (Failed, OSError) as error:
                self.problems.append(f"{error}\n{self.cluster.status_text()}")
            self._load.stop()
        self._check()

    def say(self, text):
        """Prints an event with the time of the history, and with the time of day as in the logs."""
        line = f"{now():6.1f} {time.strftime('%H:%M:%S', time.gmtime())} {text}"
        self._events.append(line)
        print(line, flush=True)

    def expect(self, condition, problem):
        """Records a problem unless `condition` is true. The run goes on."""
        if not condition:
            self.say(f"PROBLEM: {problem.splitlines()[0]}")
            self.problems.append(problem)

    def is_served(self):
        """Returns whether every started DataNode runs writes to many slots and to the unsharded databases.

        A full node may refuse the writes.
        """
        accepted_codes = {"OOM"} if self.cluster.settings.full else set()
        try:
            for node in self.cluster.started_nodes():
                for database in DATABASES:
                    with contextlib.closing(self.cluster.connect(node, database, timeout_s=1)) as connection:
                        count = PROBED_SLOTS if database == SHARDED_DATABASE else 1
                        exchanges = exchange_with(connection, [["SET", f"served:{number}", 1] for number in range(count)])
                    if {error_code(it.reply.error) for it in exchanges if it.reply.error} - accepted_codes:
                        return False
        except (Failed, OSError):
            return False
        return True

    def wait_until_whole(self):
        """Raises `Failed` unless the cluster becomes whole and serves all keys, without an operator.

        A cluster whose slots or replicas do not fit into its full nodes only has to serve all keys. Its status is printed.
        """
        began = now()

        def is_healed():
            is_whole = self.cluster.is_whole()
            self._is_stuck = not is_whole and self.cluster.is_stuck_for_memory()
            return (is_whole or self._is_stuck) and self.is_served()

        require(wait_until(is_healed, WHOLE_TIMEOUT_S, POLL_INTERVAL_S), f"the cluster has not healed within {WHOLE_TIMEOUT_S} s")
        if self._is_stuck:
            self.say(f"the placement is stuck for lack of memory:\n{self.cluster.status_text()}")
        else:
            self.say(f"the cluster is whole after {now() - began:.1f} s")

    def read_idle_keys(self, node):
        """Returns the numbers of idle keys that have a wrong value or none, and of those for which a DataNode gives an error."""
        with contextlib.closing(self.cluster.connect(node, self._idle_database)) as connection:
            replies = [it.reply for it in exchange_with(connection, [["GET", f"idle:{number}"] for number in range(IDLE_KEYS)])]
        wrong = sum(reply.outcome == OK and reply.result != idle_value(number) for number, reply in enumerate(replies))
        return wrong, sum(reply.outcome != OK for reply in replies)

    def summary(self):
        """Returns one line with the numbers of operations and errors."""
        history = self._load.history if self._load else []
        errors = collections.Counter(operation.error.split()[0] for operation in history if operation.error)
        acknowledged = len(history) - errors.total()
        others = ", ".join(f"{count:,} {code}" for code, count in errors.most_common())
        stuck = "; the placement is stuck for lack of memory" if self._is_stuck else ""
        return f"{acknowledged:,} operations acknowledged; others: {others or 'none'}{stuck}"

    def report(self, examples=SHOWN_EXAMPLES):
        """Returns the problems, and some examples of each kind of anomaly. With `examples=None` it returns all."""
        lines = [f"PROBLEM: {problem}" for problem in self.problems]
        by_name = collections.defaultdict(list)
        for anomaly in self.anomalies:
            by_name[anomaly.name].append(anomaly)
        for name, anomalies in by_name.items():
            lines.append(f"ANOMALY: {name} ({len(anomalies)} found)")
            for anomaly in anomalies[:examples]:
                lines.append(f"  {anomaly.key}")
                lines += [f"    {item}" for item in anomaly.evidence]
        return "\n".join(lines)

    def save(self, name):
        """Writes the events, the report, the history, the owners and the logs to a new folder, and returns its path."""
        folder = RESULTS / f"{name}-{time.strftime('%Y%m%d-%H%M%S', time.gmtime())}"
        folder.mkdir(parents=True, exist_ok=True)
        (folder / "events.txt").write_text("\n".join(self._events) + "\n")
        (folder / "report.txt").write_text(self.report(examples=None) + "\n")
        with open(folder / "history.jsonl", "w") as file:
            for operation in self._load.history if self._load else []:
                print(json.dumps(vars(operation)), file=file)
        with open(folder / "owners.jsonl", "w") as file:
            for node, tenures in self._owners.tenures.items():
                for start, end, slots in tenures:
                    print(json.dumps({"node": node, "start": start, "end": end, "slot_bits": hex(slots)}), file=file)
        for service in self.cluster.services:
            (folder / f"{service}.log").write_text(service.log())
        return folder

    def _set_up(self):
        cluster = self.cluster
        cluster.create_services()
        if cluster.settings.delay_ms:
            self.say(cluster.network.add_delay(cluster.settings.delay_ms))
        cluster.start()

        def stopped_services():
            return [service for service in cluster.services if service.process and not service.is_running()]

        has_formed = wait_until(lambda: stopped_services() or cluster.is_whole(), FORMATION_TIMEOUT_S, POLL_INTERVAL_S)
        for service in stopped_services():
            raise Failed(f"{service} did not start:\n{service.process.tail()}")
        if not has_formed:
            raise Failed(f"the cluster did not form:\n{cluster.status_text()}")
        with contextlib.closing(cluster.connect(cluster.nodes[0], self._idle_database, timeout_s=60)) as connection:
            connection.pipeline([["SET", f"idle:{number}", idle_value(number)] for number in range(IDLE_KEYS)])

    def _fill(self):
        if self._filler:
            self._filler.fill()
            rows = json.loads(self.cluster.admin("nodes", "--json"))
            usage = [f"{it['id']} {it['memory_bytes'] / it['memory_bytes_max']:.0%} ({it['evicted_keys']:,} evicted)" for it in rows]
            self.say(f"the cluster is full: {', '.join(usage)}")

    def _check(self):
        for service in self.cluster.services:
            for line in service.log().splitlines():
                self.expect("panicked" not in line, f"{service} has panicked: {line}")
        history = self._load.history
        served = {operation.workload for operation in history if operation.outcome == OK}
        self.expect(served == set(checker.CHECKERS), f"these workloads never succeeded: {sorted(set(checker.CHECKERS) - served)}")
        node = next((node for node in reversed(self.cluster.nodes) if node.is_running()), None)
        require(node, "no DataNode runs")
        self._load.read_final_states(node)
        wrong_clocks = {it.name: it.clock.periods for it in self.cluster.nodes if it.clock}
        settings = self.cluster.settings
        self.anomalies = checker.check(history, Conditions(settings.full, wrong_clocks, self._owners.tenures, settings.switched))
        wrong, errors = self.read_idle_keys(node)
        self.expect(not wrong and not errors, f"of {IDLE_KEYS} idle keys, {wrong} are lost or wrong and {errors} cannot be read")
