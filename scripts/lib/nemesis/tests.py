"""Tests of the checker. Each one gives it a small history that is wrong, or one that is unusual but right."""
import unittest

from . import checker
from .history import OK, REFUSED, TIMEOUT, UNKNOWN, Key, Operation, parse_reply

ERRORS = {OK: None, REFUSED: "TRYAGAIN the slot is moving", UNKNOWN: TIMEOUT}
FINAL_TIME = 100


class CheckerTest(unittest.TestCase):
    """Builds histories of one key of `workload`. An operation takes half a second unless its `end` is given."""

    workload = None

    def operation(self, kind, start, value=None, result=None, outcome=OK, end=None, **fields):
        fields.setdefault("error", ERRORS[outcome])
        return Operation(self.workload, Key(0, "key"), kind, start, end or start + 0.5, outcome, value, result, **fields)

    def write(self, start, value=None, result=None, **fields):
        return self.operation("write", start, value, result, **fields)

    def read(self, start, result):
        return self.operation("read", start, result=result)

    def anomalies(self, operations, final):
        history = [*operations, self.operation("final", FINAL_TIME, result=final)]
        return {anomaly.name.removeprefix(f"{self.workload}: ") for anomaly in checker.check(history)}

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
