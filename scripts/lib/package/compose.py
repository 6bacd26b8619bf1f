"""Runs config/compose.yaml with a Docker engine of its own, by the commands in docs/guides/install.md."""
import io
import json
import shutil
import tarfile

from .. import ROOT, containers, programs
from . import licences
from .machine import boot, documented_commands

COMPOSE = "docker compose -f config/compose.yaml"
SETTLE = f"{COMPOSE} exec machine-1 annulet status --wait --members 3"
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
        _add_docker_manifest(shutil.copy(image, home / "image.tar"), containers.REPOSITORY)
        machine.shell("docker load --input image.tar || { journalctl --unit docker; false; }")
        machine.shell(start)
        machine.expect(f"{COMPOSE} exec machine-1 id", "uid=10001(annulet) gid=10001(annulet) groups=10001(annulet)")
        licences.check(machine.shell(f"{COMPOSE} exec machine-1 cat /usr/share/doc/annulet/licenses/THIRD-PARTY.txt"))
        password = machine.shell(f"{COMPOSE} exec machine-1 cat /etc/annulet/password")
        client = f"REDISCLI_AUTH={password} redis-cli -p"
        machine.shell("redis-cli -p 7001 get key | grep NOAUTH")
        for database in (0, 1):
            machine.write_keys(f"{client} 7001 -n {database}")

        machine.wait_for(f"{COMPOSE} exec machine-1 annulet status | grep -x 'survives the loss of any one machine'")

        # The other two machines take over from the one whose NameNode leads.
        leader = json.loads(machine.shell(f"{SETTLE} --json"))["namenodes"][0]
        lost = int(leader.removeprefix("machine-").removesuffix(":7000"))
        machine.shell(f"{COMPOSE} kill machine-{lost}")
        for database in (0, 1):
            survivor = f"{client} {7001 + lost % 3} -n {database}"
            machine.wait_for(f"{survivor} -e dbsize")
            machine.check_keys(survivor)

        # New containers find the keys in the volumes.
        machine.shell(f"{COMPOSE} down; {COMPOSE} up --wait; {SETTLE}")
        for port, database in ((7001, 0), (7003, 0), (7003, 1)):
            machine.check_keys(f"{client} {port} -n {database}")

        for port in (7100, 7110, 7120):
            dashboard = f"curl --silent --output /dev/null --write-out '%{{http_code}}' http://127.0.0.1:{port}/"
            machine.expect(dashboard, "401")
            machine.expect(f"{dashboard} --user admin:{password}", "200")
        machine.shell(f"{COMPOSE} down --volumes")
        _check_single_container(machine)


def _check_single_container(machine):
    _, start = documented_commands("Container image")
    machine.shell("openssl rand -hex 32 >annulet.secret\n" + start.replace("10.0.0.", "127.0.0.")
                  + "docker run --detach --network host --env ANNULET_SECRET localhost/annulet namenode")
    machine.write_keys("REDISCLI_AUTH=sesame redis-cli -h 127.0.0.2 -p 7001")


def _add_docker_manifest(path, repository):
    """Makes an OCI archive readable for the Docker of Debian 12."""
    def blob(descriptor):
        return "blobs/" + descriptor["digest"].replace(":", "/")

    with tarfile.open(path) as archive:
        [descriptor] = json.load(archive.extractfile("index.json"))["manifests"]
        image = json.load(archive.extractfile(blob(descriptor)))
    manifest = json.dumps([{"Config": blob(image["config"]), "Layers": list(map(blob, image["layers"])),
                            "RepoTags": [f"{repository}:latest"]}]).encode()
    entry = tarfile.TarInfo("manifest.json")
    entry.size = len(manifest)
    with tarfile.open(path, "a") as archive:
        archive.addfile(entry, io.BytesIO(manifest))
