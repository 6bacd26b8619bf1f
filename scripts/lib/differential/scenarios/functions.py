"""Functions: what a library may do while it loads, flags, replacements, DUMP and RESTORE in both directions, and a full node."""
from . import memory, scripts

HEADS = ["", "#!", "#!lua name=l ", "#!lua\n", "#!LUA NAME=l\n", "#!lua  name='l' \r\n", '#!lua name="l"\n', "#!lua name=\n",
         "#!lua name=a-b\n", "#!lua name=a name=b\n", "#!lua name=l flags=no-writes\n", "#!python name=l\n", "#! name=l\n"]
ARGUMENTS = """
(); ('f'); ('f', f); ('F', f); (1, f); ({}, f); ('f', 1); ('f', f, 1); ('', f); ('a b', f); {}; {function_name = 'f'}; {callback = f}
{function_name = f, callback = f}; {function_name = 'f', callback = 1}; {FUNCTION_NAME = 'f', Callback = f}
""".strip().replace("\n", "; ").split("; ")
FIELDS = ["description = 'a :\\n\\255'", "description = ''", "description = {}", "other = 1", "1", "flags = 1", "flags = {}", "flags = {1}",
          "flags = {''}", "flags = {'unknown'}", "flags = {'NO-WRITES'}", "flags = {'no-writes,allow-oom'}",
          "flags = {'allow-cross-slot-keys', 'no-cluster', 'allow-stale', 'allow-oom', 'no-writes'}"]
PRELUDES = ["a = 1", "redis.a = 1", "redis = 1", "(", "return", "redis.call('PING')", "redis.setresp(3)", "redis.log(redis.LOG_DEBUG, 'a')",
            "redis.register_function('f', function() end)",
            *(f"local a = {it}"
              for it in ("math", "string", "cjson", "pairs", "type", "_G", "KEYS", "('a'):rep(2)", "redis.REDIS_VERSION"))]
FLAGS = ["", "'no-writes'", "'allow-oom'", "'no-writes', 'allow-oom'"]
REQUESTS = """
FCALL F 0; FCALL f; FCALL f x; FCALL f -1; FCALL f 2 k; FCALL none 0; FUNCTION; FUNCTION NONE; FUNCTION KILL; FUNCTION KILL x
FUNCTION STATS; FUNCTION LIST WITHCODE; FUNCTION LIST LIBRARYNAME L*; FUNCTION LIST LIBRARYNAME x; FUNCTION LIST LIBRARYNAME
FUNCTION LIST WITHCODE WITHCODE; FUNCTION DELETE none; FUNCTION DELETE l; FUNCTION FLUSH ASYNC; FUNCTION FLUSH x
FUNCTION FLUSH SYNC x; FUNCTION LOAD x y; FUNCTION RESTORE x; FUNCTION RESTORE 0123456789abc FLUSH; SCRIPT FLUSH; FLUSHALL
""".strip().replace("\n", "; ").split("; ")


def library(body, name="l", function="f", flags="", prelude=""):
    return (f"#!lua name={name}\n{prelude} redis.register_function{{function_name = '{function}', flags = {{{flags}}},"
            f" callback = function(KEYS, ARGV) {body} end}}")


def load(code):
    return ["FUNCTION", "LOAD", "REPLACE", code]


def run(comparison, _random):
    arguments = ARGUMENTS + [f"{{function_name = 'f', callback = f, {field}}}" for field in FIELDS]
    for code in [*(head + "redis.register_function('f', function() end)" for head in HEADS), "#!lua name=l\n",
                 *(f"#!lua name=l\nlocal function f() return 1 end redis.register_function{it}" for it in arguments),
                 *(library("return a", prelude=it) for it in PRELUDES[:-1]), library("", prelude=PRELUDES[-1])]:
        # Valkey 9.1.0 crashes when a library logs while it loads.
        if "redis.log" not in code or "valkey" not in comparison.oracle_name:
            comparison.same(load(code), "FUNCTION LIST", "FCALL f 0", "FUNCTION FLUSH")
    # Only scripts have this function in Redis.
    results = [it for it in scripts.RESULTS if "replicate_commands" not in it]
    for result in [*results, "redis.register_function('g', type)", "early.register_function('g', type)", "_G.KEYS"]:
        comparison.same(load(library(f"return {result}", prelude="local early = redis")), "SET {k} 1", "FCALL f 1 {k} a b")
    for code in (library(body, flags=flags) for body in scripts.BODIES for flags in FLAGS):
        comparison.same(load(code), "FCALL f 1 {k}", "FCALL_RO f 1 {k}", "MULTI", "FCALL f 1 {k}", "FUNCTION FLUSH", "EXEC", "GET {k}")
    for request in REQUESTS:
        comparison.same(load(library("return 1")), request, "FCALL f 0")
    comparison.case("RESP3", lambda clients: clients[1].run("HELLO 3", "FUNCTION LIST", "FUNCTION STATS", "HELLO 2")[1:3])
    replacements(comparison)
    on_a_full_node(comparison)
    comparison.same("FUNCTION FLUSH")


def replacements(comparison):
    for name, function in ["lf", "lg", "mf", "mF", "mg"]:
        code = library(f"return '{'long' * 50}'", name, function)
        comparison.same("FUNCTION FLUSH", load(code))
        payloads = [clients[0].connection.query("FUNCTION", "DUMP") for clients in (comparison.ours, comparison.theirs)]
        restores = [["FUNCTION", "RESTORE", payload, *policy.split()]
                    for payload in payloads for policy in ("", "APPEND", "REPLACE", "FLUSH", "x", "FLUSH x")]
        for change in (["FUNCTION", "LOAD", code], load(code), load(code + "("), *restores):
            comparison.same("FUNCTION FLUSH", load(library("return 1")), change, "FCALL f 0", "FCALL g 0")


def on_a_full_node(comparison):
    codes = [library(f"return redis.call('{command}', KEYS[1])", f"l{command}{number}", f"{command}{number}", flags)
             for command in ("GET", "INCR") for number, flags in enumerate(FLAGS[:3])]
    comparison.same("CONFIG SET maxmemory-policy noeviction", *map(load, codes))
    for clients in (comparison.ours, comparison.theirs):
        memory.fill(clients[0])
    for call in (f"FCALL {name} 1 {{m}}n" for name in ("GET0", "GET1", "GET2", "INCR0", "INCR2")):
        comparison.same(call)
        comparison.case(f"full, in MULTI: {call}", lambda clients: clients[1].run("MULTI", "DEL {m}n", call, "EXEC", "GET {m}n")[3:])
    comparison.same("CONFIG SET maxmemory 0")
