"""Users with random rules: how they are listed, what they may run, and what the ACL log says."""
from . import writes
from .. import compare
from ... import resp

USERS, REQUESTS_PER_USER = 120, 25
PERMISSIONS = """+@all allcommands -@all +@read +@write -@write -@dangerous +@string -@fast +@pubsub -@slow +@keyspace +GET -get +set -del
    +client -client +client|setname -client|id +select|0 -select +object|encoding +publish -debug +psync -monitor
    ~* ~{a}* ~{a}s ~{a}[lh] %R~* %W~{a}* %R~{a}* %w~{a}? %RW~{a}n resetkeys resetkeys &* &news &n* resetchannels resetchannels""".split()
FLAGS = ["on", "off", "nopass", ">one", ">two", "<one", "resetpass", "#" + "ab" * 32, "!" + "ab" * 32, "reset", "clearselectors", ""]
WRONG = ["+nosuch", "+@nosuch", "-select|0", "+client|nosuch", "+config|get|x", "+get|", "%X~a", "%~a", "#ab", "(+get", "(on)", "~a b",
         "word"]
READS = ["GET @s", "STRLEN @s", "EXISTS @s @l", "MGET @s other{a}", "SET @s v GET", "LRANGE @l 0 1", "TYPE @h", "OBJECT ENCODING @n",
         "BITFIELD @s GET u8 0", "PUBLISH news x", "PUBLISH nope x", "PUBLISH other x"]
ONLY_CHECKED = ["SELECT 0", "SELECT 1", "CLIENT ID", "CLIENT SETNAME x", "SUBSCRIBE news other", "PSUBSCRIBE n*", "PSUBSCRIBE ne*",
                "WATCH @s", "FLUSHALL", "AUTH x", "BLPOP @l 0", "EVAL x 1 @s", "EVAL_RO x 1 @s", "GET", "NOSUCH"]


def run(comparison, random):
    def exactly(*words):
        """Compares a reply with the full text of an error."""
        index, request = comparison.cases % 2, [word.encode() for word in words]
        comparison.case(f"{' '.join(words)} after {history}", lambda clients: compare.pipeline(clients[index].connection, [request]))

    def rule():
        selector = f"({' '.join(random.choices(PERMISSIONS, k=3))})"
        kinds = [[random.choice(PERMISSIONS)], [random.choice(FLAGS)], [selector], selector.split(), [random.choice(WRONG)]]
        return random.choices(kinds, [30, 6, 2, 2, 1])[0]

    for _ in range(USERS):
        history = []
        for _ in range(4):
            history.append([word for _ in range(3) for word in rule()])
            exactly("ACL", "SETUSER", "u", *history[-1])
        # Valkey 9.1 lists permissions for databases, too.
        if comparison.oracle_name.startswith("redis"):
            exactly("ACL", "GETUSER", "u")
            exactly("ACL", "LIST")
        requests = writes.prefixed("{a}", random.sample([*writes.COMMANDS, *READS, *READS], REQUESTS_PER_USER))
        for request in requests + writes.prefixed("{a}", ONLY_CHECKED):
            exactly("ACL", "DRYRUN", "u", *request.split())
        exactly("ACL", "SETUSER", "u", "(+eval +multi +exec ~*)", *random.choice([[], ["on", ">one"], ["on", ">one"]]))
        comparison.case(f"as the user after {history}: {requests[:5]}", lambda clients: run_as_user(clients[2], requests[:5]))
        exactly("ACL", "DELUSER", "u", "nobody")
    comparison.case("a permission is lost between MULTI and EXEC", lost_in_transaction)


def run_as_user(client, requests):
    """Returns the replies to requests that are sent directly, in a transaction and in a script, and then the ACL log."""
    client.run("FLUSHDB", *writes.prefixed("{a}", writes.SETUP), "ACL LOG RESET")
    replies = client.run("AUTH u one")
    for request in requests:
        script = ["EVAL", "return {redis.acl_check_cmd(unpack(ARGV)), redis.pcall(unpack(ARGV))}", 1, "{a}", *request.split()]
        replies += client.run(request, "MULTI", request, "EXEC", script)
    log = client.run("AUTH default any", "ACL LOG 100")[1]
    # The later fields are times and addresses.
    return [*replies, [resp.items(entry)[:10] for entry in resp.items(log) or []]]


def lost_in_transaction(clients):
    admin, client = clients[:2]
    admin.run("FLUSHDB", "ACL SETUSER u on nopass ~* +@all")
    replies = client.run("AUTH u any", "MULTI", "INCR {a}n", "SET {a}s 1", "ECHO x",
                         ["EVAL", "return redis.call('SET', KEYS[1], 1)", 1, "{a}s"])
    admin.run("ACL SETUSER u -set -echo")
    return replies + client.run("EXEC", "GET {a}s", "AUTH default any", "ACL DELUSER u")
