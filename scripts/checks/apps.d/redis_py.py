"""redis-py, plain: counters, pipelines and MULTI over any keys, a lock, an optimistic transaction, messages."""
import threading

import redis
from harness import HOST, PORT, QUEUE_DB, changing, check, together

ACCOUNTS = 10


def cache(number):
    """What a web application does with a cache, on keys of its own; returns how many rounds it made."""
    client, done = redis.Redis(host=HOST, port=PORT, decode_responses=True), 0
    while changing():
        done += 1
        names = [f"page:{number}:{item}" for item in range(20)]
        client.mset({name: f"{name} {done}" for name in names})
        check(client.mget(names) == [f"{name} {done}" for name in names], "what MGET reads")
        check(client.incr(f"visits:{number}") == done, "a counter")
        client.hset(f"user:{number}", mapping={"name": "Ada", "round": done})
        check(client.hgetall(f"user:{number}") == {"name": "Ada", "round": str(done)}, "a hash")
        piped = client.pipeline().set(f"a:{number}", done).expire(f"b:{number}", 60).get(f"a:{number}").ttl(f"a:{number}")
        check(piped.execute() == [True, False, str(done), -1], "a pipeline")
    return done


def transfer():
    """Moves money between accounts, guarded by WATCH; returns how often."""
    client, moved = redis.Redis(host=HOST, port=PORT, db=QUEUE_DB), 0
    accounts = [f"account:{number}" for number in range(ACCOUNTS)]
    client.mset(dict.fromkeys(accounts, 100))
    while changing():
        source, target = accounts[moved % ACCOUNTS], accounts[(moved * 7 + 1) % ACCOUNTS]

        def move(pipe):
            left = int(pipe.get(source))
            pipe.multi()
            pipe.set(source, left - 1)
            pipe.incr(target)

        client.transaction(move, source)
        moved += 1
        check(sum(map(int, client.mget(accounts))) == 100 * ACCOUNTS, "the sum of all accounts")
    return moved


def locked():
    """Counts what only a lock protects; returns how often it had the lock."""
    client, locks = redis.Redis(host=HOST, port=PORT, db=QUEUE_DB), 0
    while changing():
        with client.lock("lock", timeout=10):
            client.set("guarded", int(client.get("guarded") or 0) + 1)
        locks += 1
    return locks


def listen(subscribed):
    """Returns the numbers that came over a channel before -1."""
    pubsub, heard = redis.Redis(host=HOST, port=PORT).pubsub(), []
    pubsub.subscribe("news")
    for message in pubsub.listen():
        if message["type"] == "subscribe":
            subscribed.set()
        elif message["data"] == b"-1":
            return heard
        else:
            heard.append(int(message["data"]))


def publish(subscribed):
    """Publishes numbers from 0 on; returns how many."""
    client, sent = redis.Redis(host=HOST, port=PORT, db=QUEUE_DB), 0
    check(subscribed.wait(10), "nobody has subscribed")
    while changing():
        client.publish("news", sent)
        sent += 1
    client.publish("news", -1)
    return sent


def main():
    subscribed = threading.Event()
    users = [(cache, number) for number in range(4)]
    work = together((transfer,), (locked,), (locked,), (listen, subscribed), (publish, subscribed), *users)
    moved, one, other, heard, sent, *rounds = work
    check(int(redis.Redis(host=HOST, port=PORT, db=QUEUE_DB).get("guarded")) == one + other, "the lock let two in")
    check(heard == list(range(sent)), f"{len(heard)} of {sent} messages arrived")
    print(f"{sum(rounds)} rounds, {moved} transactions, {one + other} locks, {sent} messages")


if __name__ == "__main__":
    main()
