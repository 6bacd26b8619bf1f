"""Results as Markdown: the table of each benchmark, and the page that has them all."""
import collections
import re

from . import summary

# A field of the records, its heading, and how it is written.
Column = collections.namedtuple("Column", "field heading format")
# The columns for the figures of `load.timed`.
CPU_COLUMNS = (Column("cpu_us", "CPU, µs", "{:.2f}"), Column("requests_per_s", "requests/s", "{:,.0f}"), Column("busy", "busy", "{:.2f}"))
# The programs that the page calls by another name than the results do.
PROGRAM_NAMES = {"valkey": "Valkey", "redis8": "Redis"}

INTRODUCTION = """This page shows the detailed benchmark results. [Benchmarks](README.md) explains how far you can trust the figures.
`scripts/bench --write-docs` generates this page from [results.json](results.json), which also has every run and the exact commands.

- The column `series` names the server or setup that was measured.
- `P` is the number of commands in a pipeline, so `P=1` means no pipelining.
- A column such as `CPU / valkey` divides annulet's figure by Valkey's. The table shows the median of this ratio over all runs.
- `spread` shows how much the ratio varied between runs. A difference that is smaller than the spread is noise."""


def rows(part, records):
    """The table of a benchmark: a list of lists of text, the headings first."""
    if hasattr(part, "rows"):
        return part.rows(records)
    columns = list(part.COLUMNS)
    if part.RATIO:
        field, reference = part.RATIO
        heading = next(column.heading for column in columns if column.field == field).split(",")[0]
        columns += [Column("ratio", f"{heading} / {reference}", "{:.2f}"), Column("spread", "spread", "{:.0%}")]
    columns = [column for column in columns if any(record.get(column.field) is not None for record in records)]
    table = [["test", "series", *[column.heading for column in columns]]]
    for test in dict.fromkeys(record["test"] for record in records):
        for index, record in enumerate(record for record in records if record["test"] == test):
            cells = ["" if record.get(column.field) is None else column.format.format(record[column.field]) for column in columns]
            table.append(["" if index else test, record["series"], *cells])
    return table


def as_markdown(table):
    """A table whose columns also line up in a terminal: the first two to the left, the others to the right."""
    widths = [max(3, *map(len, column)) for column in zip(*table, strict=True)]
    rule = ["-" * width if index < 2 else "-" * (width - 1) + ":" for index, width in enumerate(widths)]
    lines = [[cell.ljust(widths[index]) if index < 2 else cell.rjust(widths[index]) for index, cell in enumerate(row)]
             for row in (table[0], rule, *table[1:])]
    return "\n".join(f"| {' | '.join(line)} |" for line in lines)


def section(part, results):
    """The heading, the table and the notes of a benchmark."""
    notes = dict.fromkeys(note for session in results.sessions(part.NAME) for note in session["notes"])
    return "\n\n".join([f"## `{part.NAME}`: {part.TITLE}", as_markdown(rows(part, results.records(part.NAME))), *notes])


def overview(results):
    """The section with the rows of the main README, as far as they were measured; empty if none was."""
    table = summary.rows(results)
    return f"## The figures of the main README\n\n{as_markdown(table)}" if table[1:] else ""


def plain_version(program, output):
    """A text such as `Valkey 9.1.0`, from the output of a program's --version. A commit after the number is kept."""
    number = re.search(r"\d+\.\d+\S*( \(commit \S+\))?", output)
    return f"{PROGRAM_NAMES.get(program, program)} {number[0]}" if number else output


def origin(session):
    """A paragraph that says when, where and with what a session has measured."""
    machine = session["machine"]
    versions = ", ".join(plain_version(*item) for item in session["versions"].items())
    return (f"Measured on {session['date'][:10]} with {' and '.join(versions.rsplit(', ', 1))}.\n"
            f"The {'virtual ' * machine['virtual']}machine had {machine['cores']} cores ({machine['cpu']}) "
            f"and ran Linux {machine['kernel'].partition('-')[0]}. Its load average was {machine['load_average']} at the start."
            + " **This run used `--quick`, so it was too short to give reliable figures.**" * session["quick"])


def origins(sessions):
    """The paragraphs about all sessions of a benchmark."""
    return ["The table combines the following measurements."] * (len(sessions) > 1) + [origin(session) for session in sessions]


def as_page(parts, results):
    """The page docs/benchmarks/results.md."""
    blocks = ["# Results", INTRODUCTION]
    for part in parts:
        if results.records(part.NAME):
            blocks += [section(part, results), part.TEXT, *origins(results.sessions(part.NAME))]
    return "\n\n".join(filter(None, blocks)) + "\n"
