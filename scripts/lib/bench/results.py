"""The results of benchmarks, as they are kept in a JSON file.

Each benchmark under the key `benchmarks` has `records` and `sessions`.

- A session describes one invocation of scripts/bench: the command, the machine and the versions.
- A record is the result of one test for one series. A new record replaces the record with the same `identity`, and all others stay.
- The name of a field ends with its unit: `_us` for microseconds, `_bytes` for bytes, and `_per_s` for a rate per second.
- A record's `runs` lists the result of every repetition, and its `date` identifies its session.
- A record's `ratio` is relative to the reference series of the same session, so records from different days can be compared.
"""
import json
import statistics

from .. import require

# Raised when a field changes its meaning or goes.
SCHEMA = 2


def identity(record):
    """What a record has measured. A later record with the same identity replaces it."""
    return record["test"], record.get("nodes"), record.get("watchers"), record["series"]


def add_ratios(records, field, reference):
    """Gives each record the `ratio` of a field to that of the series `reference` in the same test.

    With several runs, the ratio is the median of the ratios of runs that followed each other, and `spread` is their range
    divided by that median.
    """
    references = {identity(record)[:-1]: record for record in records if record["series"] == reference}
    for record in records:
        other = references.get(identity(record)[:-1])
        if other is None or other is record:
            continue
        pairs = zip(record["runs"], other["runs"], strict=True) if field in record.get("runs", [{}])[0] else [(record, other)]
        ratios = [ours[field] / theirs[field] for ours, theirs in pairs if theirs[field]]
        if ratios:
            record["ratio"] = statistics.median(ratios)
        if len(ratios) > 1 and record["ratio"]:
            record["spread"] = (max(ratios) - min(ratios)) / record["ratio"]


class Results:
    """For each benchmark its `records`, and the `sessions` in which they were measured."""

    def __init__(self, benchmarks=None):
        self.benchmarks = benchmarks or {}

    @classmethod
    def read(cls, path):
        """The results in a file; empty if there is no file. Raises `Failed` for another schema."""
        if not path.exists():
            return cls()
        content = json.loads(path.read_text())
        require(content.get("schema") == SCHEMA, f"{path} does not have schema {SCHEMA}; remove it, or name another file")
        return cls(content["benchmarks"])

    def records(self, name):
        return self.benchmarks.get(name, {}).get("records", [])

    def sessions(self, name):
        return self.benchmarks.get(name, {}).get("sessions", [])

    def merge(self, name, session, records):
        """Adds the records of a session to a benchmark. They replace those that measured the same, and all others stay."""
        merged = {identity(record): record for record in self.records(name)}
        merged |= {identity(record): {**record, "date": session["date"]} for record in records}
        dates = {record["date"] for record in merged.values()}
        self.benchmarks[name] = {"sessions": [it for it in (*self.sessions(name), session) if it["date"] in dates],
                                 "records": list(merged.values())}

    def as_json(self):
        """The text of the file, with one line for each session and record, so that its changes can be read."""
        def lines(items):
            return "[\n" + ",\n".join(json.dumps(_rounded(item), ensure_ascii=False) for item in items) + "\n]"

        benchmarks = (f'"{name}": {{"sessions": {lines(self.sessions(name))}, "records": {lines(self.records(name))}}}'
                      for name in self.benchmarks)
        return f'{{"schema": {SCHEMA}, "benchmarks": {{\n' + ",\n".join(benchmarks) + "\n}}\n"


def _rounded(value):
    """The value, with five significant digits in all its fractions."""
    if isinstance(value, dict):
        return {key: _rounded(item) for key, item in value.items()}
    if isinstance(value, list):
        return [_rounded(item) for item in value]
    return float(f"{value:.5g}") if isinstance(value, float) else value
