"""redis-py with asyncio: a pool, pipelines and MULTI over any keys, SCAN, an optimistic transaction, a queue between tasks."""
import asyncio

import redis.asyncio as redis
from harness import HOST, PORT, QUEUE_DB, changing, check

TASKS = 8
CONSUMERS = 4
END = b"end"


async def cache(client, number):
    """One user of the cache, with keys of its own; how many rounds it has made."""
    done = 0
    while changing():
        done += 1
        names = [f"item:{number}:{item}" for item in range(10)]
        async with client.pipeline(transaction=done % 2 == 0) as pipe:
            for name in names:
                pipe.set(name, done, ex=60)
            check(await pipe.execute() == [True] * len(names), "a pipeline of SETs")
        check(await client.mget(names) == [b"%d" % done] * len(names), "what MGET reads")
        check(await client.incrby(f"sum:{number}", 2) == 2 * done, "a counter")
    found = {key async for key in client.scan_iter(match=f"item:{number}:*", count=1000)}
    check(len(found) == 10, f"SCAN found {found}")
    return done


async def stock(client):
    """Two buyers take from one stock, each only if nobody else did meanwhile."""
    sold = 0
    while changing():
        async def buy(pipe):
            left = int(await pipe.get("stock"))
            pipe.multi()
            pipe.set("stock", left - 1)

        await client.transaction(buy, "stock")
        sold += 1
    return sold


async def produce(client):
    number = 0
    while changing():
        await client.rpush("queue", number, number + 1)
        number += 2
        await asyncio.sleep(0.002)
    await client.rpush("queue", *[END] * CONSUMERS)
    return number


async def consume(client):
    got = []
    while (popped := await client.blpop(["urgent", "queue"], timeout=20)) and popped[1] != END:
        got.append(int(popped[1]))
    check(popped is not None, "a consumer waited for 20 s")
    check(got == sorted(got), "a consumer saw numbers that do not rise")
    return got


async def main():
    shared, plain = redis.Redis(host=HOST, port=PORT, db=QUEUE_DB), redis.Redis(host=HOST, port=PORT, protocol=3)
    await shared.set("stock", 1_000_000)
    consumers = asyncio.gather(*[consume(shared) for _ in range(CONSUMERS)])
    work = [cache(plain, number) for number in range(TASKS)]
    *rounds, made, one, other = await asyncio.gather(*work, produce(shared), stock(shared), stock(shared))
    got = sorted(number for numbers in await consumers for number in numbers)
    check(got == list(range(made)), f"{made} elements were pushed and {len(got)} popped")
    check(int(await shared.get("stock")) == 1_000_000 - one - other, "the stock")
    await shared.aclose()
    await plain.aclose()
    print(f"{sum(rounds)} rounds, {one + other} transactions, {made} elements of a queue, each popped once")


if __name__ == "__main__":
    asyncio.run(main())
