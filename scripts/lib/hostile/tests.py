"""Tests of what the load of a trial excuses: only what a killed node takes with it."""
import time
import unittest

from .. import Failed
from ..checked_load import DISCONNECTED, Confirmed, Counter, Register
from ..resp import slot_of
from .load import Load
from .shared_state import SharedState

LOST = "an acknowledged write was lost"


class Excuses(unittest.TestCase):
    def setUp(self):
        self.shared, self.faults = SharedState(nodes=3, wait_seconds_max=1), []
        self.shared.fault = lambda kind, _text: self.faults.append(kind)
        self.load = Load(self.shared, seed=1)
        self.load.local.port = 7001
        self.key, self.before_kill = Register(b"doomed", 0), Confirmed(2, time.monotonic())

    def kill_and_replace_owner(self):
        self.shared.doomed[slot_of(self.key.name)] = True
        self.shared.killed_at.value = self.shared.replaced_at.value = time.monotonic()

    def test_without_a_kill_nothing_is_excused(self):
        self.load.on_wrong_reply(self.key, None, self.before_kill)
        self.load.on_error("INDETERMINATE", Failed("INDETERMINATE it may have run"), time.monotonic())
        self.load.on_error(DISCONNECTED, ConnectionError(), time.monotonic())
        self.load.on_pipeline_end(time.monotonic() - 2)
        self.assertEqual(self.faults, [LOST, "a checked request failed", "a checked connection broke", "a checked request waited too long"])

    def test_a_killed_node_takes_its_keys_with_it(self):
        self.kill_and_replace_owner()
        self.load.on_wrong_reply(self.key, None, self.before_kill)
        self.load.on_wrong_reply(Counter(b"{doomed}counter", 0), 1, self.before_kill)
        self.assertEqual((self.faults, len(self.load.vanished)), ([], 2))

    def test_a_kill_excuses_no_other_key_no_later_write_and_no_old_value(self):
        self.kill_and_replace_owner()
        self.load.on_wrong_reply(Register(b"other", 0), None, self.before_kill)
        self.load.on_wrong_reply(self.key, None, Confirmed(3, time.monotonic()))
        self.load.on_wrong_reply(self.key, self.key.value(1), self.before_kill)
        self.assertEqual(self.faults, [LOST, LOST, "a read was wrong"])
