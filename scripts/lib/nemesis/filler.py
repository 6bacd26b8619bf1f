"""A client that keeps the sharded database full."""
import contextlib
import json
import os
import random
import threading

from .. import Failed, require, wait_until
from .history import DISCONNECTED, TIMEOUT, error_code
from .workloads import CACHE_TIME_TO_LIVE_S, exchange_with

BATCH_KEYS = 12
VALUE_BYTES = (100, 2_000, 8_000, 16_000)
PAUSE_S = 0.1
TIMEOUT_S = 1
FULL_TIMEOUT_S = 90
POLL_INTERVAL_S = 0.5


class Filler:
    """Writes new keys through any DataNode until the end of `with`. Nothing checks these keys.

    After -OOM it deletes its oldest keys, so that a node that evicts nothing accepts and refuses writes in turn.
    """

    def __init__(self, cluster, seed):
        self._cluster = cluster
        self._random = random.Random(f"{seed} filler")
        self._written = 0
        self._deleted = 0
        self._refusals = 0
        self._pause_s = PAUSE_S
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)

    def __enter__(self):
        self._thread.start()
        return self

    def __exit__(self, *_):
        self._stopped.set()
        self._thread.join()

    def fill(self):
        """Writes without pauses until a node evicts a key, or under noeviction refuses a write. Raises `Failed` if none does."""
        is_evicting = self._cluster.settings.full != "noeviction"
        count = self._evicted_keys if is_evicting else lambda: self._refusals
        before = count()
        self._pause_s = 0
        is_full = wait_until(lambda: count() > before, FULL_TIMEOUT_S, POLL_INTERVAL_S)
        self._pause_s = PAUSE_S
        what = "evicted a key" if is_evicting else "refused a write"
        require(is_full, f"no node has {what} within {FULL_TIMEOUT_S} s, although the nodes should be full")

    def _evicted_keys(self):
        return sum(row["evicted_keys"] for row in json.loads(self._cluster.admin("nodes", "--json")))

    def _run(self):
        while not self._stopped.wait(PAUSE_S):
            node = self._random.choice(self._cluster.nodes)
            with contextlib.suppress(Failed, OSError), contextlib.closing(self._cluster.connect(node, timeout_s=TIMEOUT_S)) as connection:
                while self._write_batch(connection) and not self._stopped.wait(self._pause_s):
                    pass

    def _write_batch(self, connection):
        """Returns whether the connection still works."""
        numbers = range(self._written, self._written + BATCH_KEYS)
        self._written += BATCH_KEYS
        # A full node would compress repeated bytes instead of evicting keys.
        commands = [["SET", f"fill:{it}", os.urandom(self._random.choice(VALUE_BYTES)), "EX", CACHE_TIME_TO_LIVE_S] for it in numbers]
        errors = {error_code(it.reply.error) for it in exchange_with(connection, commands) if it.reply.error}
        if errors & {TIMEOUT, DISCONNECTED}:
            return False
        if "OOM" in errors:
            self._refusals += 1
            connection.query("DEL", *(f"fill:{it}" for it in range(self._deleted, self._deleted + BATCH_KEYS)))
            self._deleted += BATCH_KEYS
        return True
