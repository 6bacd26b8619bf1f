"""Tests of the checked load: it must notice what a node does wrong, and excuse what a killed node takes with it."""
import time
import unittest

from . import checked_load
from .shared_state import SharedState


class FaultRecorder(SharedState):
    """Keeps the kinds of the faults that are reported."""

    def __init__(self):
        super().__init__(nodes=3, wait_seconds_max=1)
        self.faults = []

    def fault(self, kind, text):
        self.faults.append(kind)


class CheckedLoad(unittest.TestCase):
    def setUp(self):
        self.shared = FaultRecorder()
        self.worker = checked_load.Worker(self.shared, 0, seed=1)
        self.counter, self.register = self.worker.keys[0], self.worker.keys[1]

    def answer(self, key, command, reply, value=None):
        self.worker.judge(key, (command, key.name), value, reply, time.monotonic())
        return self.shared.faults

    def kill_owner(self, key):
        self.shared.doomed[key.slot] = True
        self.shared.killed_at.value = time.monotonic()

    def test_right_replies_are_no_faults(self):
        self.answer(self.register, b"GET", b"$-1\r\n")
        self.answer(self.register, b"SET", b"+OK\r\n", b"one")
        self.answer(self.register, b"GET", b"$3\r\none\r\n")
        self.answer(self.counter, b"INCR", b":1\r\n")
        self.answer(self.counter, b"INCR", b":2\r\n")
        self.assertEqual(self.answer(self.counter, b"GET", b"$1\r\n2\r\n"), [])

    def test_a_lost_write_is_a_fault(self):
        self.answer(self.register, b"SET", b"+OK\r\n", b"one")
        self.assertEqual(self.answer(self.register, b"GET", b"$-1\r\n"), ["an acknowledged write was lost"])

    def test_an_old_value_is_a_fault(self):
        self.answer(self.register, b"SET", b"+OK\r\n", b"one")
        self.answer(self.register, b"SET", b"+OK\r\n", b"two")
        self.assertEqual(self.answer(self.register, b"GET", b"$3\r\none\r\n"), ["a read was wrong"])

    def test_a_write_that_was_done_twice_is_a_fault(self):
        self.answer(self.counter, b"INCR", b":1\r\n")
        self.assertEqual(self.answer(self.counter, b"INCR", b":3\r\n"), ["a read was wrong"])

    def test_a_write_that_failed_may_have_been_done_or_not(self):
        self.answer(self.register, b"SET", b"+OK\r\n", b"one")
        self.assertEqual(self.answer(self.register, b"SET", b"-INDETERMINATE it may have run\r\n", b"two"), ["a checked request failed"])
        self.answer(self.register, b"GET", b"$3\r\ntwo\r\n")
        self.assertEqual(self.answer(self.register, b"GET", b"$3\r\none\r\n"), ["a checked request failed", "a read was wrong"])

    def test_a_killed_node_takes_its_keys_with_it_and_no_others(self):
        for key in (self.register, self.worker.keys[2]):
            self.answer(key, b"SET", b"+OK\r\n", b"one")
        self.kill_owner(self.register)
        self.assertEqual(self.answer(self.register, b"GET", b"$-1\r\n"), [])
        self.assertEqual(self.worker.vanished, 1)
        self.assertEqual(self.answer(self.worker.keys[2], b"GET", b"$-1\r\n"), ["an acknowledged write was lost"])

    def test_a_reply_of_the_killed_node_may_be_read_after_it_was_replaced(self):
        began = time.monotonic()
        self.kill_owner(self.register)
        self.shared.replaced_at.value = time.monotonic()
        self.worker.judge(self.register, (b"SET", self.register.name), b"one", b"+OK\r\n", began)
        self.assertEqual(self.answer(self.register, b"GET", b"$-1\r\n"), [])

    def test_what_was_written_after_a_node_was_replaced_must_stay(self):
        self.kill_owner(self.register)
        self.shared.replaced_at.value = time.monotonic()
        self.answer(self.register, b"SET", b"+OK\r\n", b"one")
        self.assertEqual(self.answer(self.register, b"GET", b"$-1\r\n"), ["an acknowledged write was lost"])
