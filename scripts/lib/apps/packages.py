"""Installs the packages of the applications into target/apps, once for each version of the lists."""
import shutil
import sys

from .. import ROOT, TARGET, Unavailable
from ..processes import run

SOURCES = ROOT / "scripts/checks/apps.d"
FOLDER = TARGET / "apps"
PYTHON = FOLDER / "python" / "bin" / "python"
# arq needs an older redis-py than the other applications.
ARQ_PYTHON = FOLDER / "arq" / "bin" / "python"
NODE_VERSION_MIN = 26
NODE = FOLDER / "node"


def install():
    """Installs what is not there yet. Fails when a registry cannot be reached, and raises `Unavailable` without Node.js."""
    if not (shutil.which("node") and shutil.which("npm")) or int(run(["node", "--version"])[1:].split(".")[0]) < NODE_VERSION_MIN:
        raise Unavailable(f"Node.js {NODE_VERSION_MIN} or later with npm is missing: https://nodejs.org")
    _once(FOLDER / "arq", SOURCES / "requirements-arq.txt", _install_python)
    _once(FOLDER / "python", SOURCES / "requirements.txt", _install_python)
    _once(NODE, SOURCES / "package.json", _install_node)
    # Node looks for packages beside the file.
    for file in SOURCES.rglob("*.mjs"):
        shutil.copy(file, NODE)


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
    run([sys.executable, "-m", "venv", folder])
    run([folder / "bin" / "python", "-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--requirement", wanted])


def _install_node(folder, wanted):
    shutil.copy(wanted, folder / "package.json")
    run(["npm", "install", "--no-audit", "--no-fund", "--ignore-scripts", "--prefix", folder])
