"""Tests of the modules that all scripts share."""
import copy
import itertools
import unittest

from . import Failed, resp, wait_until
from .checked_load import CheckedLoad, Constant, Counter, List, Register
from .processes import Processes, free_port, run


class Resp(unittest.TestCase):
    def test_what_is_encoded_is_decoded(self):
        self.assertEqual(resp.decode(resp.encode(["SET", b"a\r\n", -1])), [b"SET", b"a\r\n", b"-1"])
        self.assertEqual(resp.decode(b"*3\r\n:-1\r\n$-1\r\n*0\r\n"), [-1, None, []])
        self.assertRaisesRegex(Failed, "OOM", resp.decode, b"*1\r\n-OOM\r\n")

    def test_a_hash_tag_decides_the_slot(self):
        self.assertEqual([resp.slot_of(key) == 12182 for key in (b"foo", b"a{foo}}", b"{foo", b"{}{foo}")], [True, True, False, False])


class Programs(unittest.TestCase):
    def test_nothing_that_was_started_outlives_its_processes(self):
        with Processes() as processes:
            sleeper = processes.start(["sleep", 1000])
        self.assertTrue(sleeper.has_exited())
        self.assertFalse(sleeper.log.exists())

    def test_a_program_that_fails_is_an_error_with_its_output(self):
        argv = ["sh", "-c", "echo $((6 * 7)) keys >&2; exit 3"]
        self.assertRaisesRegex(Failed, "42 keys", run, argv)
        with Processes() as processes:
            self.assertRaisesRegex(Failed, "42 keys", processes.start, argv, free_port())


class FakeConnection(resp.Connection):
    """A connection to the dictionary `data`. Each function in `faults` handles the next request with its command."""

    def __init__(self, data, faults):
        self.data, self.faults, self.replies = data, faults, []

    def send(self, commands):
        for command, *arguments in (resp.decode(resp.encode(words)) for words in commands):
            self.replies.append(self.faults.pop(command, FakeConnection.execute)(self, command, *arguments))

    def reply(self):
        return self.replies.pop(0)

    def execute(self, *words):
        match words:
            case b"SET", key, value:
                self.data[key] = value
            case b"INCR", key:
                self.data[key] = b"%d" % (int(self.data.get(key, 0)) + 1)
                return b":%s\r\n" % self.data[key]
            case b"RPUSH", key, value:
                self.data.setdefault(key, []).append(value)
                return b":%d\r\n" % len(self.data[key])
            case b"LRANGE", key, *_:
                return resp.encode(self.data.get(key, []))
            case b"GET", key:
                return resp.encode([self.data[key]]).removeprefix(b"*1\r\n") if key in self.data else b"$-1\r\n"
            case b"MGET", *keys:
                return b"*%d\r\n" % len(keys) + b"".join(self.execute(b"GET", key) for key in keys)
        return b"+OK\r\n"

    def lose(self, command, key, *arguments):
        return FakeConnection({key: copy.copy(self.data[key])} if key in self.data else {}, {}).execute(command, key, *arguments)

    def repeat(self, *words):
        reply = self.execute(*words)
        self.execute(*words)
        return reply

    def refuse(self, *_):
        return b"-INDETERMINATE it may have run\r\n"

    def execute_and_refuse(self, *words):
        self.execute(*words)
        return self.refuse()


class Load(unittest.TestCase):
    WRITES = {Constant: b"SET", Register: b"SET", Counter: b"INCR", List: b"RPUSH"}

    def check(self, kind, fault, allowed_errors=()):
        """Checks a load with one client and one kind of key, of which `fault` handles one write."""
        class SmallLoad(CheckedLoad):
            CLIENTS, INITIAL_KEYS, PAUSE_S = [(int(kind is List), [kind])], 0, 0.001

        data, faults = {}, {}
        with SmallLoad(lambda: FakeConnection(data, faults)) as load:
            load.check()
            faults[self.WRITES[kind]] = fault
            wait_until(lambda: not faults, 60, 0.001)
            load.check(allowed_errors)

    def test_a_lost_write_fails(self):
        for kind in self.WRITES:
            self.assertRaisesRegex(Failed, "lost or repeated", self.check, kind, FakeConnection.lose)

    def test_a_write_that_runs_twice_fails(self):
        for kind in (Counter, List):
            self.assertRaisesRegex(Failed, "lost or repeated", self.check, kind, FakeConnection.repeat)

    def test_an_error_fails_unless_it_is_allowed_and_its_write_may_have_run_or_not(self):
        for kind, fault in itertools.product(self.WRITES, (FakeConnection.refuse, FakeConnection.execute_and_refuse)):
            self.assertRaisesRegex(Failed, "INDETERMINATE", self.check, kind, fault)
            self.check(kind, fault, ["INDETERMINATE"])
