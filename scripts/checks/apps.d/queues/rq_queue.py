"""RQ: a producer (`produce`) or a worker (`work`)."""
import os
import sys

import ledger
import redis
from harness import HOST, PORT, QUEUE_DB
from rq import Queue, Worker

# redis-py reconnects and retries unless the client is made from a URL. Without that, only an idle worker survives a closed
# connection, on Valkey too.
connection = redis.Redis(HOST, PORT, QUEUE_DB) if os.environ["SCENARIO"] == "haproxy" else redis.Redis.from_url(ledger.URL)
queue = Queue(connection=connection)
if sys.argv[1] == "work":
    Worker([queue]).work(logging_level="WARNING")
else:
    for number, payload in ledger.jobs():
        with ledger.submitting(number):
            queue.enqueue(ledger.work, number, payload, result_ttl=0)
