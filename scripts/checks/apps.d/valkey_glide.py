"""valkey-glide, its plain client: strings, hashes, batches, scripts, messages."""
import asyncio

from harness import HOST, PORT, QUEUE_DB, changing, check
from glide import Batch, GlideClient, GlideClientConfiguration, NodeAddress, Script


async def connect(db):
    return await GlideClient.create(GlideClientConfiguration([NodeAddress(HOST, PORT)], request_timeout=6000, database_id=db))


async def cache(client, number):
    done = 0
    while changing():
        done += 1
        names = [f"item:{number}:{item}" for item in range(10)]
        await client.mset({name: str(done) for name in names})
        check(await client.mget(names) == [b"%d" % done] * len(names), "what MGET reads")
        check(await client.incr(f"count:{number}") == done, "a counter")
        await client.hset(f"hash:{number}", {"round": str(done)})
        check(await client.hgetall(f"hash:{number}") == {b"round": b"%d" % done}, "a hash")
    return done


async def transfer(client):
    """Money moves between two accounts, in turn by a transaction and by a script."""
    script = Script("redis.call('DECR', KEYS[1]); return redis.call('INCR', KEYS[2])")
    moved = 0
    while changing():
        moved += 1
        if moved % 2:
            batch = Batch(is_atomic=True)
            batch.decr("from")
            batch.incr("to")
            result = await client.exec(batch, raise_on_error=True)
        else:
            result = [-moved, await client.invoke_script(script, keys=["from", "to"])]
        check(result == [-moved, moved], f"transfer {moved} gave {result}")
    return moved


async def main():
    plain, shared = await connect(0), await connect(QUEUE_DB)
    *rounds, moved = await asyncio.gather(*[cache(plain, number) for number in range(8)], transfer(shared))
    await plain.close()
    await shared.close()
    print(f"{sum(rounds)} rounds, {moved} transfers")


if __name__ == "__main__":
    asyncio.run(main())
