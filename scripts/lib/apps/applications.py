"""The applications in scripts/checks/apps.d, and how one is run."""
import os

from .. import programs
from . import packages
from .packages import SOURCES

# The programs in scripts/checks/apps.d/failover, and the clients that each takes as its argument.
CLUSTER_CLIENTS = {"cluster_client.py": ("redis-py-cluster", "valkey-glide-cluster"),
                   "cluster_client.mjs": ("ioredis-cluster", "node-redis-cluster")}


class Application:
    """A program in Python or JavaScript that exits with 0 when nothing was wrong."""

    def __init__(self, path, *arguments):
        self.path, self.arguments = path, arguments
        # A file `celery.py` would stand in the way of the package.
        self.name = path.stem.removesuffix("_app").replace("_", "-")
        self.summary = path.read_text().splitlines()[0].strip('"/* ')

    def run(self, processes, cluster, timeout_s):
        """Changes the cluster as soon as the application is at work. Returns its last line, or raises `Failed`."""
        folder = processes.folder()
        process = start(processes, self.path, folder, cluster.connect(self.name), *self.arguments)
        process.wait_for("begin to work", (folder / "working").exists, timeout_s)
        cluster.change()
        (folder / "changed").touch()
        return result(process, timeout_s)


def environment(port, cluster_port=0, queue_db=0):
    """Returns the variables that tell an application its ports and the database of its queues. A port that it must not use is 0."""
    return {"CLIENT_PORT": port, "CLUSTER_PORT": cluster_port, "QUEUE_DB": queue_db}


def start(processes, path, folder, env, *arguments):
    """Starts a program of scripts/checks/apps.d. Files in `folder` are the signals between it and the runner; `env` has its variables."""
    if path.suffix == ".py":
        argv = [packages.ARQ_PYTHON if path.stem.startswith("arq") else packages.PYTHON, path]
    elif path.suffix == ".rb":
        argv = [*programs.ruby_with_sidekiq(), path]
    else:
        argv = ["node", packages.NODE / path.name]
    python_path = os.pathsep.join(map(str, (SOURCES, SOURCES / "speed", SOURCES / "queues")))
    return processes.start([*argv, *arguments], cwd=folder, env={"PYTHONPATH": python_path, "APP_FOLDER": folder, **env})


def result(process, timeout_s):
    """The last line of a program. Raises `Failed` unless it exits with 0 in time."""
    process.wait_for("exit with 0", lambda: process.poll() == 0, timeout_s)
    return process.tail().rpartition("\n")[2]


def found():
    """Every application by its name."""
    files = sorted(file for suffix in ("*.py", "*.mjs") for file in SOURCES.glob(suffix) if file.stem != "harness")
    return {application.name: application for application in map(Application, files)}


def cluster_clients():
    """The applications that use a cluster client during a failover, by the name of the client."""
    clients = {}
    for file, names in CLUSTER_CLIENTS.items():
        for name in names:
            clients[name] = Application(SOURCES / "failover" / file, name)
            clients[name].name = name
    return clients
