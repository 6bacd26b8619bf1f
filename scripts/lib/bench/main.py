"""The command line of scripts/bench, and what a run consists of."""
import argparse
import datetime
import fnmatch
import pathlib
import re
import shlex
import sys
import time

from .. import ROOT, Failed, Unavailable, programs
from ..processes import Processes
from . import machine, plot, report
from .bench import Bench, chosen_series
from .parts import GROUPS, PARTS, scaling
from .results import Results, add_ratios

DESCRIPTION = """Measures annulet beside Valkey on this machine. Every figure of README.md comes from here.

The servers run on one core and the load generator on the others, so two cores are needed. Nothing is installed, and nothing listens
beyond loopback. Tables go to stdout as Markdown, progress to stderr. docs/benchmarks/README.md says what is needed and how far to
trust the figures."""

EXAMPLES = """examples:
  scripts/bench --list                                      the benchmarks and their series
  scripts/bench cpu memory                                  two of them
  scripts/bench all --quick                                 see that all of them work
  scripts/bench readme --write-docs                         the figures and the plot of README.md
  scripts/bench scaling --series 'annulet*' --write-docs    measure annulet again, and keep the other lines of the plot
  scripts/bench scaling --series annulet --nodes 16 --tests P=16 --baseline ./old-annulet

exit codes: 0 = measured, 1 = a benchmark failed or lacked a program, 2 = wrong usage"""

DOCS = ROOT / "docs" / "benchmarks"
# More than this at the start means that other programs take part in the measurement.
LOAD_AVERAGE_MAX = 0.5


class Log:
    """Lines of progress with the time since the start and the benchmark under way. Call it with a text."""

    def __init__(self):
        self.part = ""
        self._started = time.monotonic()

    def __call__(self, text):
        seconds = int(time.monotonic() - self._started)
        part = f"{self.part}: " if self.part else ""
        print(f"[{seconds // 60:2}:{seconds % 60:02}] {part}{text}", file=sys.stderr, flush=True)


def parse(argv):
    """The options; `parts` has the modules of the chosen benchmarks."""
    parser = argparse.ArgumentParser(prog="scripts/bench", description=DESCRIPTION, epilog=EXAMPLES,
                                     formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("names", nargs="*", metavar="NAME", help="a benchmark; `readme` for those that README.md cites; or `all`")
    parser.add_argument("--list", action="store_true", help="list the benchmarks and their series")
    parser.add_argument("--series", metavar="NAME,..", type=lambda text: text.split(","),
                        help="measure only these series, and the reference of their ratios; * matches any text (default: all but redis8)")
    parser.add_argument("--tests", metavar="PATTERN", default="", type=_pattern, help="run only the tests that match a regular expression")
    parser.add_argument("--nodes", metavar="N,..", type=lambda text: [_positive(word) for word in text.split(",")],
                        help="the cluster sizes of `scaling` (default: 1,3,8,16)")
    parser.add_argument("--quick", action="store_true", help="one tiny run, which shows that a benchmark works and measures nothing")
    parser.add_argument("--reps", metavar="N", type=_positive, help="runs of which the median counts (default: 3)")
    programs.add_annulet_option(parser)
    parser.add_argument("--baseline", metavar="PATH", help="another binary of annulet, which is measured in turn with the first")
    output = parser.add_mutually_exclusive_group()
    output.add_argument("--json", metavar="FILE", type=pathlib.Path, help="merge the results into this file")
    output.add_argument("--write-docs", action="store_true",
                        help="merge the results into docs/benchmarks/results.json, and write results.md and scaling.svg from that file")
    options = parser.parse_args(argv)
    known = {**{part.NAME: [part] for part in PARTS}, **GROUPS}
    if not (options.names or options.list or options.write_docs) or set(options.names) - set(known):
        parser.error(f"name one or more of: {', '.join(known)}")
    if options.baseline and options.write_docs:
        parser.error("the docs show one binary; use --json with --baseline")
    parts = [part for part in PARTS if any(part in known[name] for name in options.names)]
    for pattern in options.series or ():
        if not any(fnmatch.filter(part.SERIES, pattern) for part in parts):
            parser.error(f"these benchmarks have no series {pattern}; see --list")
    options.parts = [part for part in parts if chosen_series(part, options)]
    return options


def _positive(text):
    if not text.isdigit() or int(text) < 1:
        raise argparse.ArgumentTypeError(f"{text} is not a number above zero")
    return int(text)


def _pattern(text):
    try:
        return re.compile(text).pattern
    except re.error as error:
        raise argparse.ArgumentTypeError(f"{text} is not a regular expression: {error}") from None


def main():
    options = parse(sys.argv[1:])
    if options.list:
        for part in PARTS:
            print(f"{part.NAME:12} {part.TITLE}{' (in README.md)' * (part in GROUPS['readme'])}\n{'':12} series: {', '.join(part.SERIES)}")
        return 0
    log, results, is_complete, facts = Log(), Results(), True, machine.describe()
    path = DOCS / "results.json" if options.write_docs else options.json
    # The file is read first, so that a wrong one is reported before anything is measured.
    kept = Results.read(path) if path else Results()
    if options.parts and facts["load_average"] > LOAD_AVERAGE_MAX:
        log(f"the load average is {facts['load_average']}: something else is running, so trust ratios only, and roughly")
    for part in options.parts:
        log.part = part.NAME
        try:
            session, records = measure(part, options, facts, log)
        except (Unavailable, Failed, OSError) as why:
            # The other benchmarks may still be of use.
            log(f"left out: {why}")
            is_complete = False
            continue
        results.merge(part.NAME, session, records)
        print(report.section(part, results), end="\n\n", flush=True)
        # Each benchmark is saved at once, so that Ctrl-C loses only the one under way.
        kept.merge(part.NAME, session, records)
        if path:
            path.write_text(kept.as_json())
    print(report.overview(results))
    if options.write_docs:
        for name, text in generated_docs(Results.read(path)).items():
            (DOCS / name).write_text(text)
    return 0 if is_complete else 1


def measure(part, options, facts, log):
    """Runs a benchmark; returns the description of this session, and the records."""
    with Processes() as processes:
        bench = Bench(part, options, processes, log)
        # A missing program is reported before anything is measured.
        for series in bench.series:
            bench.program(series.program)
        part.run(bench)
    if not bench.records:
        raise Failed("the options select none of its tests")
    if part.RATIO:
        add_ratios(bench.records, *part.RATIO)
    log("done")
    session = {"date": datetime.datetime.now().astimezone().isoformat(timespec="milliseconds"),
               "command": shlex.join(["scripts/bench", *sys.argv[1:]]), "quick": bench.quick, "machine": facts,
               "server_cores": bench.cores.server, "load_cores": bench.cores.load, "versions": bench.versions, "notes": bench.notes}
    return session, bench.records


def generated_docs(results):
    """The text of each file of docs/benchmarks that is made from the results."""
    return {"results.md": report.as_page(PARTS, results),
            "scaling.svg": plot.as_svg(results.records(scaling.NAME), results.sessions(scaling.NAME))}
