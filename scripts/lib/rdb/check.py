"""The scenarios of scripts/checks/rdb for `annulet import --check`."""
import re

from ..processes import free_port
from .setup import ended, expect


def check(setup, url):
    """Returns the report of a check that cannot reach annulet."""
    return ended(setup.start("import", "--check", url, port=free_port()))


def lacking_commands(setup):
    """The check needs only INFO, and names exactly the commands of the source that annulet refuses."""
    source = setup.redis()
    source.query("ACL", "SETUSER", "check", "on", ">pass", "+info")
    url = source.url.replace("//", "//check:pass@")
    traffic = ["MSET a secret b secret", "RENAME a c", "EVAL redis.call('get','c') 0", "SORT l BY weight*", "BRPOP l m 0.01"]
    source.pipeline([command.split() for command in traffic])
    report = check(setup, url)
    expect(("annulet lacks none of them" in report, "secret" in report), (True, False))

    source.pipeline([["SWAPDB", 0, 1]] * 2)
    expect(re.findall(r"^  (\S+) \((.*?)\)", check(setup, url), re.MULTILINE), [("SWAPDB", "2 calls")])
    source.query("ACL", "SETUSER", "check", "-info")
    setup.run("import", "--check", url, fails_with=["NOPERM"])


def check_cluster(setup, nodes):
    """The check adds up the calls on all primaries of a Redis Cluster."""
    for node in nodes:
        node.query("PFSELFTEST")
    expect(re.findall(r"PFSELFTEST \((\d+) calls", check(setup, nodes[0].url)), [str(len(nodes))])
