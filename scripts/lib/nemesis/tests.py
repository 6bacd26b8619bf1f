"""Tests of the checker. Each one gives it a small history that is wrong, or one that is unusual but right."""
import math
import re
import unittest

from .. import ROOT
from . import checker
from .conditions import DATABASE_SLOTS, Conditions, Tenure, WrongClock, slot_of_key
from .history import OK, REFUSED, TIMEOUT, UNKNOWN, Key, Operation, parse_reply
from .owners import Owners

ERRORS = {OK: None, REFUSED: "TRYAGAIN the slot is moving", UNKNOWN: TIMEOUT}
FINAL_TIME = 100
HOUR = 3600
KEY = Key(0, "key")
KEY_SLOT = 1 << slot_of_key(KEY)


class CheckerTest(unittest.TestCase):
    """Builds histories of one key of `workload`. An operation takes half a second unless its `end` is given."""

    workload = None
    key = KEY
    conditions = None

    def set_clock(self, start, end, offset_s, owns_from=0, owns_until=math.inf, slots=KEY_SLOT):
        """Lets the clock of one node be wrong from `start` to `end`. By default this node owns the key all the time."""
        self.conditions = Conditions(None, {"a": [WrongClock(start, end, offset_s)]}, {"a": [Tenure(owns_from, owns_until, slots)]})

    def operation(self, kind, start, value=None, result=None, outcome=OK, end=None, **fields):
        fields.setdefault("error", ERRORS[outcome])
        return Operation(self.workload, self.key, kind, start, end or start + 0.5, outcome, value, result, **fields)

    def write(self, start, value=None, result=None, **fields):
        return self.operation("write", start, value, result, **fields)

    def read(self, start, result):
        return self.operation("read", start, result=result)

    def anomalies(self, operations, final):
        history = [*operations, self.operation("final", FINAL_TIME, result=final)]
        return {anomaly.name.removeprefix(f"{self.workload}: ") for anomaly in checker.check(history, self.conditions)}

    def assert_right(self, *operations, final):
        self.assertEqual(self.anomalies(operations, final), set())

    def assert_finds(self, name, *operations, final):
        self.assertIn(name, self.anomalies(operations, final))


class Replies(CheckerTest):
    workload = "counter"

    def test_only_some_errors_promise_that_a_command_has_not_run(self):
        outcomes = {b":1\r\n": OK, b"-TRYAGAIN later\r\n": REFUSED, b"-CLUSTERDOWN\r\n": REFUSED, b"-INDETERMINATE gone\r\n": UNKNOWN,
                    b"-ERR what\r\n": UNKNOWN, b"*2\r\n:1\r\n-TRYAGAIN later\r\n": UNKNOWN}
        self.assertEqual({raw: parse_reply(raw).outcome for raw in outcomes}, outcomes)

    def test_an_unexpected_error_is_reported(self):
        self.assert_right(self.write(0, outcome=UNKNOWN, error="INDETERMINATE gone"), final=0)
        self.assert_finds("unexpected error", self.write(0, outcome=UNKNOWN, error="ERR what"), final=0)

    def test_only_a_full_node_may_answer_oom_and_then_the_command_has_not_run(self):
        outcome, _, error = parse_reply(b"-OOM command not allowed\r\n")
        refused = self.write(0, outcome=outcome, error=error)
        self.assert_finds("unexpected error", refused, final=0)
        self.conditions = Conditions("noeviction")
        self.assert_right(refused, final=0)
        self.assert_finds("count too high", refused, final=1)

    def test_a_key_without_a_final_read_does_not_pass(self):
        self.assertEqual([anomaly.name for anomaly in checker.check([self.write(0, result=1)])], ["no final read"])


class Append(CheckerTest):
    workload = "append"

    def test_concurrent_writes_may_run_in_any_order(self):
        self.assert_right(self.write(0, "a", 2), self.write(0.1, "b", 1), self.read(0.2, ["b"]), final=["b", "a"])

    def test_an_unknown_write_may_run_late_or_never(self):
        for final in (["b"], ["b", "a"]):
            self.assert_right(self.write(0, "a", outcome=UNKNOWN), self.write(5, "b", 1), final=final)

    def test_an_unknown_write_may_not_run_twice_or_before_its_start(self):
        self.assert_finds("duplicate", self.write(0, "a", outcome=UNKNOWN), final=["a", "a"])
        self.assert_finds("write out of order", self.write(0, "a", 2), self.write(1, "b", outcome=UNKNOWN), final=["b", "a"])

    def test_wrong_final_lists(self):
        self.assert_finds("duplicate", self.write(0, "a", 1), final=["a", "a"])
        self.assert_finds("lost write", self.write(0, "a", 1), final=[])
        self.assert_finds("refused write has run", self.write(0, "a", outcome=REFUSED), final=["a"])
        self.assert_finds("value was never written", final=["a"])
        self.assert_finds("wrong position", self.write(0, "a", 2), final=["a"])

    def test_wrong_orders(self):
        self.assert_finds("write out of order", self.write(0, "a", 2), self.write(1, "b", 1), final=["b", "a"])
        self.assert_finds("pipeline out of order", self.write(0, "a", 2, pipeline="p"), self.write(0, "b", 1, pipeline="p"),
                          final=["b", "a"])

    def test_wrong_reads(self):
        self.assert_finds("stale read", self.write(0, "a", 1), self.read(1, []), final=["a"])
        self.assert_finds("stale read", self.write(0, "a", outcome=UNKNOWN), self.read(1, ["a"]), self.read(2, []), final=["a"])
        self.assert_finds("read is not a prefix of the final list", self.write(0, "a", outcome=UNKNOWN), self.read(1, ["a"]), final=[])
        self.assert_finds("write out of order", self.read(0, ["a"]), self.write(1, "a", 1), final=["a"])


class Transfer(CheckerTest):
    workload = "transfer"
    ENTRY = "1,0,2,5"

    def test_balances_follow_the_ledger(self):
        self.assert_right(self.write(0, self.ENTRY, 1), final=[[self.ENTRY], [-5, 0, 5, 0]])
        self.assert_finds("balances differ from the ledger", self.write(0, self.ENTRY, 1), final=[[self.ENTRY], [-10, 0, 10, 0]])
        self.assert_finds("lost write", self.write(0, self.ENTRY, 1), final=[[], [0, 0, 0, 0]])

    def test_a_transfer_is_atomic(self):
        self.assert_finds("half a transfer was read", self.operation("balances", 0, result=[-5, 0, 0, 0]), final=[[], [0, 0, 0, 0]])


class Counter(CheckerTest):
    workload = "counter"

    def test_an_unknown_increment_counts_once_at_most(self):
        operations = (self.write(0, outcome=UNKNOWN), self.write(1, result=1))
        self.assert_right(*operations, final=1)
        self.assert_right(*operations, final=2)
        self.assert_finds("count too high", *operations, final=3)

    def test_a_refused_or_later_increment_does_not_count(self):
        self.assert_finds("count too high", self.write(0, outcome=REFUSED), final=1)
        self.assert_finds("count too high", self.read(0, 1), self.write(1, outcome=UNKNOWN), final=1)

    def test_lost_increments(self):
        self.assert_finds("stale read", self.write(0, result=1), final=0)
        self.assert_finds("same count returned twice", self.write(0, result=1), self.write(0.1, result=1), final=1)


class Register(CheckerTest):
    workload = "register"

    def test_either_of_two_concurrent_writes_may_win(self):
        for final in ("a", "b"):
            self.assert_right(self.read(0, None), self.write(0, "a"), self.write(0.1, "b"), final=final)

    def test_an_unknown_write_may_run_late_but_only_once(self):
        unknown = self.write(0, "old", outcome=UNKNOWN)
        self.assert_right(unknown, self.write(2, "new"), self.read(3, "new"), final="old")
        self.assert_finds("older value after a newer one", unknown, self.read(1, "old"), self.write(2, "new"), final="old")

    def test_an_acknowledged_write_may_not_run_late(self):
        self.assert_finds("older value after a newer one", self.write(0, "old"), self.write(1, "new"), final="old")

    def test_reads_may_not_alternate_between_concurrent_writes(self):
        writes = (self.write(0, "a", end=9), self.write(0, "b", end=9))
        self.assert_finds("older value after a newer one", *writes, self.read(1, "a"), self.read(2, "b"), final="a")

    def test_values_from_nowhere_and_lost_values(self):
        self.assert_finds("lost write", self.write(0, "a"), final=None)
        self.assert_finds("refused write has run", self.write(0, "a", outcome=REFUSED), final="a")
        self.assert_finds("read before its write", self.read(0, "a"), self.write(1, "a"), final="a")


class Eviction(CheckerTest):
    workload = "cache"
    conditions = Conditions("allkeys-lru")

    def test_an_evictable_key_may_be_missing(self):
        self.assert_right(self.write(0, "a"), self.read(1, None), self.write(2, "b"), self.read(3, "b"), final=None)

    def test_an_evictable_key_is_never_old(self):
        self.assert_finds("older value after a newer one", self.write(0, "old"), self.write(1, "new"), self.read(2, None), final="old")
        self.assert_finds("refused write has run", self.write(0, "a", outcome=REFUSED, error="OOM full"), final="a")

    def test_an_evicted_value_stays_away(self):
        self.assert_finds("evicted value came back", self.write(0, "a"), self.read(1, None), final="a")
        self.assert_right(self.write(0, "a", outcome=UNKNOWN), self.read(1, None), final="a")

    def test_only_the_keys_that_the_policy_names_may_be_missing(self):
        cases = (("allkeys-lru", "register", 0, True), ("allkeys-lru", "cache", 1, False), ("volatile-lru", "cache", 0, True),
                 ("volatile-lru", "register", 0, False), ("noeviction", "cache", 0, False), (None, "cache", 0, False))
        for policy, self.workload, database, is_evictable in cases:
            self.conditions, self.key = Conditions(policy), Key(database, "key")
            with self.subTest(policy=policy, workload=self.workload, database=database):
                self.assertEqual(self.anomalies([self.write(0, "a")], None), set() if is_evictable else {"lost write"})

    def test_an_evictable_key_may_vanish_early_but_not_expire_late(self):
        self.workload = "expiry"
        self.assert_right(self.write(0, 9), self.read(1, False), final=False)
        self.assert_finds("expired key came back", self.write(0, 9), self.read(1, False), self.read(2, True), final=False)
        self.assert_finds("expired late", self.write(0, 9), self.read(10, True), final=False)


class Queue(CheckerTest):
    workload = "queue"

    def pop(self, start, result=None, **fields):
        return self.operation("pop", start, result=result, **fields)

    def test_elements_leave_in_their_order(self):
        pushes = (self.write(0, "a"), self.write(1, "b"))
        self.assert_right(*pushes, self.pop(2, "a"), final=["b"])
        self.assert_right(*pushes, self.pop(2, "b"), self.pop(2.1, "a"), final=[])
        self.assert_finds("element overtaken", *pushes, self.pop(2, "b"), final=["a"])
        self.assert_finds("element overtaken", *pushes, final=["b", "a"])

    def test_one_pop_takes_one_element(self):
        pushes = (self.write(0, "a"), self.write(1, "b"))
        self.assert_finds("lost element", *pushes, self.pop(2, "a"), final=[])
        self.assert_finds("lost element", *pushes, self.pop(2, outcome=UNKNOWN), final=[])
        self.assert_finds("lost element", *pushes, self.pop(2, outcome=REFUSED), final=["b"])
        self.assert_right(*pushes, self.pop(2, outcome=UNKNOWN), final=["b"])

    def test_an_element_is_delivered_once(self):
        self.assert_finds("duplicate", self.write(0, "a"), self.pop(1, "a"), self.pop(2, "a"), final=[])
        self.assert_finds("duplicate", self.write(0, "a"), self.pop(1, "a"), final=["a"])

    def test_a_pop_times_out_only_on_an_empty_queue(self):
        self.assert_right(self.pop(0), self.write(0.1, "a"), final=["a"])
        self.assert_finds("empty pop of a queue with elements", self.write(0, "a"), self.pop(1), final=["a"])


class Lock(CheckerTest):
    workload = "lock"

    def acquire(self, start, result=True, **fields):
        return self.operation("acquire", start, 3, result, **fields)

    def test_a_lock_is_granted_again_only_after_it_has_expired(self):
        self.assert_right(self.acquire(0), self.acquire(1, result=False), self.acquire(3), final=False)
        self.assert_finds("held twice", self.acquire(0), self.acquire(1), final=False)

    def test_a_wrong_clock_frees_a_lock_early_by_its_offset_at_most(self):
        for start, end, offset_s, is_excused in ((1, 2, 2, True), (1, 2, 1, False), (0, 0.6, -2, True), (0.7, 2, -HOUR, False)):
            self.set_clock(start, end, offset_s)
            with self.subTest(start=start, offset_s=offset_s):
                self.assertEqual(self.anomalies([self.acquire(0), self.acquire(1)], False), set() if is_excused else {"held twice"})

    def test_a_clock_that_was_corrected_frees_no_later_lock(self):
        self.set_clock(0, 1, HOUR)
        self.assert_finds("held twice", self.acquire(2), self.acquire(3), final=False)

    def test_a_slow_request_may_have_been_granted_at_any_time(self):
        self.assert_right(self.acquire(0, end=5), self.acquire(1), final=False)


class Expiry(CheckerTest):
    workload = "expiry"

    def test_a_key_lives_for_its_time(self):
        write = self.write(1, 3)
        self.assert_right(self.read(0, False), write, self.read(2, True), self.read(5, False), final=False)
        self.assert_finds("expired early", write, self.read(2, False), final=False)
        self.assert_finds("expired late", write, final=True)
        self.assert_finds("expired key came back", write, self.read(5, False), self.read(6, True), final=False)

    def test_an_unknown_write_may_run_late_but_only_once(self):
        write = self.write(0, 3, outcome=UNKNOWN)
        self.assert_right(write, self.read(1, False), self.read(20, True), final=False)
        self.assert_finds("expired key came back", write, self.read(1, True), self.read(5, False), self.read(6, True), final=False)

    def test_a_refused_write_creates_no_key(self):
        self.assert_finds("key exists without a write", self.write(0, 3, outcome=REFUSED), self.read(1, True), final=False)


class WrongClocks(CheckerTest):
    workload = "expiry"

    def test_an_owner_that_is_ahead_expires_the_keys_that_its_clock_reaches(self):
        self.set_clock(10, 20, HOUR)
        self.assert_right(self.write(0, HOUR), final=False)
        self.assert_finds("expired early", self.write(0, HOUR + 30), final=False)
        self.assert_finds("expired early", self.write(0, HOUR), self.read(5, False), final=False)

    def test_the_clock_of_a_node_counts_only_while_it_owns_the_key(self):
        for tenure in ({"slots": KEY_SLOT << 1}, {"owns_until": 9}, {"owns_from": 21}):
            self.set_clock(10, 20, 2 * HOUR, **tenure)
            self.assert_finds("expired early", self.write(0, HOUR), final=False)

    def test_a_key_survives_a_clock_that_is_behind_and_then_corrected(self):
        self.set_clock(10, 20, -2 * HOUR)
        self.assert_finds("expired early", self.write(0, HOUR), final=False)

    def test_a_key_outlives_its_time_only_while_its_owner_is_behind(self):
        self.set_clock(1, 20, -10)
        self.assert_right(self.write(0, 3), self.read(12, True), final=False)
        self.assert_finds("expired late", self.write(0, 3), self.read(15, True), final=False)
        self.set_clock(1, 20, -HOUR)
        self.assert_finds("expired late", self.write(0, 3), self.read(21, True), final=False)

    def test_an_expired_key_returns_only_if_the_clock_goes_back(self):
        self.set_clock(10, 20, HOUR)
        self.assert_right(self.write(0, 50), self.read(15, False), self.read(25, True), final=False)
        self.assert_finds("expired key came back", self.write(0, 30), self.read(31, False), self.read(32, True), final=False)

    def test_a_key_that_is_written_under_a_wrong_clock_keeps_the_error(self):
        self.set_clock(0, 1, HOUR)
        self.assert_right(self.write(0, 3), final=True)
        self.set_clock(0, 1, -HOUR)
        self.assert_right(self.write(0, HOUR), self.read(2, False), final=False)

    def test_a_key_that_is_written_after_the_correction_expires_on_time(self):
        for offset_s in (HOUR, -HOUR):
            self.set_clock(0, 1, offset_s)
            self.assert_finds("expired early", self.write(2, 3), self.read(4, False), final=False)
            self.assert_finds("expired late", self.write(2, 3), self.read(6, True), final=False)


class Deadline(CheckerTest):
    workload = "deadline"

    def test_the_expiry_time_follows_from_the_clock_at_the_write(self):
        self.assert_right(self.write(1, HOUR), final=HOUR + 1.2)
        for final in (HOUR, HOUR + 2, math.inf):
            self.assert_finds("wrong expiry time", self.write(1, HOUR), final=final)
        self.set_clock(0, 2, 600)
        self.assert_right(self.write(1, HOUR), final=HOUR + 601.2)
        self.assert_finds("wrong expiry time", self.write(3, HOUR), final=HOUR + 603.2)

    def test_no_clock_changes_an_expiry_time(self):
        self.set_clock(0, 50, -600)
        self.assert_finds("expiry time has changed", self.write(1, HOUR), self.read(2, HOUR - 599), final=HOUR + 1)

    def test_a_key_stays_until_its_expiry_time(self):
        self.assert_finds("expired early", self.write(1, HOUR), self.read(2, HOUR + 1), final=None)


class Ownership(unittest.TestCase):
    def test_both_owners_count_between_two_samples(self):
        owners = Owners()
        owners.add([{"slots": "0-2", "owner": "a"}], 1, 2)
        owners.add([{"slots": "0-2", "owner": "a"}], 3, 4)
        owners.add([{"slots": "0-1", "owner": "a"}, {"slots": "2", "owner": "b"}], 5, 6)
        self.assertEqual(owners.tenures, {"a": [(0, 6, 0b111), (3, math.inf, 0b011)], "b": [(3, math.inf, 0b100)]})

    def test_a_slot_without_an_owner_stays_with_its_last_owner(self):
        owners = Owners()
        owners.add([{"slots": "0-2", "owner": "a"}], 1, 2)
        owners.add([{"slots": "0-2", "owner": None}], 3, 4)
        self.assertEqual(owners.tenures, {"a": [(0, math.inf, 0b111)]})

    def test_the_slots_of_the_databases_are_those_of_the_product(self):
        table = re.search(r"const UNSHARDED_SLOTS.* = \[([^]]*)", (ROOT / "crates/ring/src/database.rs").read_text())[1].split(",")
        self.assertEqual({database: int(table[database]) for database in DATABASE_SLOTS}, DATABASE_SLOTS)
