"""Celery, broker and results: tasks, chords, a chain, delays; each task runs once."""
import subprocess
import sys

import redis
from celery import Celery, chain, chord
from harness import HOST, PORT, QUEUE_DB, changing, check

URL = f"redis://{HOST}:{PORT}/{QUEUE_DB}"
PARTS = 8

app = Celery("celery_app", broker=URL, backend=URL)
app.conf.update(broker_connection_retry_on_startup=True, worker_hijack_root_logger=False)
ran = redis.Redis.from_url(URL)


@app.task(bind=True)
def square(self, number):
    ran.hincrby("ran", self.request.id, 1)
    return number * number


@app.task(bind=True)
def total(self, numbers):
    ran.hincrby("ran", self.request.id, 1)
    return sum(numbers)


def main():
    worker = subprocess.Popen([sys.executable, "-m", "celery", "-A", "celery_app", "worker", "--concurrency", "2",
                               "--loglevel", "WARNING", "--without-mingle"])
    check(square.delay(2).get(timeout=30) == 4, "a result")
    tasks, chords = 1, 0
    while changing():
        expected = sum(number * number for number in range(PARTS))
        check(chord(square.s(number) for number in range(PARTS))(total.s()).get(timeout=30) == expected, "a chord")
        check(chain(square.s(3), square.s()).apply_async(countdown=0.1).get(timeout=30) == 81, "a chain")
        tasks, chords = tasks + PARTS + 3, chords + 1
    counts = ran.hgetall("ran")
    worker.terminate()
    check(worker.wait(20) == 0, "the worker did not end well")
    check(len(counts) == tasks and set(counts.values()) == {b"1"}, f"{tasks} tasks ran as {counts}")
    print(f"{tasks} tasks with {chords} chords, each ran once")


if __name__ == "__main__":
    main()
