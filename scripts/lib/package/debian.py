"""Builds the Debian package, and takes it from installation to purge."""
import pathlib
import tempfile

from .. import ROOT, programs
from ..processes import run
from .machine import boot, documented_commands

UNITS = "annulet-namenode annulet-datanode"
PROCESS_IDS = f"systemctl show --value --property MainPID {UNITS} | xargs"


def build(annulet, folder, *options):
    """Packages a binary with these options of cargo-deb; returns the path of the package, which is in `folder`."""
    cargo_deb = programs.from_crates_io("cargo-deb", "3.8.0")
    programs.installed("dpkg-shlibdeps", "dpkg-dev")
    folder.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory() as target:
        release = pathlib.Path(target) / "release"
        (release / "completions").mkdir(parents=True)
        run(["strip", "--remove-section=.comment", "-o", release / "annulet", annulet])
        run([annulet, "man-pages", release / "man"])
        run(["gzip", "--best", "--no-name", "--recursive", release / "man"])
        for shell in ("bash", "fish", "zsh"):
            (release / "completions" / shell).write_text(run([annulet, "completions", shell]))
        return run(["env", f"CARGO_TARGET_DIR={target}", cargo_deb, "--package", "annulet", "--no-build", "--no-strip",
                    "--output", f"{folder}/", *options], cwd=ROOT).strip()


def check(annulet):
    _, one_machine, restart = documented_commands("Debian package")
    with boot("man-db", "fish", "zsh") as machine:
        build(annulet, machine.root / "root", "--fast")
        build(annulet, machine.root / "root/next", "--fast", "--deb-revision", "2")
        machine.shell("apt-get install ./annulet_*.deb")
        machine.expect(PROCESS_IDS, "0 0")
        _check_files(machine)
        machine.shell(one_machine)
        machine.write_keys("redis-cli -p 7001")
        machine.expect("stat -c '%a %G' /var/lib/annulet{,-datanode} /var/cache/annulet | uniq", "700 annulet")

        # systemd restarts a node that has crashed.
        machine.shell("systemctl kill --signal KILL annulet-datanode")
        machine.wait_for("systemctl show annulet-datanode | grep -x NRestarts=1")
        machine.check_keys("redis-cli -p 7001")

        # The services read the file with variables. three_machines.py has a cluster of several machines.
        machine.shell(f"echo ANNULET_DATANODE__REQUIREPASS=sesame >/etc/annulet/environment; systemctl restart {UNITS}")
        machine.wait_for("redis-cli -p 7001 get key | grep NOAUTH")
        client = "REDISCLI_AUTH=sesame redis-cli -p 7001"
        machine.check_keys(client)

        # An upgrade keeps the processes and the settings.
        state = f"{PROCESS_IDS}; cat /etc/annulet/*; stat -c '%a %G' /etc/annulet"
        machine.shell("echo 'maxclients = 500' >>/etc/annulet/datanode.toml")
        before = machine.shell(state)
        machine.shell("apt-get install ./next/annulet_*.deb")
        machine.expect(state, before)
        machine.shell("NODES=1\n" + restart)
        machine.check_keys(client)

        # Removal stops the processes, and not even a purge deletes keys.
        machine.shell("dpkg --remove annulet")
        machine.expect(PROCESS_IDS, "0 0")
        machine.shell("dpkg --purge annulet")
        machine.expect("find /etc /usr -path '*annulet*' ! -type d", "/etc/annulet/environment")
        machine.shell("rm /etc/annulet/environment; apt-get install ./next/annulet_*.deb\n" + one_machine)
        machine.check_keys("redis-cli -p 7001")


def _check_files(machine):
    machine.expect("stat -c '%a %U:%G' /etc/annulet", "750 root:annulet")
    machine.expect("systemd-analyze verify /lib/systemd/system/annulet-*node.service 2>&1", "")
    machine.shell("man annulet | grep annulet-drain; man annulet-datanode | grep -e --maxmemory")
    machine.shell(". /usr/share/bash-completion/completions/annulet; complete -p annulet")
    machine.expect("fish -c 'complete -C \"annulet reb\"' | cut -f1", "rebalance")
    machine.expect("zsh -c 'autoload compinit; compinit; echo $_comps[annulet]'", "_annulet")
