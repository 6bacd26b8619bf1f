"""Runs config/compose.yaml with a Docker engine of its own, by the commands in docs/install.md."""
import io
import json
import shutil
import tarfile

from .. import ROOT, containers, programs
from . import licences
from .machine import boot, documented_commands

COMPOSE = "docker compose -f config/compose.yaml"
SETTLE = f"{COMPOSE} exec namenode-1 annulet status --wait --members 3"
# What Docker needs to run containers inside one.
NESTING = ["--capability=all", "--system-call-filter=@keyring bpf"]


def check(annulet):
    _, start = documented_commands("Compose")
    plugin = programs.from_conda_forge("docker-compose", "docker-compose=2.40.1")
    images = {containers.REPOSITORY: containers.build_image(annulet, "latest"),
              f"{containers.REPOSITORY}-etcd": containers.build_etcd_image()}
    with boot("docker.io", "dbus", "curl", nspawn_options=NESTING) as machine:
        home = machine.root / "root"
        machine.shell("mkdir -p config .docker/cli-plugins")
        shutil.copy(plugin, home / ".docker/cli-plugins/docker-compose")
        shutil.copy(ROOT / "config/compose.yaml", home / "config")
        for repository, image in images.items():
            _add_docker_manifest(shutil.copy(image, home / "image.tar"), repository)
            machine.shell("docker load --input image.tar || { journalctl --unit docker; false; }")
        machine.shell(start)
        machine.expect(f"{COMPOSE} exec datanode-1 id", "uid=10001(annulet) gid=10001(annulet) groups=10001(annulet)")
        licences.check(machine.shell(f"{COMPOSE} exec datanode-1 cat /usr/share/doc/annulet/licenses/THIRD-PARTY.txt"))
        passwords = dict(line.split("=") for line in (home / "config/.env").read_text().split())
        client = f"REDISCLI_AUTH={passwords['ANNULET_PASSWORD']} redis-cli -p"
        machine.shell("redis-cli -p 7001 get key | grep NOAUTH")
        for database in (0, 1):
            machine.write_keys(f"{client} 7001 -n {database}")

        _check_etcd_is_private(machine)

        # The other two machines take over from the one whose NameNode leads.
        leader = json.loads(machine.shell(f"{SETTLE} --json"))["namenodes"][0]
        lost = int(leader.removeprefix("namenode-").removesuffix(":7000"))
        machine.shell(f"{COMPOSE} kill etcd-{lost} namenode-{lost} datanode-{lost}")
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
            machine.expect(f"{dashboard} --user admin:{passwords['ANNULET_DASHBOARD_PASSWORD']}", "200")
        machine.shell(f"{COMPOSE} down --volumes")
        _check_single_container(machine)


def _check_etcd_is_private(machine):
    address = machine.shell(f"{COMPOSE} exec namenode-1 getent hosts etcd-1").split()[0]
    for service, expected in (("namenode-1", "yes"), ("datanode-1", "no")):
        machine.expect(f"{COMPOSE} exec {service} timeout 3 bash -c ': </dev/tcp/{address}/2379' && echo yes || echo no", expected)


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
