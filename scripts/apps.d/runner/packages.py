"""Installs the packages of the applications into target/apps, once for each version of the lists."""
import os
import pathlib
import shutil
import subprocess
import sys

from benchlib.machine import Unsuitable
from benchlib.processes import Failed

LISTS = pathlib.Path(__file__).resolve().parent.parent
ROOT = LISTS.parent.parent
FOLDER = ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "apps"
PYTHON = FOLDER / "python" / "bin" / "python"
# arq needs an older redis-py than the other applications.
ARQ_PYTHON = FOLDER / "arq" / "bin" / "python"
NODE_VERSION_MIN = 20
NODE = FOLDER / "node"


def install():
    """Installs what is not there yet. Fails when a registry cannot be reached, and raises `Unsuitable` without Node.js."""
    if not (shutil.which("node") and shutil.which("npm")) or int(_run(["node", "--version"])[1:].split(".")[0]) < NODE_VERSION_MIN:
        raise Unsuitable(f"Node.js {NODE_VERSION_MIN} or later with npm is missing: https://nodejs.org")
    _once(FOLDER / "arq", LISTS / "requirements-arq.txt", _install_python)
    _once(FOLDER / "python", LISTS / "requirements.txt", _install_python)
    _once(NODE, LISTS / "package.json", _install_node)


def _once(folder, wanted, install_into):
    """Calls `install_into(folder, wanted)` unless the folder was made from the same list."""
    installed = folder / "installed-from"
    if installed.exists() and installed.read_bytes() == wanted.read_bytes():
        return
    print(f"apps: installing what {wanted.relative_to(ROOT)} names", flush=True)
    folder.mkdir(parents=True, exist_ok=True)
    install_into(folder, wanted)
    shutil.copy(wanted, installed)


def _install_python(folder, wanted):
    _run([sys.executable, "-m", "venv", folder])
    _run([folder / "bin" / "python", "-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--requirement", wanted])


def _install_node(folder, wanted):
    shutil.copy(wanted, folder / "package.json")
    _run(["npm", "install", "--no-audit", "--no-fund", "--ignore-scripts", "--prefix", folder])


def _run(argv):
    try:
        result = subprocess.run([str(word) for word in argv], capture_output=True, text=True)
    except FileNotFoundError:
        raise Failed(f"{argv[0]} is not installed") from None
    if result.returncode != 0:
        raise Failed(f"{' '.join(map(str, argv))} failed:\n{result.stderr[-2000:]}")
    return result.stdout
