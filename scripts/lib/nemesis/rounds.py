"""The schedule of a randomized run: rounds of overlapping faults, each followed by a check that the cluster heals.

The seed fixes the random choices. The timing of the processes still differs between runs, and with it which faults fit.
"""
import itertools
import random
import time

from .. import require, wait_until
from . import now
from .experiment import POLL_INTERVAL_S, SERVED_TIMEOUT_S, WHOLE_TIMEOUT_S
from .faults import Faults

# The time within which the faults of a round begin.
ROUND_S = 12
# A switch begins only in a settled cluster. So a run with switches has short rounds, and each waits this long for a switch.
SWITCH_ROUND_S = 2
SWITCH_PATIENCE_S = 20
# The first fault of such a round begins within this time, so that it meets any phase of that switch or of the next ones.
SWITCH_DELAY_MAX_S = 2
# The durations lie around the timeouts of the cluster. After the longest partitions, TCP retransmits many seconds after the repair.
DURATIONS_S = (0.1, 0.7, 1.5, 2.5, 2.5, 4, 4, 7, 14)
GAPS_S = (0, 0.3, 0.6, 1.2, 2, 3)
# The share of rounds in an intact cluster that begin by destroying a copy of the data.
DESTRUCTIVE_SHARE = 0.5
# This share of the other faults sets the clock of a DataNode, in addition to the share that every kind of fault has.
CLOCK_SHARE = 0.15
# After this time the next round begins, even if replicas are still being rebuilt.
PATIENCE_S = 6
# After the last round, the cluster gets this time to place its slots, even if a full node refuses some of them.
STUCK_PATIENCE_S = 20
# No fault begins this shortly before the end of the run.
CALM_END_S = 3
TICK_S = 0.05
# Other faults can keep a node from showing its wrong clock, but not this often.
UNCONFIRMED_JUMPS_MAX = 5


class Rounds:
    """Injects random faults of some kinds into an experiment for `seconds`, up to `overlap` at a time."""

    def __init__(self, experiment, seconds, overlap, kinds=None):
        self._experiment = experiment
        self._cluster = experiment.cluster
        self._faults = Faults(experiment.cluster)
        self._overlap = overlap
        self._kinds = kinds or self._faults.kinds()
        self._end = now() + seconds
        # Pairs of the time at which a fault ends, and the fault.
        self._active = []
        self._begun = 0
        impossible = set(self._kinds) - set(self._faults.kinds())
        require(not impossible, f"these faults do not fit --storage, --zones or --etcd: {', '.join(sorted(impossible))}")

    def run(self):
        """Plays all rounds. Raises `Failed` if the cluster does not heal."""
        self._faults.note_intact()
        for number in itertools.count(1):
            if now() > self._end - CALM_END_S:
                break
            try:
                self._play_round(number)
            finally:
                self._end_faults(self._active)
            self._wait_until_served()
            if self._poll(lambda: not self._faults.is_draining() and self._cluster.has_all_replicas(), PATIENCE_S):
                self._faults.note_intact()
        require(self._begun, "no fault has begun")
        jumps = sum(len(node.clock.periods) for node in self._cluster.nodes)
        require(self._faults.confirmed_clocks or jumps < UNCONFIRMED_JUMPS_MAX, f"TIME has shown none of {jumps} wrong clocks")
        patience_ends = now() + STUCK_PATIENCE_S
        is_healed = self._poll(lambda: self._is_whole() or (now() > patience_ends and self._cluster.is_stuck_for_memory()), WHOLE_TIMEOUT_S)
        require(is_healed, f"the cluster has not healed within {WHOLE_TIMEOUT_S} s")
        time.sleep(max(0, self._end - now()))
        self._experiment.say(f"{self._begun} faults in {number - 1} rounds; TIME has confirmed {self._faults.confirmed_clocks} "
                             f"of {jumps} wrong clocks of DataNodes")

    def _is_whole(self):
        return not self._faults.is_draining() and self._cluster.is_whole()

    def _play_round(self, number):
        round_s = ROUND_S
        if self._cluster.settings.switched:
            round_s = SWITCH_ROUND_S
            self._poll(self._cluster.is_switching, SWITCH_PATIENCE_S)
            time.sleep(random.Random(f"{self._experiment.seed} {number}").uniform(0, SWITCH_DELAY_MAX_S))
        last_begin = min(now() + round_s, self._end - CALM_END_S)
        next_begin = now()
        attempts = itertools.count()
        while now() < last_begin or self._active:
            self._end_faults([(end, fault) for end, fault in self._active if end <= now()])
            if next_begin <= now() < last_begin and len(self._active) < self._overlap:
                # Each attempt has its own generator, so that one fault that does not fit changes no later choice.
                generator = random.Random(f"{self._experiment.seed} {number} {next(attempts)}")
                if self._begin_fault(generator):
                    next_begin = now() + generator.choice(GAPS_S) * generator.uniform(0.7, 1.3)
            self._supervise()
            time.sleep(TICK_S)

    def _begin_fault(self, generator):
        """Returns whether the chosen fault fits and has begun."""
        destructive = [kind for kind in self._kinds if kind in self._faults.destructive_kinds()]
        prefers_destructive = generator.random() < DESTRUCTIVE_SHARE and destructive and self._faults.is_intact
        prefers_clock = generator.random() < CLOCK_SHARE and "jump-clock" in self._kinds
        kind = generator.choice(destructive if prefers_destructive else ["jump-clock"] if prefers_clock else self._kinds)
        # TCP doubles its pauses, so it retransmits at most twice the duration after the beginning. That has to be within the run.
        duration_s = min(generator.choice(DURATIONS_S) * generator.uniform(0.8, 1.2), (self._end - now()) / 2)
        fault = self._faults.begin(kind, generator)
        if fault:
            self._begun += 1
            self._active.append((now() + duration_s, fault))
            self._experiment.say(f"begin: {fault.description}")
        return fault is not None

    def _end_faults(self, entries):
        for end, fault in list(entries):
            self._active.remove((end, fault))
            self._faults.end(fault)
            self._experiment.say(f"  end: {fault.description}")

    def _supervise(self):
        """Turns a drained node into a spare. Reports any other process that has ended by itself, and starts it again."""
        for node, output in self._faults.take_failed_drains():
            self._experiment.say(f"the drain of {node} has failed: {output}")
        for service in self._cluster.services:
            if not service.process or service.is_running() or service in self._faults.reserved:
                continue
            has_drained = self._faults.has_drained(service)
            last_line = service.log().rstrip().rpartition("\n")[2]
            self._experiment.expect(has_drained, f"{service} has exited with {service.process.returncode}: {last_line}")
            service.kill()
            if has_drained:
                self._experiment.say(f"{service} has left")
            else:
                time.sleep(POLL_INTERVAL_S)
                service.start()

    def _wait_until_served(self):
        began = now()
        is_served = self._poll(self._experiment.is_served, SERVED_TIMEOUT_S)
        require(is_served, f"some keys are not served {SERVED_TIMEOUT_S} s after the end of all faults")
        self._experiment.say(f"all keys are served after {now() - began:.1f} s")

    def _poll(self, condition, timeout_s):
        def supervised_condition():
            self._supervise()
            return condition()

        return wait_until(supervised_condition, timeout_s, POLL_INTERVAL_S)
