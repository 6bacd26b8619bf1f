"""The servers under measurement. Each is one or more processes, with the ports to which the load goes."""
import dataclasses
import itertools

from .. import Failed
from ..processes import free_port
from ..resp import slot_of
from ..servers import Cluster, Tls, free_node_ports, slot_owners, start_redis, start_redis_cluster, start_together
from . import load


@dataclasses.dataclass(frozen=True)
class Series:
    """What a row of a table or a line of the plot shows: a program in one set-up, such as `annulet-replica`.

    The first word of the name is the program, except in `redis-rs`.
    With `is_baseline`, annulet is the binary of the option --baseline.
    """

    name: str
    is_baseline: bool = False

    def __str__(self):
        return f"{self.name} (baseline)" if self.is_baseline else self.name

    @property
    def program(self):
        return "baseline" if self.is_baseline else self.name if self.name == "redis-rs" else self.name.partition("-")[0]

    @property
    def is_annulet(self):
        return self.name.startswith("annulet")

    @property
    def replicas(self):
        """The number of replicas that the name asks for."""
        return int(self.name.endswith("-replica"))


@dataclasses.dataclass(eq=False)
class Server:
    """Running processes, and the ports to which the load goes."""

    series: Series
    ports: list
    processes: list
    # For cluster clients: by port, a hash tag whose slot belongs to that node. Empty if every port serves all keys.
    hash_tags: dict = dataclasses.field(default_factory=dict)
    # The cores of the load generator, if they are not the usual ones.
    load_cores: list | None = None
    keys_per_port: int = 0
    tls: Tls | None = None

    @property
    def port(self):
        return self.ports[0]

    def key_prefix(self, port):
        return f"key:{{{self.hash_tags[port]}}}" if self.hash_tags else "key:"

    def fill(self, keys, value_bytes=64):
        """Sets all keys that the load generators ask for; returns the server."""
        ports = self.ports if self.hash_tags else self.ports[:1]
        self.keys_per_port = keys // len(ports)
        for port in ports:
            key = load.BENCHMARK_KEYS.replace(b"key:", self.key_prefix(port).encode())
            load.fill(port, self.keys_per_port, value_bytes, key, tls=self.tls)
        return self

    def cpu_seconds(self):
        """The processor time of all processes so far. Raises `Failed` if one of them has exited."""
        for process in self.processes:
            if process.has_exited():
                raise Failed(f"a process of {self.series} has exited:\n{process.tail()}")
        return sum(process.cpu_seconds() for process in self.processes)

    def resident_bytes(self):
        return sum(process.resident_bytes() for process in self.processes)


def for_cluster_clients(series, ports, processes, tls=None):
    """A `Server` whose load sends each key straight to its owner. `ports` are the cluster ports of the primaries."""
    owners, tags = slot_owners(ports[0], tls), {}
    for tag in itertools.count():
        tags.setdefault(owners[slot_of(b"%d" % tag)], tag)
        if len(tags) == len(set(owners)):
            return Server(series, ports, processes, tags, tls=tls)


class Servers:
    """Starts servers of every kind. `program` returns the command that starts a program, by its name."""

    def __init__(self, processes, program):
        self._processes, self._program = processes, program

    def single(self, series, cores, threads=1, arguments=()):
        """One process. It keeps nothing on disk, unless `arguments` say so."""
        [program] = self._program(series.program)
        if series.is_annulet:
            [port] = free_node_ports()
            process = self._processes.start([program, "dev", "--nodes", 1, "--port", port, "--threads", threads, *arguments],
                                            port, cores=cores)
        else:
            process = start_redis(self._processes, program, "--maxclients", 20000, "--io-threads", threads, *arguments, cores=cores)
        return Server(series, [process.port], [process])

    def annulet_cluster(self, series, nodes, cores, namenode_flags=()):
        """A `Cluster`, with a sync replica for each slot if the series has replicas."""
        [program] = self._program(series.program)
        flags = ["--replicas", series.replicas, "--replication", "sync", *start_together(nodes), *namenode_flags]
        return Cluster(self._processes, program, nodes, cores, namenode_flags=flags)

    def valkey_cluster(self, series, primaries, cores, arguments=()):
        """The processes of a Valkey Cluster, the primaries first."""
        [program] = self._program("valkey")
        return start_redis_cluster(self._processes, program, primaries, series.replicas, *arguments, cores=cores)

    def twemproxy(self, series, nodes, cores):
        """So many Valkeys and as many proxies. Each proxy is in front of all Valkeys."""
        program = self._program("twemproxy")
        valkeys = [self.single(Series("valkey"), cores).processes[0] for _ in range(nodes)]
        started = []
        for _ in range(nodes):
            port, path = free_port((0, 1)), self._processes.folder() / "pool.yml"
            pool = ["cache:", f"  listen: 127.0.0.1:{port}", "  redis: true", "  hash: murmur", "  distribution: ketama",
                    "  servers:", *(f"    - 127.0.0.1:{valkey.port}:1" for valkey in valkeys)]
            path.write_text("\n".join(pool) + "\n")
            argv = [*program, "--conf-file", path, "--output", "/dev/stderr", "--stats-addr", "127.0.0.1", "--stats-port", port + 1]
            started.append(self._processes.start(argv, port, cores=cores))
        return Server(series, [proxy.port for proxy in started], started + valkeys)
