"""CLIENT TRACKING: a client has the same invalidations by the time that a writer on any node has its reply."""
from ... import resp
from . import writes
from .comparison import words_of

OPTIONS = ["BCAST", "OPTIN", "OPTOUT", "NOLOOP", "PREFIX a", "PREFIX ab", "PREFIX b", "BCAST PREFIX c", "REDIRECT 987654321",
           "REDIRECT x", "PREFIX", "nosuch"]
SCRIPT = "EVAL \"return redis.call('GET', '{w}b')\" 1 {w}a"
READS = [["GET {w}a"], ["MGET {w}a c d"], ["STRLEN c", "EXISTS d"], ["GETEX c"], ["MULTI", "GET c", "MGET {w}a d", "EXEC", "GET {w}b"],
         ["MULTI", "GET c", "DISCARD", "GET d"], ["PING", "GET c"], ["nosuch", "GET c"], ["CLIENT GETREDIR", "GET c"], [SCRIPT],
         [SCRIPT, "GET c"], ["MULTI", SCRIPT, "GET c", "EXEC"], ["XREAD BLOCK 1 STREAMS c 0"], ["SELECT 1", "GET c", "SELECT 0"],
         ["GET c", "CLIENT TRACKING OFF"], ["GET c", "RESET", "HELLO 3"], ["GET c", "SET c 1"], ["MULTI", "GET c", "SET c 1", "EXEC"],
         ["MULTI", "GET c", "CLIENT CACHING YES", "GET d", "EXEC", "GET {w}a"]]
MODES = [["ON"], ["ON OPTIN"], ["ON OPTIN", "CLIENT CACHING YES"], ["ON OPTOUT"], ["ON OPTOUT", "CLIENT CACHING NO"], ["ON BCAST"],
         ["ON BCAST PREFIX {w} PREFIX d"], ["ON BCAST NOLOOP"]]
CHANGE = ["MSET {w}a 1 {w}b 1 c 1 d 1"]


def run(comparison, random):
    for _ in range(300):
        commands = [random_command(random) for _ in range(4)] + ["CLIENT TRACKINGINFO", "CLIENT GETREDIR", "CLIENT TRACKING OFF"]
        comparison.same(*commands)
    for (mode, *caching) in MODES:
        for reads in READS:
            compare(comparison, mode, caching + reads, CHANGE)
    for command in writes.commands_for(comparison.oracle_name):
        change = writes.prefixed("{w}", random.choice([[command], ["MULTI", command, "EXEC"], [writes.in_script(command)]]))
        compare(comparison, "ON", writes.prefixed("{w}", [f"EXISTS {' '.join(writes.KEYS)}"]), change)
        compare(comparison, "ON BCAST NOLOOP", change, [])
    for change in [["FLUSHDB"], ["FLUSHALL"]] + [["MULTI", "FLUSHDB", "EXEC"]] * comparison.unsharded:
        compare(comparison, "ON", ["GET c"], change)
    for index in (1, 2):
        for version in (2, 3):
            comparison.case(f"REDIRECT to client {index} in RESP{version}", lambda clients: redirect(clients, index, version))


def random_command(random):
    options = " ".join(random.sample(OPTIONS, random.randrange(3)))
    return random.choice([f"CLIENT TRACKING ON {options}"] * 5 + [f"CLIENT TRACKING OFF {options}", "CLIENT TRACKING maybe", "PING",
                          "CLIENT CACHING YES", "CLIENT CACHING NO", "CLIENT CACHING maybe"])


def compare(comparison, mode, own, other):
    """A new tracker sends the commands of `own`, and then another client those of `other`, twice."""

    def observe(clients):
        tracker, writer = resp.Connection(clients[comparison.cases % 2].connection.port), clients[2 + comparison.cases // 2 % 2]
        setup = writes.prefixed("{w}", [f"DEL @a @b c d {' '.join(writes.KEYS)}", *writes.SETUP])
        writer.run(*setup)
        seen = [invalidated(tracker, ["HELLO 3", f"CLIENT TRACKING {mode}", *own])]
        for commands in (other, CHANGE):
            writer.run("PING", *commands)
            seen.append(invalidated(tracker, []))
        tracker.close()
        return seen

    comparison.case(f"TRACKING {mode}; {own}; another client: {other}", observe)


def invalidated(connection, commands):
    """Sends commands one by one, and returns the keys of all invalidations up to a PING after them."""
    keys = set()
    for command in [*commands, "PING"]:
        connection.send([words_of(command)])
        while (reply := connection.reply())[:1] == b">":
            keys.update(resp.items(resp.items(b"*" + reply[1:])[1]) or [b"all"])
    return sorted(keys)


def redirect(clients, index, version):
    tracker, target = (resp.Connection(clients[at].connection.port) for at in (0, index))
    for connection in (tracker, target):
        connection.call("HELLO", version)
    target_id = target.query("CLIENT", "ID")
    seen = [target.call("SUBSCRIBE", "__redis__:invalidate"), tracker.call("CLIENT", "TRACKING", "ON", "REDIRECT", target_id)]
    for key, change in (("c", "SET c 1"), ("d", "SET d 1"), ("c", "FLUSHALL")):
        tracker.call("GET", key)
        clients[3].run(change)
        seen.append(target.reply())
    seen.append(tracker.query("CLIENT", "GETREDIR") == target_id)
    tracker.close()
    target.close()
    return seen
