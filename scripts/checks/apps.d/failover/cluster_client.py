"""A cluster client with its default settings: it recovers from a failover, and finds every acknowledged write."""
import asyncio
import itertools
import sys

import glide
import redis
from harness import CLUSTER, HOST, changing, check

# Enough keys for every node to own some.
BATCH = 100


async def redis_py():
    """Returns the functions for SET and GET, and the base classes of their errors."""
    client = redis.RedisCluster(host=HOST, port=CLUSTER)
    return (lambda *words: asyncio.to_thread(client.set, *words), lambda key: asyncio.to_thread(client.get, key),
            (redis.RedisError, redis.exceptions.RedisClusterException))


async def valkey_glide():
    """Returns the functions for SET and GET, and the base class of their errors."""
    client = await glide.GlideClusterClient.create(glide.GlideClusterClientConfiguration([glide.NodeAddress(HOST, CLUSTER)]))
    return client.set, client.get, glide.GlideError


async def main():
    write, read, client_errors = await {"redis-py-cluster": redis_py, "valkey-glide-cluster": valkey_glide}[sys.argv[1]]()
    keys, acknowledged, errors = (f"key:{number}" for number in itertools.count()), [], []

    async def retry(call, *words):
        while True:
            try:
                return await call(*words)
            except client_errors as error:
                errors.append(error)
                print(repr(error), flush=True)
                await asyncio.sleep(0.02)

    async def write_batch():
        for key in itertools.islice(keys, BATCH):
            await retry(write, key, key)
            acknowledged.append(key)

    await write_batch()
    while changing():
        await write_batch()
    await write_batch()
    lost = [key for key in acknowledged if await retry(read, key) != key.encode()]
    check(not lost, f"{len(lost)} of {len(acknowledged)} acknowledged writes are lost")
    print(f"{len(acknowledged)} writes, none lost, {len(errors)} errors")


asyncio.run(main())
