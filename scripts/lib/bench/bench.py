"""What a benchmark works with: its servers, its sizes, and the list of its results."""
import fnmatch
import re
import statistics
import subprocess

from .. import ROOT, programs
from .machine import Cores
from .servers import Series, Servers

# --quick divides the numbers of requests and keys by this.
QUICK_DIVISOR = 32
# Series that are measured only if --series names them.
OPTIONAL_SERIES = ("redis8",)


def chosen_series(part, options):
    """The series of a benchmark that the options select, with the reference that their ratios need."""
    names = [name for name in part.SERIES if (any(fnmatch.fnmatch(name, pattern) for pattern in options.series)
                                              if options.series else name not in OPTIONAL_SERIES)]
    if names and part.RATIO:
        names = [name for name in part.SERIES if name in names or name == part.RATIO[1]]
    return [Series(name, is_baseline) for name in names for is_baseline in (False, True)
            if not is_baseline or (options.baseline and Series(name).is_annulet)]


class Bench:
    """One run of one benchmark. It fills `records`, `notes` and `versions`."""

    def __init__(self, part, options, processes, log):
        self.processes, self.log = processes, log
        self.servers = Servers(processes, self.program)
        self.cores = Cores()
        self.series = chosen_series(part, options)
        self.quick, self.nodes = options.quick, options.nodes
        self.reps = options.reps or (1 if options.quick else 3)
        self.records, self.notes, self.versions = [], [], {}
        self._options, self._commands = options, {}

    def program(self, name):
        """The command that starts a program, whose version is noted. Raises `Unavailable` if the program is missing."""
        if name not in self._commands:
            self._commands[name] = self._find(name)
            output = subprocess.run([*self._commands[name], "--version"], capture_output=True, text=True, check=False)
            self.versions[name] = (output.stdout + output.stderr).strip().splitlines()[0]
            if name == "annulet" and not self._options.annulet:
                is_changed = subprocess.run(["git", "diff", "--quiet", "HEAD"], cwd=ROOT, check=False).returncode != 0
                self.versions[name] += f" (commit {programs.commit()}{'+' * is_changed})"
        return self._commands[name]

    def _find(self, name):
        if name in ("annulet", "baseline"):
            return [programs.annulet(getattr(self._options, name))]
        if name == "redis-rs":
            return [programs.build("annulet-client", "compare")]
        if name == "twemproxy":
            return programs.from_debian("nutcracker", "nutcracker")
        if name == "redis-benchmark":
            return [programs.installed(name, "redis-tools")]
        return [programs.server(name.removesuffix("8"))]

    def scaled(self, number):
        """A number of requests, keys or seconds, reduced for a quick run."""
        return max(1, number // QUICK_DIVISOR) if self.quick else number

    def wants(self, test):
        """Whether --tests selects the test of this name."""
        return bool(re.search(self._options.tests, test, re.IGNORECASE))

    def record(self, test, series, **fields):
        self.records.append({"test": test, "series": str(series), **fields})

    def repeat(self, test, measures, **fields):
        """Measures a test `reps` times, and records the medians and all runs, with `fields`.

        `measures` has a function for each series, which returns the figures of one run. The series take turns, so that
        what disturbs the machine disturbs all of them.
        """
        if not measures or not self.wants(test):
            return
        runs = {series: [] for series in measures}
        for rep in range(self.reps):
            self.log(f"{test}, run {rep + 1} of {self.reps}")
            for series, measure in measures.items():
                runs[series].append(measure())
        for series, figures in runs.items():
            medians = {field: statistics.median(run[field] for run in figures) for field in figures[0]}
            self.record(test, series, **fields, **medians, runs=figures)
