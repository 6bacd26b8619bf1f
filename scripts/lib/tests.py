"""Tests of the modules that all scripts share."""
import unittest

from . import Failed, resp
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
