"""Tests of scripts/bench; scripts/test --full runs them. scripts/test --long runs every benchmark with --quick."""
import json
import os
import pathlib
import re
import tempfile
import unittest

from .. import ROOT, Unavailable, programs
from ..processes import run
from . import machine, main, report, summary, sweep_data
from .bench import chosen_series
from .parts import GROUPS, cpu, scaling
from .results import Results, add_ratios


def record(series, *cpu_us, test="GET P=1, 64 B"):
    return {"test": test, "series": series, "cpu_us": cpu_us[0], "runs": [{"cpu_us": it} for it in cpu_us]}


class Machine(unittest.TestCase):
    def test_core_lists_are_ranges_and_single_cores(self):
        self.assertEqual(machine.core_list("0-2,8\n"), {0, 1, 2, 8})

    def test_the_facts_name_the_processor_and_the_kernel(self):
        facts = machine.describe()
        self.assertTrue(facts["cpu"] and facts["kernel"] and facts["cores"] >= 1, facts)


class Records(unittest.TestCase):
    def test_a_ratio_is_the_median_of_pairs_of_runs(self):
        records = [record("annulet", 2, 12, 6), record("valkey", 1, 4, 6), record("annulet", 1, test="SET")]
        add_ratios(records, "cpu_us", "valkey")
        self.assertEqual([(it.get("ratio"), it.get("spread")) for it in records], [(2, 1), (None, None), (None, None)])

    def test_a_merge_replaces_what_was_measured_again_and_keeps_the_rest(self):
        results = Results()
        results.merge("cpu", {"date": "first"}, [record("annulet", 1), record("twemproxy", 2)])
        results.merge("cpu", {"date": "second"}, [record("annulet", 3)])
        results.merge("cpu", {"date": "third"}, [record("annulet", 4)])
        stored = json.loads(results.as_json())["benchmarks"]["cpu"]
        self.assertEqual([(it["series"], it["cpu_us"]) for it in stored["records"]], [("annulet", 4), ("twemproxy", 2)])
        self.assertEqual(stored["sessions"], [{"date": "first"}, {"date": "third"}])

    def test_the_tables_compare_with_the_reference(self):
        records = [record("annulet", 4), record("valkey", 8)]
        add_ratios(records, *cpu.RATIO)
        self.assertEqual(report.rows(cpu, records), [["test", "series", "CPU, µs", "CPU / valkey"],
                                                     ["GET P=1, 64 B", "annulet", "4.00", "0.50"], ["", "valkey", "8.00", ""]])
        self.assertEqual(summary.rows(Results({"cpu": {"records": records}}))[1:], [[summary.FIGURES[0].text, "1", "0.5", "`cpu`"]])


class CommandLine(unittest.TestCase):
    def test_chosen_series_come_with_their_reference_and_their_baseline(self):
        options = main.parse(["readme", "--series", "annulet-c*,twemproxy", "--baseline", "old"])
        self.assertEqual(options.parts, [scaling])
        self.assertEqual(list(map(str, chosen_series(scaling, options))),
                         ["valkey", "annulet-cluster-client", "annulet-cluster-client (baseline)", "twemproxy"])


class Sweep(unittest.TestCase):
    def test_each_command_has_a_load_or_a_reason_to_have_none(self):
        page = (ROOT / "docs/reference/commands.md").read_text()
        rows = re.findall(r"^\| ([A-Z][^|,]*) \| (?!\*No\.)", page, re.MULTILINE)
        rows += [name.strip() for names in re.findall(r"^annulet has ([A-Z][^.]*)\.$", page, re.MULTILINE) for name in names.split(",")]
        covered = {" ".join(words[:length]) for load in sweep_data.loads() for words in load.templates for length in (1, 2)}
        excused = sweep_data.commands_without_load()
        self.assertGreater(len(rows), 300)
        self.assertEqual([it for it in rows if it not in covered and not {it, it.split()[0]} & excused and not it.endswith(" HELP")], [],
                         f"add a line for each of these commands to {sweep_data.LOADS_FILE}")
        self.assertEqual(excused - set(rows), set(), "these commands are gone")

    def test_requests_go_round_the_keys_and_then_to_the_next_member(self):
        requests = sweep_data.Load("HGET hash:$k m$m ; PING", False).requests(sweep_data.LARGE, b"")
        self.assertEqual(requests[65], b"*3\r\n$4\r\nHGET\r\n$6\r\nhash:1\r\n$2\r\nm1\r\n*1\r\n$4\r\nPING\r\n")


class Docs(unittest.TestCase):
    def test_the_page_and_the_plot_show_the_committed_results(self):
        for name, text in main.generated_docs(Results.read(main.DOCS / "results.json")).items():
            self.assertTrue((main.DOCS / name).read_text() == text, f"{name} is out of date; run: scripts/bench --write-docs")

    def test_the_readme_shows_the_committed_results(self):
        readme = (ROOT / "README.md").read_text().replace("**", "").splitlines()
        for row in summary.rows(Results.read(main.DOCS / "results.json")):
            self.assertIn(f"| {' | '.join(row)} |", readme)

    def test_each_figure_of_the_readme_names_its_benchmark(self):
        section = (ROOT / "README.md").read_text().partition("## Against Valkey")[2].partition("\n## ")[0]
        rows = [line for line in section.splitlines() if line.startswith("|")][2:]
        named = {row.split("|")[-2].strip(" `") for row in rows} | set(re.findall(r"`scripts/bench ([a-z]+)`", section))
        self.assertEqual(named - set(GROUPS), {part.NAME for part in GROUPS["readme"]})


class Smoke(unittest.TestCase):
    def test_a_small_cluster_is_measured(self):
        if "ANNULET_BIN" not in os.environ:
            self.skipTest("ANNULET_BIN is not set")
        try:
            machine.Cores()
            programs.server("valkey")
            programs.installed("redis-benchmark", "redis-tools")
        except Unavailable as why:
            self.skipTest(str(why))
        with tempfile.TemporaryDirectory() as folder:
            path = pathlib.Path(folder, "results.json")
            run([ROOT / "scripts/bench", "scaling", "--quick", "--nodes", 2, "--series", "annulet", "--tests", "GET P=16", "--json", path])
            [_, row] = report.rows(scaling, Results.read(path).records("scaling"))
        self.assertEqual(row[:2], ["annulet", "2"])
        self.assertGreater(float(row[2]), 0)
