"""Where programs come from: this repository, conda-forge, Debian or this machine.

Downloads go to target/peers. No package of a server is installed, since Debian would start it as a system service.
"""
import contextlib
import functools
import os
import re
import shutil
import sys
import tempfile

from . import ROOT, TARGET, Failed, Unavailable
from .processes import run

DOWNLOADS = TARGET / "peers"
# Packages of conda-forge, named with a version so that all compare with the same.
PACKAGES = {"valkey": "valkey-server=9.1.0", "redis": "redis-server=8.8.0"}
# The versions whose replies the checks know.
VERSIONS = {"valkey": "9", "redis": "8", "redis7": "7.0"}
# The commit that this one has to work beside (docs/internals/namenode.md#versions). Each release moves it to its own tag.
# Until the first release, it is the commit at which the protocol and the formats were frozen.
PREVIOUS_RELEASE = "535df653"


def add_annulet_option(parser):
    parser.add_argument("--annulet", metavar="PATH", default=os.environ.get("ANNULET_BIN"),
                        help="the binary (default: $ANNULET_BIN, or else a release build is made)")


def annulet(path):
    """The absolute path of the binary that the option --annulet names; without one, of a release build."""
    if path and not os.access(path, os.X_OK):
        raise Failed(f"{path} is not a program; build annulet with: cargo build --release")
    return os.path.abspath(path) if path else build("annulet")


def add_previous_option(parser):
    parser.add_argument("--previous", metavar="PATH", help=f"the binary to upgrade from (default: {PREVIOUS_RELEASE} is built once)")


def previous_release(path):
    """The absolute path of the binary that the option --previous names; without one, of a build of `PREVIOUS_RELEASE`."""
    binary = DOWNLOADS / f"annulet-{PREVIOUS_RELEASE}" / "bin" / "annulet"
    if not path and not binary.exists():
        print(f"building annulet {PREVIOUS_RELEASE} (it takes some minutes)", file=sys.stderr)
        with tempfile.TemporaryDirectory() as sources:
            run(["git", "archive", "--output", f"{sources}/sources.tar", PREVIOUS_RELEASE], cwd=ROOT)
            run(["tar", "--extract", "--file", "sources.tar"], cwd=sources)
            run(["cargo", "install", "--locked", "--path", "crates/cli", "--target-dir", "target", "--root", binary.parents[1]],
                timeout_s=None, cwd=sources)
    return annulet(path or binary)


@functools.cache
def build(package, example=None):
    """Builds the binary of a package, or one of its examples, for release; returns its path."""
    print(f"building {example or package} (the first time takes some minutes)", file=sys.stderr)
    run(["cargo", "build", "--release", "--locked", "--package", package, *(["--example", example] if example else [])],
        timeout_s=None, cwd=ROOT)
    return TARGET / "release" / (f"examples/{example}" if example else package)


def installed(program, package):
    """The path of an installed program. Raises `Unavailable`, naming its Debian package, without one."""
    if path := shutil.which(program):
        return os.path.abspath(path)
    raise Unavailable(f"{program} is missing; on Debian 12: apt-get install {package}")


def server(name):
    """The path of the server `valkey`, `redis` or `redis7`: micromamba downloads it once, or it must be installed."""
    if name == "redis7":
        # Debian's redis-check-rdb is the whole server, and acts as one when it is called by that name.
        link = DOWNLOADS / "redis-tools" / "redis-server"
        link.parent.mkdir(parents=True, exist_ok=True)
        if not link.exists():
            link.unlink(missing_ok=True)
            link.symlink_to(installed("redis-check-rdb", "redis-tools"))
        return link
    if shutil.which("micromamba"):
        return downloaded(PACKAGES[name], _from_conda_forge) / "bin" / f"{name}-server"
    if path := shutil.which(f"{name}-server"):
        return path
    raise Unavailable(f"{name}-server {VERSIONS[name]} is missing: put it on the PATH, or install micromamba,"
                      " which gets it from conda-forge (https://mamba.readthedocs.io)")


def reference_server(name):
    """The path of a `server` in the version of `VERSIONS`. Raises `Unavailable` without one."""
    program = server(name)
    version = run([program, "--version"])
    if f" v={VERSIONS[name]}." not in version:
        raise Unavailable(f"version {VERSIONS[name]} is needed, and {program} is {version.strip()}")
    return program


def debian_redis_conf():
    """The path of the unchanged redis.conf of Debian's package. Raises `Unavailable` without one."""
    def unpack(package, folder):
        folder.mkdir(parents=True)
        run(["apt-get", "download", package], cwd=folder)
        run(["dpkg-deb", "--extract", next(folder.glob("*.deb")), folder])
    return downloaded("redis-server", unpack) / "etc/redis/redis.conf"


def ruby_with_sidekiq():
    """The command that starts a Ruby which finds Sidekiq: the installed one, or Debian's, unpacked. Raises `Unavailable` without one."""
    if shutil.which("sidekiq"):
        return ["ruby"]
    usr = downloaded("ruby-sidekiq", _from_debian) / "usr"
    paths = {"PATH": [usr / "bin", os.environ["PATH"]], "LD_LIBRARY_PATH": usr.glob("lib/*-linux-gnu"),
             "RUBYLIB": [usr / "lib/ruby/vendor_ruby", *usr.glob("lib/ruby/[0-9]*"), *usr.glob("lib/*-linux-gnu/ruby/[0-9]*")],
             "GEM_PATH": [usr / "share/rubygems-integration/all", *usr.glob("lib/ruby/gems/*")]}
    # The last colon makes Ruby search its usual folders too, for the packages that were installed already.
    return ["env", *(f"{name}={os.pathsep.join(map(str, folders))}{':' * (name == 'GEM_PATH')}" for name, folders in paths.items()), "ruby"]


def etcd():
    """The path of etcd: the installed one, or Debian's, unpacked. Raises `Unavailable` without one."""
    return shutil.which("etcd") or downloaded("etcd-server", _from_debian) / "usr" / "bin" / "etcd"


def from_conda_forge(program, package):
    """The path of a program: the installed one, or that of a package of conda-forge. Raises `Unavailable` without one."""
    if path := shutil.which(program):
        return path
    if not shutil.which("micromamba"):
        raise Unavailable(f"{program} is missing: put it on the PATH, or install micromamba,"
                          " which gets it from conda-forge (https://mamba.readthedocs.io)")
    return downloaded(package, _from_conda_forge) / "bin" / program


def conda_forge_folder(name, packages):
    """The folder `name` with these packages of conda-forge. Raises `Unavailable` without micromamba."""
    if not shutil.which("micromamba"):
        raise Unavailable(f"micromamba is missing, which gets {name} from conda-forge (https://mamba.readthedocs.io)")
    return downloaded(name, lambda _, folder: _from_conda_forge(packages, folder))


def from_debian(program, package):
    """The command that starts a program: the installed one, or Debian's, unpacked. Raises `Unavailable` without one."""
    if path := shutil.which(program) or shutil.which(f"/usr/sbin/{program}"):
        return [path]
    folder = downloaded(package, _from_debian)
    libraries = [*folder.glob("**/lib/*-linux-gnu"), *folder.glob("usr/lib/*-linux-gnu/systemd")]
    path = next(folder.glob(f"usr/*bin/{program}"))
    return ["env", f"LD_LIBRARY_PATH={os.pathsep.join(map(str, libraries))}", path]


def commit():
    """The abbreviated hash of the commit that is checked out; None outside a repository."""
    with contextlib.suppress(Failed):
        return run(["git", "rev-parse", "HEAD"], cwd=ROOT)[:7]
    return None


def downloaded(package, download):
    """The folder of a package, which `download(package, folder)` fills the first time."""
    folder, partial = DOWNLOADS / package, DOWNLOADS / f"{package}.part"
    if not folder.exists():
        print(f"downloading {package}", file=sys.stderr)
        shutil.rmtree(partial, ignore_errors=True)
        try:
            download(package, partial)
        except Failed as error:
            raise Unavailable(f"{package} is missing and could not be downloaded; install that package: {error}") from None
        partial.rename(folder)
    return folder


def _from_debian(package, folder):
    folder.mkdir(parents=True)
    plan = run(["apt-get", "install", "--simulate", "--no-install-recommends", package])
    run(["apt-get", "download", *re.findall(r"^Inst (\S+)", plan, re.MULTILINE)], cwd=folder)
    for archive in list(folder.glob("*.deb")):
        run(["dpkg-deb", "--extract", archive, folder])


def _from_conda_forge(package, folder):
    run(["micromamba", "create", "--yes", "--quiet", "--no-rc", "--override-channels", "--channel", "conda-forge",
         "--root-prefix", DOWNLOADS / "cache", "--prefix", folder, *package.split()])
    shutil.rmtree(DOWNLOADS / "cache", ignore_errors=True)
