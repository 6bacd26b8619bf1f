"""redis-py's asyncio client with Sentinel: a producer (`produce`) or a worker (`work`) of the same jobs as in redis_py_jobs.py."""
import asyncio
import sys

import ledger
from harness import check
from redis.asyncio.retry import Retry
from redis.asyncio.sentinel import Sentinel
from redis.backoff import ConstantBackoff
from sentinel_settings import DATABASE, MASTER_NAME, PASSWORD, POPS, QUEUE, SENTINEL_PASSWORD, SENTINELS, TIMEOUT_S, TLS

RETRY = Retry(ConstantBackoff(0.25), 240)


def connect():
    """A client for one task. When tasks share a `Sentinel` of redis-py 8.2, a race makes it forget all addresses but one."""
    sentinel = Sentinel(SENTINELS, sentinel_kwargs={"password": SENTINEL_PASSWORD, **TLS})
    return sentinel.master_for(MASTER_NAME, db=DATABASE, password=PASSWORD, socket_timeout=TIMEOUT_S, **TLS)


async def log(error):
    print(error)


async def call(command, *arguments):
    """Repeats a command after a connection error. The option `retry` of redis-py 8.2 would connect to the old master again."""
    return await RETRY.call_with_retry(lambda: command(*arguments), log)


async def work(master):
    while True:
        if popped := await call(master.brpop, QUEUE, 1):
            number = int(popped[1])
            check(await call(master.get, f"{QUEUE}:{number}") == popped[1], f"the key of job {number} is lost")
            ledger.work(number, None)


async def main():
    if sys.argv[1] == "work":
        await asyncio.gather(*(work(connect()) for _ in range(POPS)))
    else:
        master = connect()
        for number, _ in ledger.jobs():
            await call(master.set, f"{QUEUE}:{number}", number)
            await call(master.lpush, QUEUE, number)
            ledger.accept(number)


asyncio.run(main())
