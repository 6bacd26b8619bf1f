"""The parts of scripts/checks/rdb.

aof         the scenarios for append-only files
check       the scenarios for import --check
data        values of every type and encoding, random writes, and the comparison of two servers
databases   the scenarios for databases of both modes, and for --db
export      the scenarios for export
harmless    the scenarios in which an import must not harm its source
scenarios   the other scenarios, and the lists of all
setup       the cluster, the servers and the helpers of a scenario
"""
