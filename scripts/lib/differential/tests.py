"""Tests of the parts of scripts/checks/differential that need no server."""
import unittest

from . import compare, grammar, command_filter, nested_commands


class Templates(unittest.TestCase):
    def test_brackets_mean_alternatives_and_repetition(self):
        self.assertEqual(
            grammar.parse("ZADD key [NX | XX GT] #{ score member ... }"),
            ["ZADD", "key", (grammar.MAYBE, [["NX"], ["XX", "GT"]]), (grammar.COUNTED, ["score", "member"])],
        )

    def test_every_file_can_be_read(self):
        self.assertGreater(len(grammar.command_names(grammar.groups())), 200)


class ReplySplitter(unittest.TestCase):
    def test_a_transaction_is_taken_apart(self):
        split = nested_commands.ReplySplitter()
        split.of(0, (b"GET", b"a"), nested_commands.QUEUED, nested_commands.QUEUED)
        found = split.of(0, (b"EXEC",), b"*1\r\n$1\r\n1\r\n", b"*1\r\n$1\r\n2\r\n")
        self.assertEqual(found, [((b"GET", b"a"), b"$1\r\n1\r\n", b"$1\r\n2\r\n")])


class CommandFilter(unittest.TestCase):
    def test_what_expires_or_waits_during_the_run_is_kept_back(self):
        for command, expected in [
            ((b"SET", b"k", b"v", b"EX", b"5"), False),
            ((b"SET", b"k", b"v", b"EX", b"5000"), True),
            ((b"BLPOP", b"k", b"0"), False),
            ((b"BLPOP", b"k", b"0.001"), True),
            ((b"SPOP", b"k"), False),
            ((b"MULTI",), False),
        ]:
            self.assertEqual(command_filter.is_comparable(command, False), expected, command)


class KnownDifferences(unittest.TestCase):
    def test_only_a_reply_that_a_rule_describes_may_differ(self):
        rules = compare.KnownDifferences.load("valkey-9.1.2")
        ours, theirs = b"*2\r\n$1\r\na\r\n$1\r\nb\r\n", b"*2\r\n$1\r\nb\r\n$1\r\na\r\n"
        self.assertTrue(rules.explain((b"SMEMBERS", b"k"), ours, theirs))
        self.assertFalse(rules.explain((b"LRANGE", b"k", b"0", b"-1"), ours, theirs))
