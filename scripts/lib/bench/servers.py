"""The servers under measurement. Each is one or more processes behind one port."""
import dataclasses

from ..processes import free_port
from ..servers import Cluster, free_node_ports, start_redis
from . import load


@dataclasses.dataclass(eq=False)
class Server:
    """What listens on `port`, with all the processes that it takes."""

    name: str
    port: int
    processes: list

    def cpu_seconds(self):
        return sum(process.cpu_seconds() for process in self.processes)

    def resident_bytes(self):
        return sum(process.resident_bytes() for process in self.processes)


class Servers:
    """Starts servers of every kind. `program` returns the path of a program by its name."""

    # What a user may name by --servers.
    KINDS = ("annulet", "valkey", "redis8")

    def __init__(self, processes, program):
        self._processes, self._program = processes, program

    def start(self, kind, cores, threads=1, arguments=()):
        """One process that keeps nothing on disk."""
        if kind == "annulet":
            [port] = free_node_ports()
            process = self._processes.start([self._program(kind), "dev", "--nodes", 1, "--port", port, "--threads", threads],
                                            port, cores=cores)
        else:
            process = start_redis(self._processes, self._program(kind), "--maxclients", 20000, "--io-threads", threads, *arguments,
                                  cores=cores)
        return Server(kind, process.port, [process])

    def stop(self, *servers):
        self._processes.stop(*[process for server in servers for process in server.processes])

    def annulet_cluster(self, nodes, cores):
        return Cluster(self._processes, self._program("annulet"), nodes, cores)

    def nutcracker(self, backends, cores):
        """A proxy with one thread in front of Valkeys."""
        valkeys = [self.start("valkey", cores) for _ in range(backends)]
        port, stats = free_port(), free_port()
        folder = self._processes.folder()
        pool = ["cache:", f"  listen: 127.0.0.1:{port}", "  redis: true", "  hash: fnv1a_64", "  distribution: ketama",
                "  servers:", *(f"    - 127.0.0.1:{valkey.port}:1" for valkey in valkeys)]
        (folder / "pool.yml").write_text("\n".join(pool) + "\n")
        argv = [self._program("nutcracker"), "-c", folder / "pool.yml", "-a", "127.0.0.1", "-s", stats]
        proxy = self._processes.start(argv, port, cores=cores)
        return Server(f"nutcracker, {backends} valkeys", port, [proxy, *[valkey.processes[0] for valkey in valkeys]])


def filled(server, keys, value_bytes):
    """The server, with all the keys that the load generators ask for."""
    load.fill(server.port, keys, value_bytes)
    return server
