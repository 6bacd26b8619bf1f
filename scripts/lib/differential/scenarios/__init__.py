"""Comparisons that random commands on one connection do not reach. Each module has `run(comparison, random)`."""
import random
import time

from . import acl, blocking, dump, functions, lua, memory, scripts, server, tracking, watch
from .comparison import Comparison

ALL = {"scripts": scripts, "lua": lua, "watch": watch, "dump": dump, "memory": memory, "acl": acl, "functions": functions,
       "server": server, "tracking": tracking, "blocking": blocking}


def run(servers, names, seed):
    """Runs the named scenarios, each on empty servers. Returns the number of differences."""
    print(f"{servers}; seed {seed}", flush=True)
    found = 0
    for name in names:
        began, comparison = time.monotonic(), Comparison(servers)
        ALL[name].run(comparison, random.Random(seed))
        comparison.close()
        for why, count in comparison.exceptions.items():
            print(f"  {count} explained: {why}")
        print(f"{name}: {comparison.cases} cases in {time.monotonic() - began:.1f} s,"
              f" {comparison.differences} unexplained differences", flush=True)
        found += comparison.differences
    return found
