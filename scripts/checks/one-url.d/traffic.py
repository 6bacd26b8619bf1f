"""Uses Django's cache and enqueues jobs until it is killed, with the modules `settings` and `jobs` from docs/guides/one-url.md.

Prints "KIND NAME SECONDS" for each acknowledged request. Exits at the first error. The argument is the prefix of the names.
"""
import importlib
import itertools
import os
import sys
import threading
import time
import traceback
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

os.environ["DJANGO_SETTINGS_MODULE"] = "settings"
cache = importlib.import_module("django.core.cache").cache
jobs = importlib.import_module("jobs")


def use_cache(name: str) -> None:
    cache.set(name, name)
    assert cache.get(name) == name, f"the cache has lost {name}"


def use_new_connection(name: str) -> None:
    """Uses the cache from a new thread, for which Django opens a new connection."""
    with ThreadPoolExecutor() as threads:
        threads.submit(use_cache, f"connection-{name}").result()


def repeat(kind: str, request: Callable[[str], None], pause_s: float) -> None:
    try:
        for number in itertools.count():
            name, began = f"{sys.argv[1]}-{number}", time.monotonic()
            request(name)
            os.write(1, f"{kind} {name} {time.monotonic() - began:.3f}\n".encode())
            time.sleep(pause_s)
    except Exception:
        traceback.print_exc()
        os._exit(1)


threading.Thread(target=repeat, args=("cache", use_cache, 0.02)).start()
threading.Thread(target=repeat, args=("connect", use_new_connection, 0.3)).start()
repeat("job", jobs.send_later, 0.5)
