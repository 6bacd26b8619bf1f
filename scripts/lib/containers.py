"""A Debian root and container images, made without a registry or a daemon. Needs root."""
import os
import pathlib
import re
import shutil
import tempfile

from . import ROOT, Unavailable, programs
from .package import contents
from .processes import run

IMAGES = programs.DOWNLOADS / "images"
# The repository of the images that `build_image` makes.
REPOSITORY = "localhost/annulet"
# A bare Debian that sleeps: the base of those images, and the sandbox container of pods.
BASE_IMAGE = "localhost/debian:bookworm"


def require_root():
    if os.geteuid() != 0:
        raise Unavailable("containers are built and run as root; run this with sudo")


def debian_root():
    """The folder of a minimal Debian 12, which is made once. Copy it before you change it."""
    require_root()
    debootstrap = programs.installed("debootstrap", "debootstrap")
    return programs.downloaded(
        "debian-root", lambda _, folder: run([debootstrap, "--variant=minbase", "bookworm", folder], timeout_s=1800))


def base_image():
    """The OCI archive of `BASE_IMAGE`, which is made once."""
    archive = IMAGES / "debian.tar"
    if not archive.exists():
        root = debian_root()
        container = _buildah("from", "scratch").strip()
        _buildah("add", container, root, "/")
        _buildah("run", "--isolation", "chroot", container, "/bin/rm", "-rf", "/var/cache/apt/archives", "/var/lib/apt/lists")
        _buildah("config", "--env", "PATH=/usr/local/bin:/usr/sbin:/usr/bin", "--cmd", "sleep infinity", container)
        _buildah("commit", "--rm", container, BASE_IMAGE)
        _export(BASE_IMAGE, archive)
    return archive


def last_stage():
    """Returns the base image and the instructions of the last stage of config/Containerfile."""
    return re.split(r"^FROM (.*)\n", (ROOT / "config" / "Containerfile").read_text(), flags=re.MULTILINE)[-2:]


def build_image(binary, tag, repository=REPOSITORY, base=None):
    """Builds the last stage of config/Containerfile around a binary, as `repository:tag`; returns its OCI archive.

    The image is based on `BASE_IMAGE`, unless `base` names an image to pull from a registry.
    """
    if not base:
        base_image()
    name, archive = f"{repository}:{tag}", IMAGES / f"annulet-{tag}.tar"
    with tempfile.TemporaryDirectory() as temporary:
        context = pathlib.Path(temporary)
        contents.write(binary, context, context)
        (context / "Containerfile").write_text(f"FROM {base or BASE_IMAGE}\n" + last_stage()[1].replace("--from=build /dist/", ""))
        _buildah("build", "--isolation", "chroot", "--pull-always" if base else "--pull-never", "--tag", name,
                 "--label", "org.opencontainers.image.authors={} <{}>".format(*contents.maintainer()), context)
    _export(name, archive)
    _buildah("rmi", name)
    return archive


def _export(name, archive):
    partial = archive.with_suffix(".part")
    _buildah("push", "--compression-level", "1", name, f"oci-archive:{partial}:{name}")
    shutil.move(partial, archive)


def _buildah(*arguments):
    return run([programs.installed("buildah", "buildah"), "--root", IMAGES / "storage", "--runroot", IMAGES / "run",
                "--storage-driver", "overlay", *arguments])
