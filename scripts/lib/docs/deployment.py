"""Follows docs/deployment.md with TLS: sets up three machines, imports a Redis that takes writes, and switches a machine off.

`scripts/package machines` tests the same recipe without TLS, and with more failures. It runs the `sh` blocks of the recipe.
The `bash` blocks are the steps that it leaves out.
"""
import contextlib
import re
import time

from .. import ROOT, Failed, require
from ..package import debian, lan, three_machines
from ..package.machine import KEYS, documented_commands, nspawn, root_with
from ..processes import Processes

PAGE = "deployment.md"


class TlsCluster(three_machines.Cluster):
    """The cluster of the recipe, including the optional step that creates the TLS certificate."""

    def set_up(self):
        _build, create_certificate, _copy = re.findall(r"```bash\n(.*?)```", (ROOT / "docs" / PAGE).read_text(), re.DOTALL)
        self._make_credentials += create_certificate
        super().set_up()

    def shell(self, commands):
        """Runs commands in the shell that the last step of the recipe prepares."""
        return self.servers[1].shell(self._check.partition("\n\n")[0] + "\n" + commands)

    def start_redis(self):
        """Returns a new machine that runs Redis."""
        server = self._new_server("10.0.0.9")
        # Debian's redis-check-rdb acts as the server when it is called by that name.
        server.shell("ln -s /usr/bin/redis-check-rdb redis-server; ./redis-server --protected-mode no --daemonize yes")
        return server


def check(annulet):
    template = root_with(("iproute2", "curl"), cached=("etcd-server", "etcd-client"))
    nspawn()
    with Processes() as processes:
        package = debian.build(annulet, processes.folder())
        with lan.enter(), contextlib.ExitStack() as stack:
            cluster = TlsCluster(stack, processes, template, package)
            try:
                cluster.set_up()
                cluster.wait_until_whole()
                require("PONG" not in cluster.shell("redis-cli -h 10.0.0.2 -p 7001 ping || true"), "a node answers without TLS")
                _import(cluster)
                _lose_a_machine(cluster)
            except Failed:
                print(cluster.logs())
                raise


def _import(cluster):
    check_source, start_import = documented_commands("Import your Redis", PAGE)
    redis = cluster.start_redis()
    redis.write_keys("redis-cli")
    print(cluster.shell(f"{check_source.strip()} --duration 1"))
    # The greeting reaches Redis after the snapshot. Job control lets a background process receive SIGINT.
    print(cluster.shell(f"""set -m
        {start_import.strip()} --duration 1 >import.log 2>&1 &
        trap 'cat import.log' EXIT
        until grep -q 'lag ' import.log; do kill -0 $!; sleep 0.2; done
        env -u REDISCLI_AUTH redis-cli -h {redis.address} set greeting imported
        kill -INT $!
        wait $!"""))


def _lose_a_machine(cluster):
    read, wait_for_recovery = documented_commands("Test the loss of a machine", PAGE)
    cluster.servers[0].switch_off()
    # The page promises that this time is enough.
    time.sleep(three_machines.FAILOVER_S)
    print(output := cluster.shell(read))
    require(output.split()[:2] == ["imported", str(KEYS + 1)], "imported keys are missing after the loss of a machine")
    cluster.servers[0].switch_on()
    cluster.shell(wait_for_recovery)
