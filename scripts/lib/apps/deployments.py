"""What applications run on. A deployment has `connect` for the environment of an application, `change`, and `panics`."""
import time

from .. import Failed, programs, require
from ..resp import Connection
from ..servers import CLUSTER_OFFSET, Cluster, start_redis
from .applications import environment

NODES = 3
REPLICAS = 1
# The number of keys that database 0 has when it is unsharded.
KEPT_KEYS = 10_000


class SingleValkey:
    """A single Valkey that never changes, and one in cluster mode: what an application does there, it has to do on annulet."""

    def __init__(self, processes):
        valkey = programs.server("valkey")
        self._port = start_redis(processes, valkey).port
        self._cluster_port = start_redis(processes, valkey, "--cluster-enabled", "yes", "--cluster-announce-ip", "127.0.0.1").port
        Connection(self._cluster_port).query("CLUSTER", "ADDSLOTSRANGE", 0, 16383)

    def connect(self):
        """Empties both servers, and returns the environment of an application."""
        for port in (self._port, self._cluster_port):
            Connection(port).query("FLUSHALL")
        return environment(self._port, self._cluster_port)

    def change(self):
        """Gives the application time to work."""
        time.sleep(3)

    def panics(self):
        return ""


class ResizedCluster(Cluster):
    """A cluster that a node joins and another leaves while an application uses it."""

    def __init__(self, processes, annulet, unshard, cache_db):
        super().__init__(processes, annulet, NODES)
        self._cache_db, self._unsharded_db = cache_db, 0 if unshard else 1
        if unshard:
            self._unshard_with_keys()

    def connect(self, owner=False):
        """Empties the cluster. Returns the environment for a node that stays, or with `owner` for the node that `change` drains."""
        port = next(port for port in self.nodes if (port == self._owner()) == owner)
        Connection(port).query("FLUSHALL")
        return environment(port, port + CLUSTER_OFFSET, self._cache_db, self._unsharded_db)

    def change(self):
        """A node joins; when it has its share, the owner of the applications' unsharded database drains."""
        owner = self._owner()
        self.join()
        self.drain(owner)

    def _unshard_with_keys(self):
        """Writes keys to database 0, unshards it, and checks that every node finds the keys."""
        values = {f"kept:{number}": b"%d" % number for number in range(KEPT_KEYS)}
        Connection(self.port).pipeline([["SET", key, value] for key, value in values.items()])
        self.admin("unshard", "0", "--yes")
        for port in self.nodes:
            # A sharded database would refuse this script.
            keys = Connection(port).query("EVAL", "return redis.call('dbsize')", 0)
            require(keys == KEPT_KEYS, f"after annulet unshard 0, port {port} counts {keys} keys instead of {KEPT_KEYS}")
            found = Connection(port).query("MGET", *values)
            require(found == list(values.values()), f"after annulet unshard 0, port {port} has wrong values")

    def _owner(self):
        """The client port of the owner of the applications' unsharded database."""
        for port in self.nodes:
            client = Connection(port)
            client.pipeline([["SELECT", self._unsharded_db], ["SET", "scripts/checks/apps", 1]])
            if str(self._unsharded_db) in client.info()["annulet_databases"].split(","):
                return port
        raise Failed(f"no node owns unsharded database {self._unsharded_db}")


class FailoverCluster(ResizedCluster):
    """A cluster with replicas that loses a node while an application uses it."""

    def __init__(self, processes, annulet, unshard, cache_db):
        super().__init__(processes, annulet, unshard, cache_db)
        Connection(self.port).query("CONFIG", "SET", "replicas", REPLICAS)
        self.settle()

    def change(self):
        """Sends SIGKILL to the owner of the applications' unsharded database, and waits until the other nodes have replaced its copies."""
        owner = self._owner()
        self.nodes.pop(owner).kill()
        self.namenode.wait_for("remove the killed node", lambda: f"127.0.0.1:{owner}" not in self.admin("nodes"))
        self.settle()
