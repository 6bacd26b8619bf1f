"""What all packages share: the version, the maintainer, and the stripped binary with its licences."""
import contextlib
import email.utils
import getpass
import os
import pathlib
import platform
import tempfile
import tomllib

from .. import ROOT, TARGET, Failed
from ..processes import run
from . import licences

VERSION = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
# The folder for finished packages.
DIST = TARGET / "dist"


def maintainer():
    """Returns the name and the email address of the publisher: from DEBFULLNAME and DEBEMAIL, else from git, else from the login."""
    # Debian's tools also accept DEBEMAIL in the form "Name <address>".
    name, address = email.utils.parseaddr(os.environ.get("DEBEMAIL", ""))
    return (os.environ.get("DEBFULLNAME") or name or _git_config("user.name") or getpass.getuser(),
            address or _git_config("user.email") or f"{getpass.getuser()}@{platform.node()}")


def write(annulet, binary_folder, documentation_folder):
    """Writes the stripped binary `annulet` into one folder, and the folder `licenses` into another."""
    binary_folder.mkdir(parents=True, exist_ok=True)
    run(["strip", "--remove-section=.comment", "-o", binary_folder / "annulet", annulet])
    licences.write(documentation_folder / "licenses")
    make_readable(binary_folder, documentation_folder)


def make_readable(*folders):
    """Gives all files in the folders the usual permissions, whatever the umask is."""
    run(["chmod", "--recursive", "u=rwX,go=rX,a-s", *folders])


def build_tarball(annulet, folder):
    """Packs the binary and its licences; returns the path of the archive, which is in `folder`."""
    name = f"annulet-{VERSION}-linux-{platform.machine()}"
    archive = folder / f"{name}.tar.gz"
    folder.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory() as temporary:
        top = pathlib.Path(temporary, name)
        write(annulet, top, top)
        run(["tar", "--create", "--gzip", "--owner=0", "--group=0", "--sort=name", "--file", archive, "--directory", temporary, name])
    return archive


def _git_config(key):
    with contextlib.suppress(Failed):
        return run(["git", "config", key], cwd=ROOT).strip()
    return None
