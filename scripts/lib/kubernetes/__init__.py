"""A private Kubernetes of one node, and releases of the chart in it."""
import base64
import collections
import contextlib
import http.client
import json
import os
import pathlib
import shutil
import ssl
import subprocess
import tempfile
import threading
import time

from .. import ROOT, TARGET, containers, programs, require, wait_until
from ..processes import run
from ..resp import Connection

CLIENT_PORT = 7001
CHART = ROOT / "config" / "helm" / "annulet"
STATE = TARGET / "kubernetes"
TIMEOUT_S = 300
# The name of each release in its own namespace, and so the prefix of its objects.
NAME = "annulet"
CONDA_PACKAGES = {
    **dict.fromkeys(["kube-apiserver", "kube-controller-manager", "kube-scheduler", "kube-proxy", "kubelet"], "kubernetes-server=1.34.3"),
    "kubectl": "kubernetes-client=1.34.3", "helm": "kubernetes-helm=4.2.0", "coredns": "coredns=1.8.4",
}
DEBIAN_PACKAGES = "containerd runc containernetworking-plugins iptables conntrack iproute2 buildah debootstrap"
# This Kubernetes enforces no limits, and the pods of several releases have to fit on a small machine.
TEST_VALUES = {"image.repository": containers.REPOSITORY, "datanode.settings.maxmemory": "256mb",
               "datanode.resources": None, "namenode.resources": None}
# A change of an object: when it was seen by the monotonic clock, the object's name, and the length of the object as JSON.
Write = collections.namedtuple("Write", "time name bytes")


def is_running():
    """Whether this process was started by `run_in_cluster`."""
    return os.environ.get("KUBECONFIG") == str(STATE / "kubeconfig")


def find_programs():
    """The paths of the programs of Kubernetes, by name. Raises `Unavailable` if it cannot run here."""
    containers.require_root()
    for program in ("containerd", "runc", "/usr/lib/cni/bridge", "iptables", "conntrack", "ip", "buildah", "debootstrap"):
        programs.installed(program, DEBIAN_PACKAGES)
    return {"etcd": programs.etcd(), **{name: programs.from_conda_forge(name, package) for name, package in CONDA_PACKAGES.items()}}


def run_in_cluster(argv, paths, binaries):
    """Runs a command beside a new Kubernetes that has an image of each of `binaries`, by tag; returns its exit code."""
    shutil.rmtree(STATE, ignore_errors=True)
    images = [containers.base_image(), *(containers.build_image(binary, tag) for tag, binary in binaries.items())]
    for folder, links in (("bin", paths), ("images", {image.name: image for image in images})):
        (STATE / folder).mkdir(parents=True)
        for name, target in links.items():
            (STATE / folder / name).symlink_to(target)
    environment = {**os.environ, "PATH": f"{STATE / 'bin'}:{os.environ['PATH']}"}
    return subprocess.call([pathlib.Path(__file__).with_name("cluster"), STATE, *argv], env=environment)


def poll(what, condition):
    """Waits until `condition()` is true, asking once a second. Raises `Failed` after `TIMEOUT_S`."""
    require(wait_until(condition, TIMEOUT_S, interval_s=1), f"timed out waiting until {what}")


def find_processes(*fields):
    """The ids of the processes that have all of `fields` among their arguments and variables."""
    found = []
    for process in pathlib.Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            if set(fields) <= set(((process / "cmdline").read_text() + (process / "environ").read_text()).split("\0")):
                found.append(int(process.name))
    return found


def metrics(host, port):
    """The page /metrics of a pod without TLS."""
    connection = http.client.HTTPConnection(host, port, timeout=20)
    connection.request("GET", "/metrics")
    return connection.getresponse().read().decode()


class Release:
    """A release of the chart, in a namespace of its own that enforces the pod security level `restricted`.

    `values` maps paths such as "tls.enabled" to values. A pod is named without the prefix, as in "datanode-0".
    """

    def __init__(self, namespace):
        self.namespace, self.values = namespace, dict(TEST_VALUES)
        labels = {f"pod-security.kubernetes.io/{mode}": "restricted" for mode in ("enforce", "warn")}
        objects = [{"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": namespace, "labels": labels}}]
        for pod in (f"{component}-{ordinal}" for component in ("datanode", "namenode") for ordinal in range(5)):
            # Like a new disk, a local volume belongs to root until the kubelet applies fsGroup.
            folder = STATE / "volumes" / namespace / pod
            (folder / "lost+found").mkdir(parents=True)
            on_this_node = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}
            objects.append({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": f"{namespace}-{pod}"}, "spec": {
                "capacity": {"storage": "8Gi"}, "accessModes": ["ReadWriteOnce"], "local": {"path": str(folder)},
                "claimRef": {"namespace": namespace, "name": f"data-{NAME}-{pod}"},
                "nodeAffinity": {"required": {"nodeSelectorTerms": [on_this_node]}}}})
        self.create(json.dumps({"apiVersion": "v1", "kind": "List", "items": objects}))

    def kubectl(self, *words):
        return run(["kubectl", "--namespace", self.namespace, *words])

    def create(self, manifest, *flags):
        """Runs `kubectl create` on a text."""
        with tempfile.NamedTemporaryFile("w") as file:
            print(manifest, file=file, flush=True)
            return self.kubectl("create", *flags, "--filename", file.name)

    def get(self, *words):
        return json.loads(self.kubectl("get", *words, "--output", "json"))

    @contextlib.contextmanager
    def watch(self, resource):
        """Yields a list that gets a `Write` for each change of an object of this kind."""
        def read():
            for line in process.stdout:
                writes.append(Write(time.monotonic(), json.loads(line)["metadata"]["name"], len(line)))

        writes = []
        argv = ["kubectl", "--namespace", self.namespace, "get", resource, "--watch-only", "--output", r'jsonpath={@}{"\n"}']
        with subprocess.Popen(argv, stdout=subprocess.PIPE) as process:
            reader = threading.Thread(target=read)
            reader.start()
            try:
                yield writes
            finally:
                process.kill()
                reader.join()

    def helm(self, command, values, *flags):
        """Runs a command of Helm on the chart, with `values` in addition to those of the release."""
        settings = [f"--set-json={path}={json.dumps(value)}" for path, value in {**self.values, **values}.items()]
        return run(["helm", command, NAME, CHART, "--namespace", self.namespace, *settings, *flags])

    def upgrade(self, values, *flags):
        """Installs or upgrades the release, and waits until it is settled."""
        self.helm("upgrade", values, "--install", *flags)
        self.values.update(values)
        self.settle()

    def scale(self, count):
        self.kubectl("scale", "statefulset", f"{NAME}-datanode", "--replicas", count)
        self.settle()

    def settle(self):
        """Waits until the wanted pods are up to date and ready, they are the only members, and no slot migrates."""
        def is_rolled_out(stateful_set):
            status, wanted = stateful_set["status"], stateful_set["spec"]["replicas"]
            return (status.get("observedGeneration") == stateful_set["metadata"]["generation"]
                    and all(status.get(field, 0) == wanted for field in ("replicas", "readyReplicas", "updatedReplicas")))

        poll("all pods are ready", lambda: all(map(is_rolled_out, self.get("statefulsets")["items"])))
        if members := sum(name.startswith("datanode") for name in self.pods()):
            self.admin("status", "--wait", "--members", members, "--timeout", TIMEOUT_S)

    def pods(self):
        pods = self.get("pods", "--selector", "app.kubernetes.io/name=annulet")["items"]
        return {pod["metadata"]["name"].removeprefix(f"{NAME}-"): pod for pod in pods}

    def pid(self, pod):
        """The id of the server process in a pod."""
        [pid] = find_processes(pod.split("-")[0], f"POD_IP={self.pods()[pod]['status']['podIP']}")
        return pid

    def admin(self, *words):
        """The output of a subcommand of annulet."""
        return self.kubectl("exec", f"{NAME}-namenode-0", "--", "annulet", *words)

    def secret(self, name):
        return {key: base64.b64decode(value).decode() for key, value in self.get("secret", name)["data"].items()}

    def connector(self, pod=None):
        """A function that connects to the client port of the Service, or of one pod, with the credentials of this moment."""
        host = self.pods()[pod]["status"]["podIP"] if pod else self.get("service", NAME)["spec"]["clusterIP"]
        password = self.secret(self.values.get("auth.existingSecret", NAME))["password"]
        ca = self.values.get("tls.enabled") and self.secret(self.values.get("tls.existingSecret", f"{NAME}-tls"))["ca.crt"]
        context = ca and ssl.create_default_context(cadata=ca)

        def connect():
            connection = Connection(CLIENT_PORT, timeout_s=20, host=host, tls=context, server_name=f"{NAME}.{self.namespace}.svc")
            connection.query("AUTH", password)
            return connection

        return connect

    def diagnosis(self):
        """The pods and the ends of their logs."""
        return self.kubectl("get", "pods", "--output", "wide") + self.kubectl(
            "logs", "--selector", "app.kubernetes.io/name=annulet", "--prefix", "--tail", 15, "--ignore-errors")
