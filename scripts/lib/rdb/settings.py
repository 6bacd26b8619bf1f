"""Scenarios in which the settings of a real server are carried over: by its redis.conf, or by the list that an import prints."""
from .. import Failed, programs, resp
from ..processes import free_port
from ..servers import free_node_ports
from .setup import ended, expect


def expect_in(text, *parts):
    if missing := [part for part in parts if part not in text]:
        raise Failed(f"{missing} should be in:\n{text}")


def start_node(setup, *words):
    process = setup.processes.start([setup.binary, *words])
    process.wait_for("open its ports", lambda: "redis-cli -" in process.output())
    return process


def debian_redis_conf(setup):
    """Debian's redis.conf starts a node in the directory of a Redis. The node names the dump.rdb there, and keeps its keys."""
    source = setup.redis()
    source.pipeline([["SET", "key", "value"], ["SAVE"]])
    dump = source.rdb.read_bytes()
    namenode, [port] = f"127.0.0.1:{free_port()}", free_node_ports(1)
    setup.processes.start([setup.binary, "namenode", "--listen", namenode, "--data-dir", setup.folder])
    words = ["datanode", "--config", programs.debian_redis_conf(), "--dir", source.rdb.parent, "--port", port, "--namenode", namenode]
    node = start_node(setup, *words)
    expect_in(node.output(), "no effect: daemonize, pidfile", f"annulet restore {source.rdb}")
    ended(setup.start("restore", source.rdb, port=port))
    node.terminate()
    ended(node)
    start_node(setup, *words)
    replies = resp.Connection(port).pipeline([["GET", "key"], ["CONFIG", "GET", "maxmemory-policy"]])
    expect((replies, source.rdb.read_bytes()), ([b"value", [b"maxmemory-policy", b"noeviction"]], dump))
    for db, policy in [(0, b"allkeys-lru"), (1, b"noeviction")]:
        resp.Connection(port).pipeline([["SELECT", db], ["CONFIG", "SET", "maxmemory-policy", policy]])
        expect(resp.Connection(port).pipeline([["SELECT", 1 - db], ["CONFIG", "GET", "maxmemory-policy"]])[1][1], policy)


def rewritten_redis_conf(setup):
    """A file that CONFIG REWRITE has written starts a cluster in which an import finds no differences."""
    path, source_port, [port] = setup.folder / "redis.conf", free_port(), free_node_ports(1)
    path.write_text(f"port {source_port}\nbind 127.0.0.1\ndir {setup.folder}\nappendonly yes\nrepl-diskless-sync-delay 0\n")
    server = setup.processes.start([setup.program, path])
    server.wait_for("accept clients", lambda: "Ready to accept" in server.output())
    changes = ["requirepass", 'a "b"', "maxmemory", "1gb", "maxmemory-policy", "volatile-lfu", "notify-keyspace-events", "Exg",
               "slowlog-max-len", 7, "maxclients", 100]
    resp.Connection(source_port).pipeline([["CONFIG", "SET", *changes], ["CONFIG", "REWRITE"]])
    start_node(setup, "dev", "--config", path, "--nodes", 1, "--port", port, "--dashboard-listen", "off")
    env = {"ANNULET_SOURCE_PASSWORD": 'a "b"', "ANNULET_DATANODE__REQUIREPASS": 'a "b"'}
    expect_in(ended(setup.start("import", f"redis://127.0.0.1:{source_port}", "--once", env=env, port=port)), "match those of annulet")


def listed_differences(setup):
    """An import lists the users and settings that differ, without any password. It also runs if it may not read them."""
    source = setup.redis("--timeout", 77, "--appendonly", "yes")
    for connection, word in [(source, "sesame"), (setup.connect(), "other")]:
        connection.pipeline([["ACL", "SETUSER", "equal", "on", ">sesame", "~a:*", "+@read"],
                             ["ACL", "SETUSER", "app", "on", f">{word}", f"~{word}"]])
    source.pipeline([["ACL", "SETUSER", "copy", "on", ">sesame", "+psync", "+replconf", "+info"],
                     ["CONFIG", "SET", "requirepass", "sesame"]])
    setup.connect().pipeline([["ACL", "SETUSER", "extra", "on", "nopass"]])
    env = {"ANNULET_SOURCE_PASSWORD": "sesame"}
    output = setup.run("import", source.url, "--once", env=env)
    expect_in(output, "user copy: is missing", "user default: needs a password", "user app: has different passwords",
              "user app: has different permissions", 'timeout: "77" at the source, "0" in annulet',
              'persistence: "log with fsync everysec"', "user extra: exists only in annulet",
              ' maxmemory-policy: "noeviction" at the source, "volatile-lru" in annulet', '"CONFIG SET maxmemory-policy noeviction"')
    expect([word for word in ["sesame", "equal", "unsharded-maxmemory-policy", "#"] if word in output], [])
    output = setup.run("import", source.url.replace("//", "//copy@"), "--once", env=env)
    expect_in(output, "users were not compared", "settings were not compared")
