"""The applications in scripts/apps.d, and how one is run."""
import os
import pathlib
import shutil
import signal
import subprocess
import tempfile
import time

import packages
from benchlib.processes import Failed

FOLDER = pathlib.Path(__file__).resolve().parent.parent
# How much of what a failed application said is shown.
SHOWN_BYTES_MAX = 4000
POLL_S = 0.02


class Result:
    """Whether an application passed, and its last line, or all that explains a failure."""

    def __init__(self, passed, said):
        self.passed, self.said = passed, said


class Application:
    """A program in Python or JavaScript that exits with 0 when nothing was wrong."""

    def __init__(self, path):
        self.path = path
        # A file `celery.py` would stand in the way of the package.
        self.name = path.stem.removesuffix("_app").replace("_", "-")
        first = path.read_text().splitlines()[0]
        self.summary = first.strip('"/* ')

    def run(self, cluster, timeout_s):
        """Runs the application on a node that stays, and changes the cluster as soon as it is at work."""
        with tempfile.TemporaryDirectory(prefix="annulet-apps-") as folder:
            folder = pathlib.Path(folder)
            deadline = time.monotonic() + timeout_s
            with open(folder / "output", "wb") as output:
                process = subprocess.Popen(command(self.path), cwd=folder, stdin=subprocess.DEVNULL, stdout=output,
                                           stderr=subprocess.STDOUT, start_new_session=True,
                                           env={**os.environ, **environment(folder, cluster.connect())})
            try:
                why = self._watch(process, folder, cluster, deadline)
            finally:
                kill_group(process)
            said = (folder / "output").read_text(errors="replace").rstrip()
        why = why or cluster.complaints()
        if why:
            return Result(False, f"{why}\n{said[-SHOWN_BYTES_MAX:]}")
        return Result(True, said.splitlines()[-1] if said else "")

    def _watch(self, process, folder, cluster, deadline):
        """Follows the application to its end; what was wrong, or None."""
        while not (folder / "working").exists():
            if process.poll() is not None:
                return f"it ended with {process.returncode} before it was at work"
            if time.monotonic() > deadline:
                return "it was not at work in time"
            time.sleep(POLL_S)
        try:
            cluster.change()
        except Failed as error:
            return f"the cluster did not change: {error}"
        (folder / "changed").touch()
        try:
            process.wait(max(0.1, deadline - time.monotonic()))
        except subprocess.TimeoutExpired:
            return "it did not end in time"
        return f"it ended with {process.returncode}" if process.returncode != 0 else None


def command(path):
    """How a program is started."""
    if path.suffix == ".py":
        return [packages.ARQ_PYTHON if path.stem.startswith("arq") else packages.PYTHON, path]
    # Node looks for packages beside the file.
    for file in FOLDER.rglob("*.mjs"):
        shutil.copy(file, packages.NODE)
    return ["node", packages.NODE / path.name]


def environment(folder, ports):
    """What `during` reads: a folder for signs between the application and the runner, and the ports of the node."""
    python_path = f"{FOLDER}{os.pathsep}{FOLDER / 'speed'}"
    return {"PYTHONPATH": python_path, "PYTHONDONTWRITEBYTECODE": "1", "APP_FOLDER": str(folder),
            **{name: str(port) for name, port in ports.items()}}


def found():
    """Every application by its name."""
    files = sorted(file for suffix in ("*.py", "*.mjs") for file in FOLDER.glob(suffix) if file.stem != "during")
    return {application.name: application for application in map(Application, files)}


def kill_group(process):
    """Ends the application with all processes that it has started."""
    try:
        os.killpg(process.pid, signal.SIGKILL)
    except ProcessLookupError:
        pass
    process.wait()
