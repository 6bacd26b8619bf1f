"""Tests of what can be wrong without a server; scripts/test --full runs them."""
import collections
import json
import types
import unittest

from .. import Failed
from . import load, machine, main, report


class Load(unittest.TestCase):
    def test_throughput_is_the_last_row_of_redis_benchmark(self):
        output = 'WARNING: no CONFIG\n"test","rps","avg_latency_ms"\n"GET","98039.22","0.4"\n'
        self.assertEqual(load.requests_per_s(output), 98039.22)
        self.assertRaises(Failed, load.requests_per_s, "Error: connection refused\n")

    def test_a_sample_is_cpu_per_request_and_share_of_a_core(self):
        sample = load.Sample(requests=200_000, requests_per_s=100_000, cpu_seconds=1.6)
        self.assertAlmostEqual(sample.cpu_us, 8.0)
        self.assertAlmostEqual(sample.busy, 0.8)


class Machine(unittest.TestCase):
    def test_core_lists_are_ranges_and_single_cores(self):
        self.assertEqual(machine.core_list("0-2,8\n"), {0, 1, 2, 8})

    def test_the_facts_name_the_processor_and_the_kernel(self):
        facts = machine.describe()
        self.assertTrue(facts["cpu"] and facts["kernel"] and facts["cores"] >= 1, facts)


class Report(unittest.TestCase):
    PART = types.SimpleNamespace(NAME="cpu", TITLE="CPU", TEXT="Of one core.", RATIO=("cpu_us", "valkey"),
                                 COLUMNS=(report.Column("cpu_us", "CPU, µs", "{:.2f}"),
                                          report.Column("busy", "busy", "{:.2f}")))
    RECORDS = [{"part": "cpu", "test": "GET", "server": "annulet", "cpu_us": 4.0, "busy": 1.0},
               {"part": "cpu", "test": "GET", "server": "valkey", "cpu_us": 8.0, "busy": None},
               {"part": "memory", "test": "GET", "server": "valkey"}]

    def test_a_table_compares_with_the_reference_and_names_a_test_once(self):
        table = report.rows(self.PART, self.RECORDS)
        self.assertEqual(table, [["test", "server", "CPU, µs", "busy", "CPU / valkey"],
                                 ["GET", "annulet", "4.00", "1.00", "0.50"],
                                 ["", "valkey", "8.00", "", ""]])
        self.assertEqual(report.as_text(table).splitlines()[1], "GET   annulet     4.00  1.00          0.50")

    def test_without_the_reference_there_is_no_ratio(self):
        self.assertEqual(report.rows(self.PART, self.RECORDS[:1])[0], ["test", "server", "CPU, µs", "busy"])

    def test_the_page_says_where_and_with_what(self):
        facts = {**machine.describe(), "date": "2026-11-21T12:00:00+00:00"}
        run = {"command": "scripts/bench", "machine": facts, "versions": {"valkey": "9.1"}, "settings": {"reps": 3}}
        page = report.as_page(run, [self.PART], self.RECORDS, collections.defaultdict(list))
        self.assertTrue(page.startswith("# Benchmarks of 2026-11-21\n"), page)
        self.assertIn("| GET | annulet | 4.00 | 1.00 | 0.50 |", page)
        self.assertEqual(json.loads(report.as_json(run, self.RECORDS))["records"], self.RECORDS)


class CommandLine(unittest.TestCase):
    def test_every_part_and_server_can_be_named(self):
        options = main.parse(["--only", "cpu,forwarding", "--servers", "annulet,redis8", "--quick"])
        self.assertEqual((options.only, options.servers), (["cpu", "forwarding"], ["annulet", "redis8"]))
