"""A fresh Debian that boots systemd in private namespaces. Needs root."""
import contextlib
import pathlib
import re
import shutil
import uuid

from .. import ROOT, Failed, containers, programs, wait_until
from ..processes import Processes, run

KEYS = 1000
ENVIRONMENT = ["env", "-i", "PATH=/usr/local/bin:/usr/sbin:/usr/bin", "HOME=/root", "DEBIAN_FRONTEND=noninteractive"]
# systemd sees only an empty cgroup, also on a host with cgroup v1, and leaves nothing in the host's /run.
ISOLATE = """echo 0 >"$0/cgroup.procs" && exec unshare --pid --fork --mount-proc --cgroup sh -ec '
    umount -Rl /sys/fs/cgroup; mount -t cgroup2 none /sys/fs/cgroup; mount -t tmpfs none /run; exec "$@"' - "$@" """


class Machine:
    """A machine with the file system `root`. `run` switches it on."""

    def __init__(self, processes, template):
        self.root, self._processes, self._pid = processes.folder() / "machine", processes, None
        run(["cp", "--archive", template, self.root])

    @contextlib.contextmanager
    def run(self, nspawn_options=(), wrapper=()):
        """Boots the machine, and kills all its processes at once at the end. `wrapper` is a command that runs systemd-nspawn."""
        with _cgroup() as cgroup:
            process = self._processes.start([*wrapper, "sh", "-c", ISOLATE, cgroup, *nspawn(), "--boot", "--directory", self.root,
                                             "--register=no", "--keep-unit", "--link-journal=no", *nspawn_options])
            try:
                process.wait_for("boot", lambda: "multi-user.target" in process.output())
                self._pid = (cgroup / "payload/init.scope/cgroup.procs").read_text().split()[0]
                yield self
            finally:
                _kill(cgroup)

    def shell(self, script):
        """Runs a bash script in /root and returns its output. Raises `Failed` at the first command that fails."""
        return run(["nsenter", "--all", "--target", self._pid, *ENVIRONMENT, "bash", "-eo", "pipefail", "-c", f"cd\n{script}"]).strip()

    def expect(self, script, expected):
        if (output := self.shell(script)) != expected:
            raise Failed(f"{script} printed {output[:500]!r} instead of {expected[:500]!r}")

    def wait_for(self, command):
        """Repeats a command until it succeeds. Raises `Failed` after two minutes."""
        self.shell(f"until {command}; do [ $SECONDS -lt 120 ]; sleep 0.2; done")

    def write_keys(self, client):
        """Writes `KEYS` keys with `client`, a command line of redis-cli."""
        self.wait_for(f"{client} -e exists other")
        self.expect(f"seq {KEYS} | sed 's/.*/set key:& &/' | {client} | grep -cx OK", str(KEYS))

    def check_keys(self, client):
        """Waits until the node of `client` serves, and checks the values of `write_keys`."""
        self.wait_for(f"{client} -e exists other")
        self.shell(f"seq {KEYS} | sed 's/^/get key:/' | {client} | diff - <(seq {KEYS}) | head")


def documented_commands(heading, page="install.md"):
    """The code blocks of a section of a page in docs/guides."""
    section = (ROOT / "docs/guides" / page).read_text().split(f"\n## {heading}\n")[1].split("\n## ")[0]
    return re.findall(r"```sh\n(.*?)```", section, re.DOTALL)


@contextlib.contextmanager
def boot(*packages, nspawn_options=()):
    """Yields a running `Machine` without a network, with systemd, redis-cli and these Debian packages."""
    template = root_with(packages)
    with Processes() as processes, Machine(processes, template).run(["--private-network", *nspawn_options]) as machine:
        yield machine


def nspawn():
    """The command that starts systemd-nspawn, which is downloaded the first time."""
    return programs.from_debian("systemd-nspawn", "systemd-container")


def root_with(packages, cached=()):
    """The folder of a Debian with systemd, redis-cli and `packages`. Its apt can install the packages `cached` without a network."""
    base = containers.debian_root()

    def install(_, folder):
        run(["cp", "--archive", f"{base}/.", folder])
        # Keeps the packages from starting their services on the host.
        policy = folder / "usr/sbin/policy-rc.d"
        policy.write_text("#!/bin/sh\nexit 101\n")
        policy.chmod(0o755)
        for name in ("hosts", "resolv.conf"):
            shutil.copy(f"/etc/{name}", folder / "etc")
        apt = ["env", "DEBIAN_FRONTEND=noninteractive", "unshare", "--pid", "--fork", "--mount-proc", "--root", folder, "apt-get"]
        run([*apt, "update"])
        run([*apt, "install", "--yes", "--no-install-recommends", "systemd", "redis-tools", "openssl", *packages])
        run([*apt, "clean"])
        if cached:
            run([*apt, "install", "--yes", "--download-only", *cached])
        policy.unlink()

    return programs.downloaded("+".join(["debian", *packages, *(f"cached-{name}" for name in cached)]), install)


@contextlib.contextmanager
def _cgroup():
    mount = run(["findmnt", "--noheadings", "--first-only", "--types", "cgroup2", "--output", "TARGET"]).strip()
    own = re.search(r"^0::(.*)", pathlib.Path("/proc/self/cgroup").read_text(), re.MULTILINE)[1]
    cgroup = pathlib.Path(mount + own) / f"annulet-package-{uuid.uuid4()}"
    cgroup.mkdir()
    try:
        yield cgroup
    finally:
        run(["find", cgroup, "-depth", "-type", "d", "-delete"])


def _kill(cgroup):
    (cgroup / "cgroup.kill").write_text("1")
    wait_until(lambda: "populated 0" in (cgroup / "cgroup.events").read_text(), 60)
