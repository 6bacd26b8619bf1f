"""Scripts: flags, the `redis` table, the conversion of replies, and the script cache."""
import hashlib

HEADS = ["", "#!lua\n", "#!lua \n", "#!lua flags=\n", "#!lua name=x\n", "#!python\n", "#!\n", " #!lua\n", "#!lua ",
         "#!lua flags=allow-oom flags=no-writes\n",
         *(f"#!lua flags={flags}\n" for flags in ("no-writes", "allow-oom", "allow-stale", "allow-cross-slot-keys", "unknown",
                                                  "no-writes,allow-oom", "no-writes,", "NO-WRITES"))]
BODIES = ["return redis.call('GET', KEYS[1])", "return redis.call('INCR', KEYS[1])", "return redis.pcall('DEL', KEYS[1])",
          "redis.call('INCR', KEYS[1]) error('late')", "return redis.call('PUBLISH', 'none', 1)",
          "return redis.call('PFCOUNT', KEYS[1] .. 'p')", "return ("]
RESULTS = """
nil; true; false; 3.99; -3.99; 2^53; 'a\\0b'; {1, nil, 3}; {1, {true, false, {}}}; {a = 1}; {ok = 'fine'}; {err = 'MINE text'}
{1, {err = 'MINE text'}}; {ok = 1}; {double = 1.5}; {double = 1/0}; {map = {a = 1}}; {set = {a = true}}; {big_number = '123'}
{verbatim_string = {format = 'txt', string = 'a'}}; function() end; 1, 2; KEYS; ARGV; undefined; _VERSION
redis.status_reply('a'); redis.error_reply('MINE text'); redis.error_reply('-MINE text'); redis.sha1hex(''); redis.sha1hex(1)
redis.sha1hex(); redis.call(); redis.pcall('nothing'); redis.pcall('GET'); redis.call('GET', {}); redis.call('MULTI')
redis.call('EVAL', 'return 1', 0); redis.call('SUBSCRIBE', 'a'); redis.call('PING'); redis.call('ECHO', 0.5); redis.call('ECHO', 2^40)
#redis.call('TIME'); redis.call('LPOP', KEYS[1]); redis.pcall('LPOP', KEYS[1]).err; redis.call('BLPOP', KEYS[1] .. 'n', 0)
type(redis.call('GET', KEYS[1] .. 'n')); redis.call('TYPE', KEYS[1]).ok; redis.setresp(4); redis.replicate_commands()
redis.set_repl(redis.REPL_ALL); redis.log(redis.LOG_DEBUG, 'a'); redis.log(9, 'a'); redis.acl_check_cmd('GET', 'a')
error({err = 'MINE text'}); rawset(_G, 'a', 1); setmetatable(_G, {}); loadstring('return 1')()
""".strip().replace("\n", "; ").split("; ")


def run(comparison, _random):
    for number, text in enumerate(head + body for head in HEADS for body in BODIES):
        key = f"{{{number}}}k"
        comparison.same(["EVAL", text, 1, key], ["EVAL_RO", text, 1, key], ["GET", key])
        comparison.same(["SCRIPT", "LOAD", text])
        if comparison.theirs[0].call("SCRIPT", "EXISTS", sha1(text)) == b"*1\r\n:0\r\n":
            comparison.case(f"EVALSHA after a refused SCRIPT LOAD {text!r}",
                            lambda clients: clients[0].run(["EVALSHA", sha1(text), 1, key]))
            continue
        comparison.same(["EVALSHA_RO", sha1(text), 1, key], "MULTI", ["EVALSHA", sha1(text), 1, key], ["GET", key], "EXEC")
    comparison.same("SET {k} 1")
    for protocol in (3, 2):
        for client in comparison.ours + comparison.theirs:
            client.call("HELLO", protocol)
        for result in RESULTS:
            comparison.same(*(["EVAL", f"redis.setresp({inner}) return {result}", 1, "{k}", "a"] for inner in (2, 3)))
    for load in (["SCRIPT", "LOAD", BODIES[1]], ["EVAL", BODIES[1], 1, "a"]):
        comparison.case(f"the cache after {load}", lambda clients: cache(clients, load))
    comparison.case("a loaded script after 1000 others", many_texts)


def cache(clients, load):
    """Returns what every client gets for keys of all nodes: after SCRIPT FLUSH, and after the command `load`."""
    uses = [["SCRIPT", "EXISTS", sha1(BODIES[1])], *(["EVALSHA", sha1(BODIES[1]), 1, key] for key in "abcdefgh")]
    seen = []
    for command in ("SCRIPT FLUSH", load):
        seen += clients[0].run(command) + [client.run(*uses) for client in clients]
    return seen


def many_texts(clients):
    clients[0].call("SCRIPT", "LOAD", "return 'loaded'")
    clients[1].run(*(["EVAL", f"return {number}", 1, "a"] for number in range(1000)))
    return [client.call("EVALSHA", sha1("return 'loaded'"), 1, "a") for client in clients]


def sha1(text):
    return hashlib.sha1(text.encode()).hexdigest()
