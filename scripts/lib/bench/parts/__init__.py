"""The benchmarks: each is one module, with one table.

A module has a NAME for the command line, a TITLE, a TEXT that says what its figures mean, the names of its SERIES, a RATIO (which
field is compared, and with which series; or None), and `run(bench)`, which records measurements. For its table it has
either COLUMNS or a function `rows(records)`.
"""
from . import (client, commands, connections, cpu, failover, forwarding, latency, memory, migration, persistence, production, replication,
               restore, scaling, sweep, tail, watchers, workers)

# The benchmarks that the main README cites.
README = (cpu, commands, memory, forwarding, replication, failover, scaling, production, tail)
PARTS = (*README, sweep, connections, client, restore, workers, latency, persistence, migration, watchers)
GROUPS = {"readme": README, "all": PARTS}
