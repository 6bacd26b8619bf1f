"""The client-side cache of redis-py: it has no stale value once a write is acknowledged. It refuses to run on Valkey."""
import random

import redis
from harness import HOST, PORT, QUEUE_DB, changing, check
from redis.cache import CacheConfig

KEYS = 200


class Cache:
    def __init__(self, db):
        # As in Redis, a write invalidates its key's name in all databases.
        self.keys = [f"cached:{db}:{number}" for number in range(KEYS)]
        self.reader = redis.Redis(host=HOST, port=PORT, db=db, protocol=3, cache_config=CacheConfig())
        self.writer, self.expected = redis.Redis(host=HOST, port=PORT, db=db), dict.fromkeys(self.keys, b"0")
        # redis-py does not cache that a key is missing.
        self.writer.mset(self.expected)

    def write_and_read(self):
        for key in random.sample(self.keys, 5):
            self.expected[key] = b"%d" % self.writer.incr(key)
        # Invalidations and the writer's reply travel on different connections. This reply comes behind the invalidations.
        self.reader.ping()
        for key, expected in self.expected.items():
            check((value := self.reader.get(key)) == expected, f"{key} is {value}, not {expected}")


def server_reads():
    return caches[0].writer.info("commandstats").get("cmdstat_get", {"calls": 0})["calls"]


caches = [Cache(db) for db in {0, QUEUE_DB}]
reads, before, rounds_left = 0, server_reads(), 100
while rounds_left:
    for cache in caches:
        cache.write_and_read()
        reads += KEYS
    rounds_left -= not changing()
misses = server_reads() - before
check(misses < reads / 5, f"{misses} of {reads} reads went to the server")
print(f"{reads} reads, {misses} from the server, none stale")
