"""The table of the main README: which record gives each of its figures."""
import collections

Figure = collections.namedtuple("Figure", "text nodes benchmark test series", defaults=["annulet"])
FIGURES = (
    Figure("CPU per GET", 1, "cpu", "GET P=1, 64 B"),
    Figure("CPU per pipelined GET", 1, "cpu", "GET P=16, 64 B"),
    Figure("CPU per pipelined SET", 1, "cpu", "SET P=16, 64 B"),
    Figure("CPU per pipelined Lua script", 1, "commands", "script P=16"),
    Figure("Memory per key", 1, "memory", "16 + 64"),
    Figure("Memory per key in a full cache of Debian's package records", 1, "memory", "full cache of Debian's package records as JSON"),
    Figure("CPU per SET with a replica", 2, "replication", "SET P=1", "annulet-replica"),
    Figure("CPU per SET in a small cluster", 3, "forwarding", "SET P=1"),
    Figure("CPU per GET in a large cluster", 16, "scaling", "GET P=1"),
    Figure("CPU per SET in production, with a plain client", 3, "production", "SET P=1, 64 B", "annulet-sync"),
    Figure("p99 of a GET while keys are added", 1, "tail", "growth"),
    Figure("p99 of a GET while many keys expire", 1, "tail", "mass expiry"),
)


def rows(results):
    """The rows of the figures that were measured, the headings first."""
    table = [["Cost", "annulet nodes", "annulet ÷ Valkey", "Benchmark"]]
    for figure in FIGURES:
        for record in results.records(figure.benchmark):
            key = record["test"], record["series"], record.get("nodes", figure.nodes)
            if "ratio" in record and key == (figure.test, figure.series, figure.nodes):
                ratio = f"{record['ratio']:.{1 if record['ratio'] >= 0.1 else 2}f}"
                table.append([figure.text, str(figure.nodes), ratio, f"`{figure.benchmark}`"])
    pauses = {record["series"]: record["pause_s"] for record in results.records("failover")}
    if "annulet-replica" in pauses:
        ratio = pauses["annulet-replica"] / pauses["valkey-cluster-replica"]
        table.append(["Pause after a node is killed, compared with Valkey Cluster", "3", f"{ratio:.1f}", "`failover`"])
    return table
