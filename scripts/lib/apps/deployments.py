"""What applications run on. A deployment has `connect` for its ports, `change`, and `panics`."""
import time

from .. import Failed, programs
from ..resp import Connection
from ..servers import CLUSTER_OFFSET, UNSHARDED_OFFSET, Cluster, start_redis

NODES = 3
REPLICAS = 1


class SingleValkey:
    """A single Valkey that never changes, and one in cluster mode: what an application does there, it has to do on annulet."""

    def __init__(self, processes):
        valkey = programs.server("valkey")
        self._port = start_redis(processes, valkey).port
        self._cluster_port = start_redis(processes, valkey, "--cluster-enabled", "yes", "--cluster-announce-ip", "127.0.0.1").port
        Connection(self._cluster_port).query("CLUSTER", "ADDSLOTSRANGE", 0, 16383)

    def connect(self):
        """The ports for applications, in an empty database."""
        for port in (self._port, self._cluster_port):
            Connection(port).query("FLUSHALL")
        return {"SHARDED_PORT": self._port, "CLUSTER_PORT": self._cluster_port, "UNSHARDED_PORT": self._port}

    def change(self):
        """Gives the application time to work."""
        time.sleep(3)

    def panics(self):
        return ""


class ResizedCluster(Cluster):
    """A cluster that a node joins and another leaves while an application uses it."""

    def connect(self, owner=False):
        """The ports of a node that the next `change` does not drain, in an empty cluster; or those of the one that it does."""
        port = next(port for port in self.nodes if (port == self._owner()) == owner)
        for offset in (0, UNSHARDED_OFFSET):
            Connection(port + offset).query("FLUSHALL")
        return {"SHARDED_PORT": port, "CLUSTER_PORT": port + CLUSTER_OFFSET, "UNSHARDED_PORT": port + UNSHARDED_OFFSET}

    def change(self):
        """A node joins; when it has its share, the owner of unsharded database 0 drains."""
        owner = self._owner()
        self.join()
        self.drain(owner)

    def _owner(self):
        """The sharded port of the owner of unsharded database 0."""
        for port in self.nodes:
            client = Connection(port + UNSHARDED_OFFSET)
            client.query("SET", "scripts/apps", 1)
            if "0" in client.info()["annulet_databases"].split(","):
                return port
        raise Failed("no node owns unsharded database 0")


class FailoverCluster(ResizedCluster):
    """A cluster with replicas that loses a node while an application uses it."""

    def __init__(self, processes, annulet, nodes):
        super().__init__(processes, annulet, nodes)
        Connection(self.port).query("CONFIG", "SET", "replicas", REPLICAS)
        self.settle()

    def change(self):
        """Sends SIGKILL to the owner of unsharded database 0, and waits until the other nodes have replaced its copies."""
        owner = self._owner()
        self.nodes.pop(owner).kill()
        self.namenode.wait_for("remove the killed node", lambda: f"127.0.0.1:{owner}" not in self.admin("nodes"))
        self.settle()
