"""The two servers that are compared."""
from .. import programs
from ..resp import Connection
from ..servers import Cluster, start_redis

# Each process runs in a folder of its own.
SPILL_EAGERLY = {"ANNULET_DATANODE__SPILL_DIR": ".", "ANNULET_DATANODE__SPILL_MAX": "8gb",
                 "ANNULET_DATANODE__SPILL_MIN_VALUE_SIZE": 0, "ANNULET_DATANODE__SPILL_EAGERLY": "true"}
COMPRESS_EAGERLY = {"ANNULET_DATANODE__COMPRESS_EAGERLY": "true"}


class ServerPair:
    """annulet and the reference server (the oracle), both empty."""

    def __init__(self, processes, options):
        self.sharded_databases = options.sharded_databases
        is_known = options.oracle in programs.VERSIONS
        oracle = programs.reference_server(options.oracle) if is_known else programs.installed(options.oracle, "redis-server")
        self.oracle_port = start_redis(processes, oracle, "--hz", 500).port
        info = Connection(self.oracle_port).info("server")
        self.oracle_name = next(f"{name}-{info[f'{name}_version']}" for name in ("valkey", "redis") if f"{name}_version" in info)
        if options.control:
            self.name, self.annulet_ports = self.oracle_name, [start_redis(processes, oracle, "--hz", 500).port]
        else:
            env = (SPILL_EAGERLY if options.spill else {}) | (COMPRESS_EAGERLY if options.compress else {})
            cluster = Cluster(processes, programs.annulet(options.annulet), options.nodes, threads=2,
                              env=env, namenode_flags=["--sharded-databases", self.sharded_databases])
            modes = ", spilling" * options.spill + ", compressing" * options.compress
            self.name = f"annulet (nodes: {options.nodes}, sharded databases: {self.sharded_databases}{modes})"
            self.annulet_ports = list(cluster.nodes)

    def has_decompressed(self):
        """Returns whether a node of annulet has read a compressed value."""
        return any(int(Connection(port).info("compression")["decompressions"]) for port in self.annulet_ports)

    def __str__(self):
        return f"{self.name} and {self.oracle_name}"
