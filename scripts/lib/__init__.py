"""What the programs in scripts/ are made of. Python's standard library only.

resp          the Redis protocol
processes     starting programs, measuring them, and stopping them whatever happens
programs      where annulet, Valkey, Redis and other programs come from
servers       a cluster of annulet, and single servers
checked_load  clients that notice a lost or repeated write
cgroups       memory limits like those of a container
containers    images and systems for the tests of the packages and the chart
fill          keys that make a node full
records       realistic values that can be compressed

Each subpackage belongs to the program of its name, in scripts/ or scripts/checks/.
"""
import os
import pathlib
import sys
import time

ROOT = pathlib.Path(__file__).resolve().parents[2]
TARGET = ROOT / (os.environ.get("CARGO_TARGET_DIR") or "target")
# scripts/test reports a check that exits with this code as skipped.
EXIT_SKIPPED = 77


class Failed(Exception):
    """A program did not do what it was started for; the text says which, and what it printed."""


class Unavailable(Exception):
    """This machine lacks a program or a resource; the text says how to get it."""


def require(condition, problem):
    """Raises `Failed` with the text `problem` unless `condition` is true."""
    if not condition:
        raise Failed(problem)


def wait_until(condition, timeout_s, interval_s=0.02):
    """Calls `condition` until it returns something true; returns whether it did in time."""
    deadline = time.monotonic() + timeout_s
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(interval_s)
    return True


def run_script(main):
    """Exits with what `main` returns, with 1 if it raises `Failed`, and with `EXIT_SKIPPED` if it raises `Unavailable`."""
    try:
        sys.exit(main())
    except (Failed, Unavailable) as error:
        print(f"{sys.argv[0]}: {error}", file=sys.stderr)
        sys.exit(1 if isinstance(error, Failed) else EXIT_SKIPPED)
    except KeyboardInterrupt:
        sys.exit(130)
