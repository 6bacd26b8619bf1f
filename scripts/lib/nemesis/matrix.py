"""The fixed list of randomized runs, and running several runs at a time."""
import contextlib
import shlex
import subprocess
import sys
import time

from .. import EXIT_SKIPPED, ROOT
from ..processes import Processes

SCRIPT = "scripts/checks/nemesis"
POLL_INTERVAL_S = 0.2
# The time that an interrupted run gets to thaw its disks and to stop its processes.
CLEAN_UP_TIMEOUT_S = 30

# The options of each run. Its number, from 1, is also its seed, and so chooses --full and --zones where they are not given.
MATRIX = dict(enumerate((
    "",
    "--storage memory",
    "--storage disk --fsync always",
    "--threads 2 --near-cache",
    "--delay-ms 5 --near-cache",
    "--tls",
    "--etcd",
    "--storage disk",
    "--faults isolate --overlap 1",
    "--replicas 2 --nodes 4 --storage memory --near-cache",
    "--threads 4 --storage memory",
    "--delay-ms 20 --storage memory",
    "--tls --threads 2 --storage disk",
    "--etcd --replicas 2 --nodes 4",
    "--faults lose-namenode-directory,isolate,split,cut-link,cut-one-way,kill",
    "--storage disk --faults hang-disk,stutter,cut-from-peers,cut-link,pause,lose-power",
    "--faults join,drain,isolate,pause,lose-packets,kill,kill-namenode --near-cache",
    "--replicas 2 --nodes 4 --storage disk --fsync always",
    "--etcd --tls --storage memory",
    "--etcd --tls --threads 2 --delay-ms 2 --storage disk",
    "--full no --faults jump-clock,jump-namenode-clock,boot-with-wrong-clock,join-with-wrong-clock,drain,terminate,kill-many",
    "--full volatile-lru --storage memory --faults jump-clock,boot-with-wrong-clock,join-with-wrong-clock,drain,isolate,pause",
    "--full allkeys-lru --nodes 5 --zones 3 --faults isolate-zone,jump-clock,kill,lose-directory,join,drain",
    "--full noeviction --etcd --zones 2 --faults jump-clock,jump-namenode-clock,kill-namenode,isolate-zone,kill,join,drain",
    "--switches --full no --near-cache",
    "--switches --full volatile-lru --storage disk",
    "--replicas 0 --storage memory --full no",
    "--replicas 0 --storage memory --full allkeys-lru",
    "--eagerly spill --full no --storage memory",
    "--eagerly compress --full no",
    "--groups --full no --near-cache",
    "--groups --full volatile-lru --storage disk",
), 1))


def arguments_of_run(number):
    """Returns the arguments of scripts/checks/nemesis for a run of the matrix."""
    return ["--seed", str(number), *MATRIX[number].split()]


def run_all(runs, jobs):
    """Runs scripts/checks/nemesis once for each list of arguments in `runs`, `jobs` at a time. Returns the exit code for all together.

    It prints the last line of a run that has passed, and the whole output of any other run.
    """
    waiting = list(runs)
    running = {}
    exit_codes = {}
    with Processes() as processes:
        try:
            while waiting or running:
                while waiting and len(running) < jobs:
                    arguments = waiting.pop(0)
                    running[shlex.join([SCRIPT, *arguments])] = processes.start([sys.executable, ROOT / SCRIPT, *arguments])
                time.sleep(POLL_INTERVAL_S)
                for command, process in list(running.items()):
                    if process.has_exited():
                        del running[command]
                        exit_codes[command] = process.returncode
                        lines = process.output().splitlines()
                        print(f"[{len(exit_codes)}/{len(runs)}] {command}")
                        print(*(f"    {line}" for line in (lines if process.returncode else lines[-1:])), sep="\n", flush=True)
        finally:
            _interrupt(running.values())
    failed = [command for command, code in exit_codes.items() if code not in (0, EXIT_SKIPPED)]
    skipped = [command for command, code in exit_codes.items() if code == EXIT_SKIPPED]
    print(f"{len(runs) - len(failed) - len(skipped)} passed, {len(failed)} failed, {len(skipped)} skipped")
    for command in failed:
        print(f"repeat with: {command}")
    if failed:
        return 1
    return EXIT_SKIPPED if skipped else 0


def _interrupt(runs):
    """Asks runs to end, and waits for them. A run that is killed at once would leave its processes behind."""
    for process in runs:
        process.terminate()
    for process in runs:
        with contextlib.suppress(subprocess.TimeoutExpired):
            process.wait(CLEAN_UP_TIMEOUT_S)
