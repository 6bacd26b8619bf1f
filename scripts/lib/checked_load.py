"""Clients that write without pause, and notice a write that is lost or runs twice, and a read that is stale.

Each key has one writer. Its writes are numbered from 1, and the number of the last write is the key's *version*.
A read must return a version between the one that was confirmed before the read and the one that was sent last.
A write that has failed may still run at any later time, so its client goes on with a new key.
"""
import collections
import itertools
import random
import threading
import time

from . import Failed, require, wait_until
from .resp import decode

BATCH_KEYS = 1000
# Every second client reconnects after about this time, and so meets every node. The others stay until their node closes them.
RECONNECT_S = 1
TIMEOUT_S = 120
# Among the errors: a connection ended, none could be opened, a reply did not come in time, or a reply was not RESP.
DISCONNECTED, UNREACHABLE, TIMEOUT, MALFORMED = "disconnected", "unreachable", "timeout", "malformed"

# A version that a reply has shown, and the `time.monotonic()` at which the request was sent.
Confirmed = collections.namedtuple("Confirmed", "version at")


class Key:
    """A key of the load. For each version, a subclass gives the command that writes it, that command's reply, and the value."""

    def __init__(self, name, database):
        self.name, self.database = name, database
        self.sent, self.confirmed = 0, Confirmed(0, 0)

    def is_writable(self):
        return self.sent == self.confirmed.version


class Register(Key):
    """A string that is overwritten."""

    def command(self, version):
        return "SET", self.name, self.value(version)

    def reply(self, _version):
        return b"OK"

    def value(self, version):
        return b"%s=%d " % (self.name, version) * 8 if version else None


class Constant(Register):
    """A string that is written once, so that no later write can hide its loss."""

    def is_writable(self):
        return not self.sent


class Counter(Key):
    def command(self, _version):
        return "INCR", self.name

    def reply(self, version):
        return version

    def value(self, version):
        return b"%d" % version if version else None


class List(Key):
    def command(self, version):
        return "RPUSH", self.name, version

    def reply(self, version):
        return version

    def value(self, version):
        return [b"%d" % number for number in range(1, version + 1)]


class CheckedLoad:
    """Sets and reads strings in the sharded database 0, and appends to a list in each of several unsharded databases.

    `connect()` returns a `Connection` to the client port of any node. No write is retried.
    A subclass may change the constants, and the methods `on_*`, which the threads of the clients call.
    """

    # The database of each client, and the kinds of its keys. Strings belong in database 0, and lists in the others.
    CLIENTS = [(0, [Constant])] * 4 + [(database, [List]) for database in range(1, 5)]
    INITIAL_KEYS = 20_000
    # A pipeline has this many writes. In database 0 it also reads as many of the newest `RECENT_KEYS` of all clients.
    WRITES_PER_PIPELINE = 1
    RECENT_KEYS = 1000
    PAUSE_S = 0.02

    def __init__(self, connect, seed=0):
        self.connect = connect
        self.strings, self.lists = [], []
        self._numbers, self._lock, self._stopped = itertools.count(), threading.Lock(), threading.Event()
        self._errors, self._wrong_replies, self._successes = [], [], [0] * len(self.CLIENTS)
        self.threads = [threading.Thread(target=self._run_client, args=(client, random.Random(f"{seed} {client}")), daemon=True)
                        for client in range(len(self.CLIENTS))]

    def __enter__(self):
        connection = self.connect()
        for keys in _batches([self._new_key(Constant, 0) for _ in range(self.INITIAL_KEYS)]):
            connection.pipeline([key.command(1) for key in keys])
            for key in keys:
                key.sent, key.confirmed = 1, Confirmed(1, time.monotonic())
        for thread in self.threads:
            thread.start()
        return self

    def __exit__(self, *_):
        self._stopped.set()

    def on_error(self, code, _error, _began):
        """Records a failed request. `code` is the first word of an error reply, or a constant such as `TIMEOUT`."""
        self._errors.append(code)

    def on_wrong_reply(self, key, found, confirmed):
        """Records a reply that no possible version explains. `confirmed` is what was known of the key before the request."""
        self._wrong_replies.append(f"{key.name.decode()} had version {confirmed.version}, and gave {repr(found)[-100:]}")

    def on_pipeline_end(self, began):
        """Is called after each pipeline, also after one that has failed."""

    def verify(self, connect):
        """Reads every key. Raises `Failed` if a write is missing, was missing at some time, or has run twice."""
        connection = connect()
        for keys in _batches(self.strings):
            began, confirmed = time.monotonic(), [key.confirmed for key in keys]
            for key, before, found in zip(keys, confirmed, connection.query("MGET", *(key.name for key in keys)), strict=True):
                self._judge(key, found, before, began)
        for key in list(self.lists):
            connection.query("SELECT", key.database)
            began, before = time.monotonic(), key.confirmed
            self._judge(key, connection.query("LRANGE", key.name, 0, -1), before, began)
        wrong = self._wrong_replies
        require(not wrong, f"{len(wrong)} replies show a lost or repeated write, such as {wrong[:5]}")

    def check(self, allowed_errors=(), allows_disconnects=True):
        """Waits until every client succeeds again, verifies all writes, and returns a summary.

        Raises `Failed` also for an error since the last check, other than the codes in `allowed_errors` and, by default, `DISCONNECTED`.
        """
        before = list(self._successes)
        if not wait_until(lambda: all(now > then + 1 for now, then in zip(self._successes, before, strict=True)), TIMEOUT_S):
            raise Failed(f"writes do not succeed any more: {dict(collections.Counter(self._errors))}")
        self.verify(self.connect)
        errors, self._errors = dict(collections.Counter(self._errors)), []
        if set(errors) - {*allowed_errors, *([DISCONNECTED] if allows_disconnects else [])}:
            raise Failed(f"clients saw errors: {errors}")
        return f"{self.count_writes():,} writes, none lost; errors: {errors or 'none'}"

    def count_writes(self):
        return sum(key.confirmed.version for key in self.strings + self.lists)

    def _new_key(self, kind, database):
        key = kind(b"load:%d" % next(self._numbers), database)
        (self.lists if kind is List else self.strings).append(key)
        return key

    def _run_client(self, client, choices):
        database, kinds = self.CLIENTS[client]
        keys, connection = [self._new_key(kind, database) for kind in kinds], None
        for number in itertools.count():
            if self._stopped.wait(self.PAUSE_S):
                return
            began = time.monotonic()
            try:
                if not connection or (client % 2 and number % round(RECONNECT_S / self.PAUSE_S) == 0):
                    # Forgotten first, so that a failure counts as `UNREACHABLE`.
                    connection = None
                    connection = self.connect()
                if database:
                    connection.query("SELECT", database)
                indexes = choices.sample(range(len(keys)), self.WRITES_PER_PIPELINE)
                for index in indexes:
                    if not keys[index].is_writable():
                        keys[index] = self._new_key(kinds[index], database)
                read = [] if database else choices.choices(self.strings[-self.RECENT_KEYS:], k=len(indexes))
                self._successes[client] += self._send(connection, read, [keys[index] for index in indexes], began)
            except Failed as error:
                self.on_error(str(error).split()[0], error, began)
            except (OSError, ValueError) as error:
                code = UNREACHABLE if not connection else TIMEOUT if isinstance(error, TimeoutError) else DISCONNECTED
                self.on_error(code if isinstance(error, OSError) else MALFORMED, error, began)
                connection = None
            self.on_pipeline_end(began)

    def _send(self, connection, read, written, began):
        """Reads and then writes keys in one pipeline, and judges each reply. Returns whether no reply was an error."""
        requests = [(key, key.confirmed, False) for key in read] + [(key, key.confirmed, True) for key in written]
        for key in written:
            key.sent += 1
        connection.send([key.command(key.sent) if is_write else ("GET", key.name) for key, _, is_write in requests])
        has_succeeded = True
        for key, confirmed, is_write in requests:
            try:
                self._judge(key, decode(connection.reply()), confirmed, began, is_write)
            except Failed as error:
                self.on_error(str(error).split()[0], error, began)
                has_succeeded = False
        return has_succeeded

    def _judge(self, key, found, confirmed, began, is_write=False):
        """Confirms the version that the reply `found` shows, or reports that reply as wrong."""
        versions, expected = ([key.sent], key.reply) if is_write else (range(confirmed.version, key.sent + 1), key.value)
        version = next((it for it in versions if expected(it) == found), None)
        if version is None:
            self.on_wrong_reply(key, found, confirmed)
            return
        with self._lock:
            if version > key.confirmed.version:
                key.confirmed = Confirmed(version, began)


def _batches(keys):
    return [keys[first:first + BATCH_KEYS] for first in range(0, len(keys), BATCH_KEYS)]
