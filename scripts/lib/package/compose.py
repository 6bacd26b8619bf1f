"""Runs config/compose.yaml with a Docker engine of its own, by the commands in docs/install.md."""
import io
import json
import shutil
import tarfile

from .. import ROOT, containers, programs
from .machine import boot, documented_commands

COMPOSE = "docker compose -f config/compose.yaml"
SETTLE = f"{COMPOSE} exec namenode annulet status --wait --members 3"
# What Docker needs to run containers inside one.
NESTING = ["--capability=all", "--system-call-filter=@keyring bpf"]


def check(annulet):
    [start] = documented_commands("Compose")
    plugin = programs.from_conda_forge("docker-compose", "docker-compose=2.40.1")
    image = containers.build_image(annulet, "latest")
    with boot("docker.io", "dbus", "curl", nspawn_options=NESTING) as machine:
        home = machine.root / "root"
        machine.shell("mkdir -p config .docker/cli-plugins")
        shutil.copy(plugin, home / ".docker/cli-plugins/docker-compose")
        shutil.copy(ROOT / "config/compose.yaml", home / "config")
        _add_docker_manifest(shutil.copy(image, home / "image.tar"))
        machine.shell("docker load --input image.tar || { journalctl --unit docker; false; }")
        machine.shell(start)
        machine.expect(f"{COMPOSE} exec datanode-1 id", "uid=10001(annulet) gid=10001(annulet) groups=10001(annulet)")
        passwords = dict(line.split("=") for line in (home / "config/.env").read_text().split())
        client = f"REDISCLI_AUTH={passwords['ANNULET_PASSWORD']} redis-cli -p"
        machine.shell("redis-cli -p 7001 get key | grep NOAUTH")
        for port in (7001, 7401):
            machine.write_keys(f"{client} {port}")

        # Replicas take over from a killed node.
        machine.shell(f"{COMPOSE} kill datanode-1")
        for port in (7002, 7402):
            machine.check_keys(f"{client} {port}")

        # New containers find the keys in the volumes.
        machine.shell(f"{COMPOSE} down; {COMPOSE} up --wait; {SETTLE}")
        for port in (7001, 7003, 7403):
            machine.check_keys(f"{client} {port}")

        dashboard = "curl --silent --output /dev/null --write-out '%{http_code}' http://127.0.0.1:7100/"
        machine.expect(dashboard, "401")
        machine.expect(f"{dashboard} --user admin:{passwords['ANNULET_DASHBOARD_PASSWORD']}", "200")
        machine.shell(f"{COMPOSE} down --volumes")
        _check_single_container(machine)


def _check_single_container(machine):
    _, start = documented_commands("Container image")
    machine.shell("openssl rand -hex 32 >annulet.secret\n" + start.replace("10.0.0.", "127.0.0.")
                  + "docker run --detach --network host --env ANNULET_SECRET localhost/annulet namenode")
    machine.write_keys("REDISCLI_AUTH=sesame redis-cli -h 127.0.0.2 -p 7001")


def _add_docker_manifest(path):
    """Makes an OCI archive readable for the Docker of Debian 12."""
    def blob(descriptor):
        return "blobs/" + descriptor["digest"].replace(":", "/")

    with tarfile.open(path) as archive:
        [descriptor] = json.load(archive.extractfile("index.json"))["manifests"]
        image = json.load(archive.extractfile(blob(descriptor)))
    manifest = json.dumps([{"Config": blob(image["config"]), "Layers": list(map(blob, image["layers"])),
                            "RepoTags": [f"{containers.REPOSITORY}:latest"]}]).encode()
    entry = tarfile.TarInfo("manifest.json")
    entry.size = len(manifest)
    with tarfile.open(path, "a") as archive:
        archive.addfile(entry, io.BytesIO(manifest))
