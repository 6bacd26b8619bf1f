"""What applications run on. A deployment has `connect` for the environment of an application, `change`, and `panics`."""
import json
import time

from .. import programs, require
from ..resp import Connection, slot_of
from ..servers import CLUSTER_OFFSET, Cluster, start_redis, start_together
from .applications import environment
from .cache import CacheLoad

NODES = 3
REPLICAS = 1
# The number of keys that database 0 has when it is unsharded.
KEPT_KEYS = 10_000
# The memory of one node, and the cache beside the applications. No value expires during a run.
MAXMEMORY = 32 << 20
CACHE_BYTES, CACHE_TTL_S = 2 * MAXMEMORY, 3600
# The key that holds the waiting jobs or the lock of an application. Its owner is the node that drains or fails.
MAIN_KEYS = {"arq": "arq:queue", "bullmq": "bull:jobs:wait", "celery": "celery", "rq": "rq:queue:default",
             "ioredis": "list", "node-redis": "list", "redis-py": "lock", "redis-py-asyncio": "queue",
             "python-redis-lock": "lock:till", "redlock": "locks:counter", "valkey-glide": "from"}


def database_owners(cluster: Cluster) -> dict[int, int]:
    """The client port of the owner of each unsharded database."""
    return {row["db"]: int(row["node"].rpartition(":")[2]) for row in json.loads(cluster.admin("status", "--json"))["databases"]}


def main_key_owner(cluster: Cluster, cluster_client: Connection, db: int, name: str) -> int | None:
    """The client port of the node that holds the main key of an application, if any does. `cluster_client` is on a cluster port."""
    if owner := database_owners(cluster).get(db):
        return owner
    # The keys of the other applications are on all nodes, so any slot will do.
    slot = slot_of(MAIN_KEYS.get(name, name).encode())
    ranges = cluster_client.query("CLUSTER", "SLOTS")
    return next((owner[1] - CLUSTER_OFFSET for first, last, owner, *_ in ranges if first <= slot <= last), None)


class SingleValkey:
    """A single Valkey that never changes, and one in cluster mode: what an application does there, it has to do on annulet."""

    def __init__(self, processes, queue_db=0):
        self._queue_db = queue_db
        valkey = programs.server("valkey")
        # The policy that annulet has by default in that database.
        self._port = start_redis(processes, valkey, "--maxmemory-policy", "noeviction" if queue_db else "volatile-lru").port
        self._cluster_port = start_redis(processes, valkey, "--cluster-enabled", "yes", "--cluster-announce-ip", "127.0.0.1").port
        Connection(self._cluster_port).query("CLUSTER", "ADDSLOTSRANGE", 0, 16383)

    def connect(self, _name):
        """Empties both servers, and returns the environment of an application."""
        for port in (self._port, self._cluster_port):
            Connection(port).query("FLUSHALL")
        return environment(self._port, self._cluster_port, self._queue_db)

    def change(self):
        """Gives the application time to work."""
        time.sleep(3)

    def panics(self):
        return ""


class ResizedCluster(Cluster):
    """A cluster that a node joins and another leaves while an application uses it.

    With `has_cache` its nodes are small, and database 0 also holds a cache of twice the memory of one node.
    """

    nodes_at_start, replicas = NODES, 0

    def __init__(self, processes, annulet, queue_db, unshard, has_cache):
        super().__init__(processes, annulet, self.nodes_at_start, env={"ANNULET_DATANODE__MAXMEMORY": MAXMEMORY} if has_cache else {},
                         namenode_flags=["--replicas", self.replicas, *start_together(self.nodes_at_start)])
        self._queue_db, self._has_cache = queue_db, has_cache
        self._name = self._client_port = self._cache = None
        if unshard:
            self._unshard_with_keys()

    def connect(self, name):
        """Empties the cluster and writes the cache. Returns the environment of an application, for a node that stays."""
        self._name, self._client_port = name, None
        victim = self._victim()
        self._client_port = port = next(port for port in self.nodes if port != victim)
        Connection(port).query("FLUSHALL")
        if self._has_cache:
            self._cache = CacheLoad(Connection(port), CACHE_BYTES, CACHE_TTL_S)
            self._check_cache_size()
        return environment(port, port + CLUSTER_OFFSET, self._queue_db)

    def change(self):
        """Changes the nodes while the cache is overwritten. Raises `Failed` unless the cache is complete afterwards."""
        if not self._has_cache:
            self._change_nodes()
            return
        self._cache.start()
        try:
            self._change_nodes()
        finally:
            self._cache.stop()
        self._cache.finish()
        self._check_cache_size()

    def _change_nodes(self) -> None:
        """A node joins; when it has its share, the owner of the application's main key drains."""
        self.join()
        self.drain(self._victim())

    def _victim(self) -> int:
        """The owner of the application's main key; another node if that key has moved to the node of the application's connections."""
        owner = main_key_owner(self, Connection(self.port + CLUSTER_OFFSET), self._queue_db, self._name)
        return next(port for port in (owner, *self.nodes) if port not in (None, self._client_port))

    def _check_cache_size(self) -> None:
        """Raises `Failed` unless the nodes report that they hold twice the largest `maxmemory`, and that again for each replica."""
        memory = [Connection(port).info("memory") for port in self.nodes]
        used, limits = sum(int(node["used_memory"]) for node in memory), {int(node["maxmemory"]) for node in memory}
        require(limits == {MAXMEMORY} and used >= CACHE_BYTES * (1 + self.replicas),
                f"the cache is too small: nodes with a maxmemory of {limits} hold {used} bytes, with {self.replicas} replicas")

    def _unshard_with_keys(self):
        """Writes keys to database 0, unshards it, and checks that every node finds the keys."""
        values = {f"kept:{number}": b"%d" % number for number in range(KEPT_KEYS)}
        Connection(self.port).pipeline([["SET", key, value] for key, value in values.items()])
        self.admin("unshard", "0", "--yes")
        require(0 in database_owners(self), "after annulet unshard 0, database 0 has no owner")
        for port in self.nodes:
            keys = Connection(port).query("DBSIZE")
            require(keys == KEPT_KEYS, f"after annulet unshard 0, port {port} counts {keys} keys instead of {KEPT_KEYS}")
            found = Connection(port).query("MGET", *values)
            require(found == list(values.values()), f"after annulet unshard 0, port {port} has wrong values")


class FailoverCluster(ResizedCluster):
    """A cluster with replicas that loses a node while an application uses it."""

    # The cache and its replica fill four nodes. Five have room for them without evictions, and the sixth is killed.
    nodes_at_start, replicas = 6, REPLICAS

    def _change_nodes(self) -> None:
        """Sends SIGKILL to the owner of the application's main key, and waits until the other nodes have replaced its copies."""
        victim = self._victim()
        self.nodes.pop(victim).kill()
        self.namenode.wait_for("remove the killed node", lambda: f"127.0.0.1:{victim}" not in self.admin("nodes"))
        self.settle()
