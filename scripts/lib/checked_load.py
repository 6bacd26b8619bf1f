"""Clients that write without pause, and remember which writes were acknowledged."""
import collections
import itertools
import random
import threading

from . import Failed, wait_until

# The numbers of the writers of each kind. A writer of a list uses the unsharded database with its number.
WRITERS = range(1, 5)
INITIAL_KEYS = 20_000
BATCH_KEYS = 1000
PAUSE_S = 0.02
# Every second writer reconnects after this many requests, and so meets every node. The others stay until their node closes them.
REQUESTS_PER_CONNECTION = 50
TIMEOUT_S = 120
# Among the errors: a connection ended, none could be opened, or a reply did not come in time.
DISCONNECTED, UNREACHABLE, TIMEOUT = "disconnected", "unreachable", "timeout"


def value_of(key):
    return key.encode() * 8


class CheckedLoad:
    """Sets and reads keys in the sharded database 0, and appends to a list in each of several unsharded databases.

    `connect()` returns a `Connection` to the client port of any node. No write is retried.
    """

    def __init__(self, connect):
        self.connect = connect
        self.keys = [f"initial:{number}" for number in range(INITIAL_KEYS)]
        self.lists = {writer: [] for writer in WRITERS}
        self._errors, self._wrong_reads, self._stopped = [], [], threading.Event()
        self._successes = collections.Counter()
        self._threads = [threading.Thread(target=self._write, args=(writes_list, writer), daemon=True)
                         for writes_list in (False, True) for writer in WRITERS]

    def __enter__(self):
        connection = self.connect()
        for keys in self._batches():
            connection.pipeline([["SET", key, value_of(key)] for key in keys])
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_):
        self._stopped.set()

    def _batches(self):
        return [self.keys[first:first + BATCH_KEYS] for first in range(0, len(self.keys), BATCH_KEYS)]

    def _write(self, writes_list, writer):
        connection = None
        for number in itertools.count():
            if self._stopped.wait(PAUSE_S):
                return
            try:
                if not connection or (writer % 2 and number % REQUESTS_PER_CONNECTION == 0):
                    # Forgotten first, so that a failure counts as `UNREACHABLE`.
                    connection = None
                    connection = self.connect()
                if writes_list:
                    connection.query("SELECT", writer)
                    connection.query("RPUSH", "list", number)
                    self.lists[writer].append(number)
                else:
                    key, earlier = f"key:{writer}:{number}", random.choice(self.keys[-1000:])
                    connection.query("SET", key, value_of(key))
                    self.keys.append(key)
                    if connection.query("GET", earlier) != value_of(earlier):
                        self._wrong_reads.append(earlier)
                self._successes[threading.current_thread()] += 1
            except Failed as error:
                self._errors.append(str(error).split()[0])
            except OSError as error:
                self._errors.append(UNREACHABLE if not connection else TIMEOUT if isinstance(error, TimeoutError) else DISCONNECTED)
                connection = None

    def verify(self, connect):
        """Reads every acknowledged write. Raises `Failed` if one is missing, was missing at some time, or has run twice."""
        connection, lost = connect(), list(self._wrong_reads)
        for keys in self._batches():
            lost += [key for key, value in zip(keys, connection.query("MGET", *keys), strict=True) if value != value_of(key)]
        for writer in WRITERS:
            acknowledged = set(self.lists[writer])
            connection.query("SELECT", writer)
            found = list(map(int, connection.query("LRANGE", "list", 0, -1)))
            lost += [f"list:{writer}:{number}" for number in acknowledged - set(found)]
            if len(set(found)) != len(found):
                raise Failed(f"a write to database {writer} has run twice")
        if lost:
            raise Failed(f"{len(lost)} acknowledged writes are lost, such as {lost[:5]}")

    def check(self, allowed_errors=(), allows_disconnects=True):
        """Waits until every writer succeeds again, verifies all writes, and returns a summary.

        Raises `Failed` also for an error since the last check, other than the codes in `allowed_errors` and, by default, `DISCONNECTED`.
        """
        before = self._successes.copy()
        if not wait_until(lambda: all(self._successes[it] > before[it] + 1 for it in self._threads), TIMEOUT_S):
            raise Failed(f"writes do not succeed any more: {dict(collections.Counter(self._errors))}")
        self.verify(self.connect)
        errors, self._errors = dict(collections.Counter(self._errors)), []
        if set(errors) - {*allowed_errors, *([DISCONNECTED] if allows_disconnects else [])}:
            raise Failed(f"clients saw errors: {errors}")
        return f"{len(self.keys) + sum(map(len, self.lists.values())):,} writes, none lost; errors: {errors or 'none'}"
