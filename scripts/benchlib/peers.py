"""Reference programs: Valkey, Redis and HAProxy, from conda-forge, Debian or this machine.

Downloads go to target/peers. No package of a server is installed, since Debian would start it as a system service.
"""
import os
import pathlib
import re
import shutil
import subprocess
import sys

from .machine import Unsuitable

ROOT = pathlib.Path(__file__).resolve().parent.parent.parent
FOLDER = ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "peers"
# Packages of conda-forge, named with a version so that all compare with the same.
PACKAGES = {"valkey": "valkey-server=9.1.0", "redis": "redis-server=8.8.0"}
# The versions whose replies the checks know.
VERSIONS = {"valkey": "9", "redis": "8", "redis7": "7.0"}
# Exit code of a check whose reference program is missing; scripts/test reports the check as skipped.
EXIT_SKIPPED = 77


def find(name):
    """Path of the program of `valkey` or `redis`: micromamba downloads it once; without micromamba it must be installed."""
    package = PACKAGES[name]
    program = f"{name}-server"
    if shutil.which("micromamba"):
        folder = FOLDER / package
        if not folder.exists():
            _download(package, folder)
        return folder / "bin" / program
    installed = shutil.which(program)
    if installed is None:
        raise Unsuitable(f"{program} {VERSIONS[name]} is missing: put it on the PATH, or install micromamba,"
                         " which gets it from conda-forge (https://mamba.readthedocs.io)")
    return pathlib.Path(installed)


def reference(name):
    """Path of the server `valkey`, `redis` or `redis7` in the version of `VERSIONS`. Raises `Unsuitable` without one."""
    program = _server_of_redis_tools() if name == "redis7" else find(name)
    version = subprocess.run([program, "--version"], capture_output=True, text=True).stdout
    if f" v={VERSIONS[name]}." not in version:
        raise Unsuitable(f"version {VERSIONS[name]} is needed, and {program} is {version.strip()}")
    return program


def haproxy():
    """The command that starts HAProxy: the installed one, or Debian's, unpacked. Raises `Unsuitable` without one."""
    installed = shutil.which("haproxy") or shutil.which("/usr/sbin/haproxy")
    if installed:
        return [installed]
    folder = FOLDER / "haproxy"
    if not folder.exists():
        _unpack("haproxy", folder)
    libraries = os.pathsep.join(map(str, folder.glob("**/lib/*-linux-gnu")))
    return ["env", f"LD_LIBRARY_PATH={libraries}", folder / "usr" / "sbin" / "haproxy"]


def _server_of_redis_tools():
    """Debian's redis-check-rdb is the whole server, and acts as one when it is called by that name."""
    program = shutil.which("redis-check-rdb")
    if program is None:
        raise Unsuitable("Redis 7.0 is missing; on Debian 12: apt-get install redis-tools")
    link = FOLDER / "redis-tools" / "redis-server"
    link.parent.mkdir(parents=True, exist_ok=True)
    link.unlink(missing_ok=True)
    link.symlink_to(program)
    return link


def _unpack(package, folder):
    """Unpacks a Debian package, and those of its dependencies that are not installed, into a folder."""
    print(f"downloading {package} from Debian", file=sys.stderr, flush=True)
    unfinished = folder.with_name(folder.name + ".part")
    shutil.rmtree(unfinished, ignore_errors=True)
    unfinished.mkdir(parents=True)

    def run(*command):
        return subprocess.run(command, cwd=unfinished, capture_output=True, text=True, check=True).stdout

    try:
        plan = run("apt-get", "install", "--simulate", "--no-install-recommends", package)
        run("apt-get", "download", *re.findall(r"^Inst (\S+)", plan, re.MULTILINE))
        for archive in list(unfinished.glob("*.deb")):
            run("dpkg-deb", "--extract", archive, ".")
    except (OSError, subprocess.CalledProcessError):
        raise Unsuitable(f"{package} could not be downloaded from Debian: run apt-get update, or install it") from None
    unfinished.rename(folder)


def _download(package, folder):
    print(f"downloading {package} from conda-forge", file=sys.stderr, flush=True)
    unfinished, cache = folder.with_name(folder.name + ".part"), FOLDER / "cache"
    shutil.rmtree(unfinished, ignore_errors=True)
    command = ["micromamba", "create", "--yes", "--quiet", "--no-rc", "--override-channels", "--channel", "conda-forge",
               "--root-prefix", cache, "--prefix", unfinished, package]
    if subprocess.run(command, stdout=sys.stderr, check=False).returncode != 0:
        raise Unsuitable(f"micromamba could not download {package}")
    unfinished.rename(folder)
    shutil.rmtree(cache, ignore_errors=True)
