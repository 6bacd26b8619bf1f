"""redis-py with Sentinel: a producer (`produce`) or a worker (`work`). A job is a number in a list, and a key that must be there."""
import os
import sys
import threading

import ledger
from harness import check
from redis.backoff import ConstantBackoff
from redis.retry import Retry
from redis.sentinel import Sentinel
from sentinel_settings import DATABASE, MASTER_NAME, PASSWORD, POPS, QUEUE, SENTINEL_PASSWORD, SENTINELS, TIMEOUT_S, TLS

RETRY = Retry(ConstantBackoff(0.25), 240)


def connect():
    """A client for one thread. When threads share a `Sentinel` of redis-py 8.2, a race makes it forget all addresses but one."""
    sentinel = Sentinel(SENTINELS, sentinel_kwargs={"password": SENTINEL_PASSWORD, **TLS})
    return sentinel.master_for(MASTER_NAME, db=DATABASE, password=PASSWORD, socket_timeout=TIMEOUT_S, **TLS)


def call(command, *arguments):
    """Repeats a command after a connection error. The option `retry` of redis-py 8.2 would connect to the old master again."""
    return RETRY.call_with_retry(lambda: command(*arguments), print)


def work():
    master = connect()
    while True:
        if popped := call(master.brpop, QUEUE, 1):
            number = int(popped[1])
            check(call(master.get, f"{QUEUE}:{number}") == popped[1], f"the key of job {number} is lost")
            ledger.work(number, None)


def exit_with_error(failure):
    sys.excepthook(failure.exc_type, failure.exc_value, failure.exc_traceback)
    os._exit(1)


if sys.argv[1] == "work":
    threading.excepthook = exit_with_error
    for _ in range(POPS):
        threading.Thread(target=work).start()
else:
    master = connect()
    for number, _ in ledger.jobs():
        call(master.set, f"{QUEUE}:{number}", number)
        call(master.lpush, QUEUE, number)
        ledger.accept(number)
