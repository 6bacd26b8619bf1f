"""redis-py RedisCluster, on cluster ports: it follows the slots by itself."""
import redis
from harness import CLUSTER, HOST, changing, check, together

THREADS = 4


def work(client, number):
    done = 0
    while changing():
        done += 1
        names = [f"item:{number}:{item}" for item in range(10)]
        client.mset_nonatomic({name: done for name in names})
        check(client.mget_nonatomic(names) == [b"%d" % done] * len(names), "what MGET reads")
        check(client.incr(f"count:{number}") == done, "a counter")
        pipe = client.pipeline()
        for name in names:
            pipe.get(name)
        check(pipe.execute() == [b"%d" % done] * len(names), "a pipeline")
        script = "return redis.call('HINCRBY', KEYS[1], 'n', 1)"
        check(client.eval(script, 1, f"hash:{number}") == done, "a script")
    return done


def main():
    client = redis.RedisCluster(host=HOST, port=CLUSTER)
    print(f"{sum(together(*[(work, client, number) for number in range(THREADS)]))} rounds")


if __name__ == "__main__":
    main()
