"""A large cache in database 0, beside which applications run."""
import hashlib
import random
import threading
import time
from collections.abc import Sequence

from .. import Failed
from ..resp import Connection

VALUE_BYTES, BATCH_KEYS = 4000, 100
PAUSE_S = 0.02


class CacheLoad(threading.Thread):
    """Writes `size_bytes` of values. After `start` it reads and overwrites them, and compares each read with the last write."""

    def __init__(self, client: Connection, size_bytes: int, ttl_s: int | None = None) -> None:
        super().__init__(daemon=True)
        keys = range(-(-size_bytes // VALUE_BYTES))
        self._client, self._versions, self._expiry = client, [0] * len(keys), ["EX", ttl_s] if ttl_s else []
        self._finished, self._error, self._slowest_s = threading.Event(), None, 0.0
        self._batches = [keys[first:first + BATCH_KEYS] for first in keys[::BATCH_KEYS]]
        for batch in self._batches:
            self._write(batch)

    def __str__(self) -> str:
        return (f"cache: {len(self._versions)} values are right after {sum(self._versions)} writes; "
                f"slowest read and write {self._slowest_s:.1f} s")

    def run(self) -> None:
        try:
            while not self._finished.wait(PAUSE_S):
                began, keys = time.monotonic(), [random.randrange(len(self._versions))]
                self._read(keys)
                self._write(keys)
                self._slowest_s = max(self._slowest_s, time.monotonic() - began)
        except (Failed, OSError) as error:
            self._error = error

    def check(self) -> None:
        """Raises `Failed` after an error or a wrong value."""
        if self._error:
            raise Failed(f"cache: {self._error}")

    def stop(self) -> None:
        self._finished.set()
        self.join()

    def finish(self) -> None:
        """Stops the load. Raises `Failed` unless every key has its last value."""
        self.stop()
        self.check()
        for keys in self._batches:
            self._read(keys)

    def _value(self, key: int) -> bytes:
        # Repeated bytes would be compressed.
        name = b"%07d %07d " % (key, self._versions[key])
        return name + hashlib.shake_128(name).digest(VALUE_BYTES - len(name))

    def _write(self, keys: Sequence[int]) -> None:
        for key in keys:
            self._versions[key] += 1
        self._client.pipeline([["SET", f"cache:{key}", self._value(key), *self._expiry] for key in keys])

    def _read(self, keys: Sequence[int]) -> None:
        # Not GET, whose calls an application counts to see whether its client-side cache works.
        for key, value in zip(keys, self._client.query("MGET", *(f"cache:{key}" for key in keys)), strict=True):
            if value != self._value(key):
                raise Failed(f"cache:{key} holds {value and value[:16]!r} instead of version {self._versions[key]}")
