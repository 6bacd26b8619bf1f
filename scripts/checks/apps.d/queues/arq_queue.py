"""arq: a producer (`produce`) or a worker (`work`)."""
import asyncio
import sys

import arq
import ledger
import redis
from arq.connections import RedisSettings

SETTINGS = RedisSettings.from_dsn(ledger.URL)


async def work(_context, number, payload):
    await asyncio.to_thread(ledger.work, number, payload)


async def produce():
    pool = await arq.create_pool(SETTINGS)
    for number, payload in ledger.jobs():
        with ledger.submitting(number, redis.WatchError):
            # arq returns None for a WatchError, which redis-py also raises when the connection closes after WATCH.
            if await pool.enqueue_job("work", number, payload) is None:
                raise redis.WatchError


if sys.argv[1] == "work":
    # The job of a worker that has exited runs again ten seconds after its timeout.
    arq.Worker([work], redis_settings=SETTINGS, keep_result=0, poll_delay=max(0.05, 2 * ledger.JOB_SECONDS), job_timeout=20).run()
else:
    asyncio.run(produce())
