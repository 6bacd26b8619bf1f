"""Runs the commands in the `console` blocks of README.md and docs/guides/tour.md, and compares their output with the page.

The ports are shifted to free ones, so the check needs no privileges and can run beside another cluster.
In the output on the page, `...` stands for any text. A command whose output is not shown only has to succeed.
"""
import os
import re
import shlex

from .. import ROOT, programs, require, wait_until
from ..processes import Processes, free_port

NAMENODE_PORT = 7000
# The ports of the NameNode and of four DataNodes, as distances from the NameNode's port.
PORT_OFFSETS = [kind + node for kind in (0, 100, 200, 300) for node in range(5)]
PAGES = ("README.md", "docs/guides/tour.md")
START = "cargo run --release -- dev"
TIMEOUT_S = 120
# Without a terminal, redis-cli needs this flag to print replies as the reader sees them.
PRELUDE = 'redis-cli() { command redis-cli --no-raw "$@"; }\n'


def steps(page):
    """Returns each command of a page with the output that the page shows for it."""
    blocks = "".join(re.findall(r"```console\n(.*?)```", page, re.DOTALL))
    return [tuple(step.split("\n", 1)) for step in re.split(r"(?m)^\$ ", blocks)[1:]]


def matches(shown, output):
    """Returns whether `output` is what the page shows, apart from white space."""
    pattern = ".*".join(map(re.escape, " ".join(shown.split()).replace(" ...", "...").replace("... ", "...").split("...")))
    return not shown or bool(re.fullmatch(pattern, " ".join(output.split())))


class Shell:
    """Runs commands as the reader's shell does, in a folder where `annulet` is the result of the build."""

    def __init__(self, processes, annulet, namenode_port):
        self._processes, self._folder, self._prelude, self._job = processes, processes.folder(), PRELUDE, None
        (self._folder / "target/release").mkdir(parents=True)
        (self._folder / "target/release/annulet").symlink_to(annulet)
        # The long timeout keeps a node on a busy machine from being declared dead. A killed node is still noticed at once.
        self._env = {"ANNULET_NAMENODE": f"127.0.0.1:{namenode_port}", "ANNULET_NAMENODE__CLUSTER_NODE_TIMEOUT": 30_000}

    def start(self, command):
        return self._processes.start(["bash", "-eo", "pipefail", "-c", self._prelude + command], cwd=self._folder, env=self._env)

    def run(self, command):
        """Returns the output of a command. Raises `Failed` unless the command succeeds."""
        if command.startswith("export "):
            self._prelude += command + "\n"
            return ""
        if command.endswith("&"):
            # The nodes use the same port, and a reader is never faster than the exit of a drained node.
            if self._job:
                self._job.wait_for("exit", lambda: self._job.poll() == 0, TIMEOUT_S)
            self._job = self.start("exec " + command.removesuffix("&"))
            return ""
        process = self.start(command.replace("$!", str(self._job.pid)) if self._job else command)
        process.wait_for("succeed", lambda: process.poll() == 0, TIMEOUT_S)
        return process.output()


def check(annulet):
    programs.installed("redis-cli", "redis-tools")
    for name in [name for name in os.environ if name.startswith(("ANNULET_", "REDISCLI_"))]:
        del os.environ[name]
    for name in PAGES:
        _check_page(annulet, name)


def _check_page(annulet, name):
    base = free_port(PORT_OFFSETS)
    page = re.sub(r"\b7[0-3]0[0-4]\b", lambda port: str(int(port[0]) - NAMENODE_PORT + base), (ROOT / name).read_text())
    require(START in page, f"{name} no longer starts its cluster with: {START}")
    commands = [step for step in steps(page) if step[0] != START]
    with Processes() as processes:
        shell = Shell(processes, annulet, base)
        cluster = shell.start(f"exec {shlex.quote(str(annulet))} dev --port {base + 1}")
        cluster.wait_for("print the address of the dashboard", lambda: re.search(r"(?m)^ +dashboard +http", cluster.output()))
        for command, shown in commands:
            print(f"$ {command}", flush=True)
            # The status follows the heartbeats of the nodes, so it may lag. No other command is repeated.
            if command == "annulet status":
                wait_until(lambda: matches(shown, shell.run(command)), TIMEOUT_S, interval_s=0.2)
            output = shell.run(command)
            require(matches(shown, output), f"{name} shows:\n{shown}but the command printed:\n{output}")
