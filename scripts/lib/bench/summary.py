"""The table of the main README: which records make up each of its figures."""
import collections
import re

# `tests` is a regular expression for whole names. The figure is the range of the ratios of the series that `series` matches.
# `nodes` chooses one size of the cluster, for a benchmark that measures several.
Figure = collections.namedtuple("Figure", "text benchmark tests series nodes", defaults=[None])
FIGURES = (
    Figure("CPU per single GET or SET on one node", "cpu", "(GET|SET) P=1, 64 B", "annulet"),
    Figure("CPU per GET or SET in pipelines of 16 on one node", "cpu", "(GET|SET) P=16, 64 B", "annulet"),
    Figure("CPU for 64 KiB values", "cpu", ".*64 KiB", "annulet"),
    Figure("memory per small key", "memory", r"16 \+ .*", "annulet"),
    Figure("memory per idle connection", "memory", "idle connection, one PING", "annulet"),
    Figure("CPU per SET of a plain client, which three nodes forward", "forwarding", "SET .*", "annulet"),
    Figure("CPU per GET or SET of a plain client, which sixteen nodes forward", "scaling", "(GET|SET) P=(1|16)", "annulet", nodes=16),
    Figure("CPU per Lua script on one node", "commands", "script .*", "annulet"),
    Figure("CPU per MGET of 50 keys on one node", "commands", "MGET .*", "annulet"),
    Figure("CPU per ZPOPMIN in pipelines of 16 on one node", "commands", "ZPOPMIN .*", "annulet"),
    Figure("CPU per single SET with a replica (ours sync, Valkey's async)", "replication", "SET P=1", "annulet-replica"),
)


def rows(results):
    """The rows of the figures that were measured, the headings first."""
    table = [["figure", "benchmark", "annulet as a multiple of Valkey"]]
    for figure in FIGURES:
        ratios = sorted(record["ratio"] for record in results.records(figure.benchmark) if "ratio" in record
                        and figure.nodes in (None, record.get("nodes"))
                        and re.fullmatch(figure.tests, record["test"]) and re.fullmatch(figure.series, record["series"]))
        if ratios:
            table.append([figure.text, f"`{figure.benchmark}`", " to ".join(dict.fromkeys(f"{ratios[end]:.1f}" for end in (0, -1)))])
    pauses = {record["series"]: f"{record['pause_s']:.1f} s {'with' if any(run['errors'] for run in record['runs']) else 'without'} errors"
              for record in results.records("failover")}
    if "annulet-replica" in pauses:
        text = f"a pause of {pauses['annulet-replica']}; Valkey Cluster {pauses['valkey-cluster-replica']}"
        table.append(["a primary is killed", "`failover`", text])
    return table
