"""Builds the Debian package, and takes it from installation to purge."""
import email.utils
import pathlib
import shutil
import string
import tempfile

from .. import ROOT, programs, require
from ..processes import run
from . import contents, licences
from .machine import boot, documented_commands

DOCUMENTATION = "usr/share/doc/annulet"
# Files of the repository, and their places in the package. A place that ends with a slash is a folder.
FILES = {
    "config/debian/post*": "DEBIAN/",
    "config/debian/pre*": "DEBIAN/",
    "config/debian/*.service": "lib/systemd/system/",
    "config/debian/needrestart.conf": "etc/needrestart/conf.d/annulet.conf",
    "config/debian/copyright": f"{DOCUMENTATION}/",
    "config/*node.toml": f"{DOCUMENTATION}/examples/",
    "config/helm/annulet/files/alerts.yaml": "usr/share/annulet/",
    "docs/*.md": f"{DOCUMENTATION}/",
    "docs/guides/*": f"{DOCUMENTATION}/guides/",
    "docs/reference/*": f"{DOCUMENTATION}/reference/",
}
COMPLETIONS = {"bash": "usr/share/bash-completion/completions/annulet", "fish": "usr/share/fish/vendor_completions.d/annulet.fish",
               "zsh": "usr/share/zsh/vendor-completions/_annulet"}
PROCESS_ID = "systemctl show --value --property MainPID annulet"


def build(annulet, folder, revision=1):
    """Packages a binary; returns the path of the package, which is in `folder`."""
    name, address = contents.maintainer()
    # For dpkg, a pre-release such as 1.0.0-rc1 comes before 1.0.0 only if it is written with a tilde.
    fields = {"version": f"{contents.VERSION.replace('-', '~')}-{revision}", "maintainer": f"{name} <{address}>",
              "architecture": run(["dpkg", "--print-architecture"]).strip(), "date": email.utils.formatdate(localtime=True),
              "libraries": _library_packages(annulet)}
    package = folder / f"annulet_{contents.VERSION}-{revision}_{fields['architecture']}.deb"
    folder.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory() as temporary:
        root = pathlib.Path(temporary)
        _write_files(annulet, root, fields)
        _write_control_files(root, fields)
        contents.make_readable(root)
        run(["dpkg-deb", "--root-owner-group", "-Zgzip", "-z6", "--build", root, package])
    return package


def _write_files(annulet, root, fields):
    contents.write(annulet, root / "usr/bin", root / DOCUMENTATION)
    for pattern, place in FILES.items():
        paths = list(ROOT.glob(pattern))
        require(paths, f"no file matches {pattern}")
        (root / place.rpartition("/")[0]).mkdir(parents=True, exist_ok=True)
        for path in paths:
            shutil.copy(path, root / place)
    for shell, place in COMPLETIONS.items():
        _write(root / place, run([annulet, "completions", shell]))
    man_pages, changelog = root / "usr/share/man/man1", root / DOCUMENTATION / "changelog.Debian"
    run([annulet, "man-pages", man_pages])
    _write(changelog, _from_template("changelog", fields))
    run(["gzip", "--best", "--no-name", "--recursive", man_pages, changelog])


def _write_control_files(root, fields):
    for script in (root / "DEBIAN").iterdir():
        script.chmod(0o755)
    files = sorted(str(path.relative_to(root)) for path in root.rglob("*") if path.is_file())
    # dpkg keeps an administrator's changes to the conffiles.
    _write(root / "DEBIAN/conffiles", "".join(f"/{file}\n" for file in files if file.startswith("etc/")))
    _write(root / "DEBIAN/md5sums", run(["md5sum", *(file for file in files if not file.startswith(("etc/", "DEBIAN/")))], cwd=root))
    installed_kib = run(["du", "--summarize", "--apparent-size", "-k", root]).split()[0]
    _write(root / "DEBIAN/control", _from_template("control", {**fields, "installed_kib": installed_kib}))


def _library_packages(annulet):
    """Returns the packages of the shared libraries that the binary needs, as in the field Depends."""
    with tempfile.TemporaryDirectory() as source:
        # dpkg-shlibdeps runs only in a source package.
        _write(pathlib.Path(source, "debian/control"), "")
        return run([programs.installed("dpkg-shlibdeps", "dpkg-dev"), "-O", annulet], cwd=source).strip().removeprefix("shlibs:Depends=")


def _from_template(name, fields):
    return string.Template((ROOT / "config/debian" / name).read_text()).substitute(fields)


def _write(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text, encoding="utf-8")


def check(annulet):
    _, one_machine, end_trial, restart = documented_commands("Debian package")
    with boot("man-db", "fish", "zsh") as machine:
        build(annulet, machine.root / "root")
        build(annulet, machine.root / "root/next", revision=2)
        # A single machine needs no etcd, and this one reaches no mirror.
        machine.shell("echo 'APT::Install-Recommends false;' >/etc/apt/apt.conf.d/offline; apt-get install ./annulet_*.deb")
        machine.expect(PROCESS_ID, "0")
        _check_files(machine)
        machine.shell(one_machine)
        client = "REDISCLI_AUTH=$(cat /etc/annulet/password) redis-cli -p 7001"
        machine.write_keys(client)
        machine.shell("redis-cli -p 7001 get key | grep NOAUTH")
        machine.expect("stat -c '%a %G' /var/lib/annulet /var/cache/annulet | uniq", "700 annulet")

        # systemd restarts a server that has crashed.
        machine.shell("systemctl kill --kill-who main --signal KILL annulet")
        machine.wait_for("systemctl show annulet | grep -x NRestarts=1")
        machine.check_keys(client)

        # The service reads the file with variables. three_machines.py has a cluster of several machines.
        machine.shell("echo ANNULET_DATANODE__MAXCLIENTS=500 >/etc/annulet/environment; systemctl restart annulet")
        machine.wait_for(f"{client} config get maxclients | grep -x 500")

        # An upgrade keeps the processes and the settings.
        state = f"{PROCESS_ID}; cat /etc/annulet/*; stat -c '%a %G' /etc/annulet"
        before = machine.shell(state)
        machine.shell("apt-get install ./next/annulet_*.deb")
        machine.expect(state, before)
        machine.shell("NODES=1\n" + restart)
        machine.check_keys(client)

        # Removal stops the processes, and not even a purge deletes keys or credentials.
        machine.shell("dpkg --remove annulet")
        machine.expect(PROCESS_ID, "0")
        machine.shell("dpkg --purge annulet")
        machine.expect("find /etc /usr -path '*annulet*' ! -type d ! -path '/etc/annulet/*'", "")
        machine.shell("apt-get install ./next/annulet_*.deb; systemctl enable --now annulet")
        machine.check_keys(client)

        # After the end of the trial, the machine is empty again.
        machine.shell(end_trial + one_machine)
        machine.expect(f"{client} dbsize", "0")


def _check_files(machine):
    machine.expect("dpkg --verify annulet", "")
    licences.check(machine.shell(f"cat /{DOCUMENTATION}/licenses/THIRD-PARTY.txt"))
    machine.expect("stat -c '%a %U:%G' /etc/annulet", "750 root:annulet")
    machine.expect("systemd-analyze verify /lib/systemd/system/annulet.service 2>&1", "")
    machine.shell("man annulet | grep annulet-drain; man annulet-datanode | grep -e --maxmemory")
    machine.shell(". /usr/share/bash-completion/completions/annulet; complete -p annulet")
    machine.expect("fish -c 'complete -C \"annulet reb\"' | cut -f1", "rebalance")
    machine.expect("zsh -c 'autoload compinit; compinit; echo $_comps[annulet]'", "_annulet")
