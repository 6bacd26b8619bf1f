"""Programs that a script starts, and that are gone after it, whatever happens."""
import contextlib
import os
import pathlib
import random
import re
import shutil
import signal
import socket
import subprocess
import tempfile
import threading
import time

from . import Failed, wait_until
from .cgroups import MemoryCgroup

START_TIMEOUT_S = 120
# How much of the output of a failed program is shown.
SHOWN_BYTES_MAX = 4000
STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


class Process(subprocess.Popen):
    """A program in a process group of its own, whose output goes to the file `log`. `env` adds to the environment."""

    def __init__(self, argv, log, cores=None, env=None, cwd=None, stdin=subprocess.DEVNULL):
        self.log, self.cores, self.env, self.cwd = log, cores, env, cwd or log.parent
        environment = {**os.environ, **{name: str(value) for name, value in (env or {}).items()}}
        with open(log, "ab") as output:
            super().__init__(list(map(str, argv)), cwd=self.cwd, env=environment, stdin=stdin,
                             stdout=output, stderr=output, start_new_session=True, preexec_fn=_pin(cores))

    def output(self):
        return self.log.read_text(errors="replace")

    def tail(self):
        """The end of the output."""
        return self.output()[-SHOWN_BYTES_MAX:].rstrip()

    def has_exited(self):
        return self.poll() is not None

    def wait_for(self, what, condition, timeout_s=START_TIMEOUT_S):
        """Waits until `condition()` is true. Raises `Failed` if the process exits first, or on a timeout."""
        if not wait_until(lambda: condition() or self.has_exited(), timeout_s) or (self.has_exited() and not condition()):
            raise Failed(f"{' '.join(self.args)} did not {what} (exit code {self.returncode}):\n{self.tail()}")

    def wait_for_port(self, port, host="127.0.0.1"):
        self.wait_for(f"listen on port {port}", lambda: _is_open(host, port))

    def cpu_seconds(self):
        """Processor time so far, user and kernel. Threads that have ended count too."""
        # Linux's id for the CPU clock of a process, as clock_getcpuclockid(3) returns it.
        return time.clock_gettime(~self.pid << 3 | 2)

    def has_runnable_thread(self) -> bool:
        """Whether one of its threads runs, or waits for a processor."""
        states = []
        for thread in pathlib.Path(f"/proc/{self.pid}/task").iterdir():
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                states.append((thread / "stat").read_text().rpartition(")")[2].split()[0])
        return "R" in states

    def remote_ports(self):
        """The ports to which the process has TCP connections over IPv4."""
        sockets = set()
        for descriptor in pathlib.Path(f"/proc/{self.pid}/fd").iterdir():
            with contextlib.suppress(FileNotFoundError):
                sockets.add(os.readlink(descriptor))
        rows = map(str.split, pathlib.Path("/proc/net/tcp").read_text().splitlines()[1:])
        return {int(row[2].rpartition(":")[2], 16) for row in rows if f"socket:[{row[9]}]" in sockets}

    def resident_bytes(self, peak=False):
        """Resident memory, now or at its peak; 0 after the exit."""
        with contextlib.suppress(OSError):
            status = pathlib.Path(f"/proc/{self.pid}/status").read_text()
            if found := re.search(r"VmHWM:\s+(\d+)" if peak else r"VmRSS:\s+(\d+)", status):
                return int(found[1]) * 1024
        return 0


class Processes:
    """Starts programs in temporary folders, and kills them with their children at the end of `with`."""

    def __enter__(self):
        self._running = []
        self._cgroups = []
        self._scratch = tempfile.mkdtemp(prefix="annulet-")
        # `kill` and a closed terminal end in the same clean-up as Ctrl-C.
        self._handlers = {number: signal.signal(number, signal.default_int_handler) for number in STOP_SIGNALS}
        return self

    def __exit__(self, *_):
        # A second Ctrl-C must not leave servers behind.
        for number in STOP_SIGNALS:
            signal.signal(number, signal.SIG_IGN)
        self.stop_all()
        for cgroup in self._cgroups:
            cgroup.remove()
        shutil.rmtree(self._scratch, ignore_errors=True)
        for number, handler in self._handlers.items():
            signal.signal(number, handler)

    def folder(self):
        """A new empty folder."""
        return pathlib.Path(tempfile.mkdtemp(dir=self._scratch))

    def cgroup(self, limit_bytes):
        """A new `MemoryCgroup`, which is removed at the end."""
        self._cgroups.append(MemoryCgroup(limit_bytes))
        return self._cgroups[-1]

    def start(self, argv, port=None, **options):
        """Starts a `Process`; with a port, waits until it accepts connections there."""
        process = Process(argv, self.folder() / "output", **options)
        process.port = port
        self._running.append(process)
        if port:
            process.wait_for_port(port)
        return process

    def restart(self, stopped):
        """Starts a stopped process again, in the same folder and with the same log; returns the new `Process`."""
        process = Process(stopped.args, stopped.log, stopped.cores, stopped.env, stopped.cwd)
        process.port = stopped.port
        self._running.append(process)
        return process

    def stop_all(self):
        self.stop(*self._running)

    def stop(self, *processes):
        for process in processes:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()
            self._running.remove(process)


def run(argv, cores=None, timeout_s=600, cwd=None):
    """Runs a program to its end and returns its standard output. Raises `Failed` unless it exits with 0 in time."""
    argv = list(map(str, argv))
    try:
        result = subprocess.run(argv, cwd=cwd, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=timeout_s,
                                preexec_fn=_pin(cores), check=False)
    except (OSError, subprocess.TimeoutExpired) as error:
        raise Failed(str(error)) from None
    if result.returncode != 0:
        raise Failed(f"{' '.join(argv)} exited with {result.returncode}: {(result.stdout + result.stderr)[-SHOWN_BYTES_MAX:]}")
    return result.stdout


def stutter(send_signal, interval_s):
    """Stops and continues a program in turn, for `interval_s` each. Returns the function that ends that."""
    ended = threading.Event()

    def alternate():
        while not ended.wait(interval_s):
            send_signal(signal.SIGSTOP)
            ended.wait(interval_s)
            send_signal(signal.SIGCONT)

    def end():
        ended.set()
        thread.join()

    thread = threading.Thread(target=alternate, daemon=True)
    thread.start()
    return end


def free_port(offsets=(0,)):
    """A port such that those at these offsets from it are free now. Below those that outgoing connections take."""
    while True:
        base = random.SystemRandom().randrange(11_000, 30_000)
        with contextlib.suppress(OSError):
            for offset in offsets:
                with socket.socket() as probe:
                    probe.bind(("127.0.0.1", base + offset))
            return base


def _is_open(host, port):
    with socket.socket() as probe:
        return probe.connect_ex((host, port)) == 0


def _pin(cores):
    return (lambda: os.sched_setaffinity(0, cores)) if cores else None
