"""Builds the files of a release, and checks them."""
import json
import pathlib
import platform
import shutil
import tempfile

from .. import ROOT, containers, kubernetes, programs, require
from ..processes import run
from . import contents, debian, licences
from .contents import VERSION

IMAGE_FILE = f"annulet-{VERSION}-image-{platform.machine()}.tar"


def build(annulet, folder, repository, base_image=None, has_chart=True):
    """Fills an empty folder with the tarball, the Debian package, the image and the chart.

    `repository` is the name of the image without its tag. `base_image` is as in `containers.build_image`.
    """
    contents.build_tarball(annulet, folder)
    debian.build(annulet, folder)
    shutil.move(containers.build_image(annulet, VERSION, repository, base_image), folder / IMAGE_FILE)
    if has_chart:
        _build_chart(folder, repository)


def write_checksums(folder):
    """Writes SHA256SUMS for the other files in a folder."""
    names = sorted(path.name for path in folder.iterdir() if path.name != "SHA256SUMS")
    (folder / "SHA256SUMS").write_text(run(["sha256sum", *names], cwd=folder))


def push_images(folder, destination):
    """Pushes the images in a folder, one for each processor, as one multi-architecture image. `destination` is as in buildah-push(1)."""
    images = sorted(folder.glob(f"annulet-{VERSION}-image-*.tar"))
    require(images, f"{folder} has no image; run: scripts/release build")
    with tempfile.TemporaryDirectory() as storage:
        manifest = [programs.installed("buildah", "buildah"), "--root", f"{storage}/root", "--runroot", f"{storage}/run",
                    "--storage-driver", "vfs", "manifest"]
        run([*manifest, "create", "annulet"])
        for image in images:
            run([*manifest, "add", "annulet", f"oci-archive:{image}"])
        run([*manifest, "push", "--all", "annulet", destination], timeout_s=900)


def check(annulet):
    """Builds a release and looks into its files. Other parts of scripts/checks/package run the Debian package and the image."""
    with tempfile.TemporaryDirectory() as temporary:
        folder = pathlib.Path(temporary)
        build(annulet, folder, containers.REPOSITORY)
        write_checksums(folder)
        push_images(folder, f"oci:{folder}/registry")
        [index] = json.loads((folder / "registry/index.json").read_text())["manifests"]
        require("index" in index["mediaType"], f"the pushed image is no list of architectures: {index}")
        require(run(["sha256sum", "--check", "SHA256SUMS"], cwd=folder).count(": OK") == 4, "a release has four packages")
        [tarball], [package], [chart] = (folder.glob(pattern) for pattern in ("*.tar.gz", "*.deb", "*.tgz"))
        run(["tar", "--extract", "--strip-components=1", "--file", tarball], cwd=folder)
        require(VERSION in run([folder / "annulet", "--version"]), f"the binary does not have version {VERSION}")
        require(".symtab" not in run(["readelf", "--sections", folder / "annulet"]), "the binary is not stripped")
        licences.check((folder / "licenses/THIRD-PARTY.txt").read_text())
        require(f"{containers.REPOSITORY}:{VERSION}" in run([_helm(), "template", chart]), "the chart does not name the image")
        _, address = contents.maintainer()
        for metadata in (run(["dpkg-deb", "--field", package]), run([_helm(), "show", "chart", chart])):
            require(address in metadata, f"the maintainer is missing in: {metadata}")


def _build_chart(folder, repository):
    with tempfile.TemporaryDirectory() as temporary:
        chart = shutil.copytree(kubernetes.CHART, pathlib.Path(temporary, "annulet"))
        for path in ROOT.glob("LICENSE-*"):
            shutil.copy(path, chart)
        name, address = contents.maintainer()
        with open(chart / "Chart.yaml", "a", encoding="utf-8") as file:
            print("maintainers:", json.dumps([{"name": name, "email": address}], ensure_ascii=False), file=file)
        values = chart / "values.yaml"
        values.write_text(values.read_text().replace('repository: ""', f'repository: "{repository}"', 1))
        run([_helm(), "package", chart, "--version", VERSION, "--app-version", VERSION, "--destination", folder])


def _helm():
    return programs.from_conda_forge("helm", kubernetes.CONDA_PACKAGES["helm"])
