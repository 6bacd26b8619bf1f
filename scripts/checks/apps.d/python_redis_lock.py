"""python-redis-lock: four threads take turns at one lock; another lock is renewed while it is held."""
import logging
import time

import redis
import redis_lock
from harness import HOST, PORT, QUEUE_DB, changing, check, together

THREADS = 4


def work():
    """Counts under the lock; returns how often it had it."""
    client, locks = redis.Redis(host=HOST, port=PORT, db=QUEUE_DB), 0
    while changing():
        with redis_lock.Lock(client, "till", expire=10):
            client.set("till", int(client.get("till") or 0) + 1)
        locks += 1
    return locks


def hold():
    """Holds a lock for longer than it lives without being renewed."""
    client = redis.Redis(host=HOST, port=PORT, db=QUEUE_DB)
    with redis_lock.Lock(client, "long", expire=2, auto_renewal=True):
        while changing():
            check(not redis_lock.Lock(client, "long", expire=2).acquire(blocking=False), "a held lock was given away")
            time.sleep(0.05)


def main():
    logging.getLogger("redis_lock").setLevel(logging.ERROR)
    *locks, _ = together(*[(work,)] * THREADS, (hold,))
    check(int(redis.Redis(host=HOST, port=PORT, db=QUEUE_DB).get("till")) == sum(locks), "the lock let two in")
    print(f"{sum(locks)} locks, one held all the time")


if __name__ == "__main__":
    main()
