"""The clients that produce a history. Each one is a thread that stays with one DataNode and pauses between its requests."""
import collections
import contextlib
import functools
import itertools
import math
import random
import threading
import traceback
from collections.abc import Callable
from typing import Any

from .. import Failed, require
from . import from_unix, now
from .checker import ACCOUNTS, EVICTION_TOLERANT
from .cluster import CLIENT_PORT, CLUSTER_PORT
from .conditions import is_evictable
from .history import DISCONNECTED, OK, REFUSED, SHARDED_DATABASE, TIMEOUT, UNKNOWN, Key, Operation, Reply, parse_reply

MEAN_PAUSE_S = 0.12
# A client that gives up early closes its connection in the middle of a request, and goes on with other keys.
TIMEOUTS_S = (0.5, 3, 12)
CONNECT_TIMEOUT_S = 1
DATABASES = (SHARDED_DATABASE, 1, 2, 3)
# A workload uses one key for each entry at a time.
KEY_DATABASES = (*[SHARDED_DATABASE] * 5, *DATABASES)
# Keys are replaced after this time. That keeps values short, and preserves the traces of a write that arrives late.
KEY_LIFETIME_S = 8
BLPOP_TIMEOUT_S = 0.2
PIPELINE_LENGTH = 3
FINAL_READ_ATTEMPTS = 3
# A client of a hot key sends bursts of this many requests, with this pause between them. This share of the requests writes.
HOT_BURST = 15
HOT_PAUSE_S = 0.015
HOT_WRITE_SHARE = 0.01
# The cache has so many keys that a full node evicts the unpopular ones. No wrong clock reaches their expiry time.
CACHE_KEYS = 300
CACHE_VALUE_BYTES = 4000
CACHE_TIME_TO_LIVE_S = 30 * 24 * 3600
# The shortest and the longest life of a key whose expiry time is read. They lie around the offsets of wrong clocks.
DEADLINE_RANGE_S = (3, 24 * 3600)

APPEND_SCRIPT = "return redis.call('RPUSH', KEYS[1], ARGV[1])"
TRANSFER_SCRIPT = """
redis.call('DECRBY', KEYS[1], ARGV[1])
redis.call('INCRBY', KEYS[2], ARGV[1])
return redis.call('RPUSH', KEYS[3], ARGV[2])
"""


def accounts_of(key):
    """Returns the names of the accounts that belong to a ledger. They share its hash tag, if it has one."""
    return [f"{key.name}:{number}" for number in range(ACCOUNTS)]


def as_count(value):
    return int(value or 0)


def as_balances(values):
    return [as_count(value) for value in values]


def as_deadline(unix_ms):
    """Converts a reply to PEXPIRETIME."""
    return {-2: None, -1: math.inf}.get(unix_ms, from_unix(unix_ms / 1000))


def without_padding(value):
    return value and value.rstrip()


def unchanged(result):
    return result


def read_command(workload, key):
    """Returns the command that reads the whole state of a key, and the function that converts its result for the checker."""
    if workload in ("append", "queue"):
        return ["LRANGE", key.name, 0, -1], unchanged
    if workload == "deadline":
        return ["PEXPIRETIME", key.name], as_deadline
    return ["GET", key.name], {"counter": as_count, "register": unchanged, "cache": without_padding, "lock": bool, "expiry": bool}[workload]


def final_read(workload: str, key: Key) -> tuple[list[list[object]], Callable[[Any], object]]:
    """Returns the commands whose last reply is the final state of a key, and the function that converts that reply."""
    if workload == "transfer":
        commands = [["MULTI"], ["LRANGE", key.name, 0, -1], ["MGET", *accounts_of(key)], ["EXEC"]]
        return commands, lambda it: [it[0], as_balances(it[1])]
    command, convert = read_command(workload, key)
    return [command], convert


class Client:
    """Sends the requests of the workloads to one DataNode, and records them.

    On the client port it uses databases of both modes. On the cluster port it uses the sharded database, and gets MOVED for the keys
    of other nodes. There it never waits for another node, and keeps an owner busy that is cut off.
    """

    def __init__(self, load, node, port, seed):
        self._load = load
        self._node = node
        self._port = port
        self._random = random.Random(seed)
        self._connections = {}

    def repeat(self, step):
        """Calls a method of this class again and again until the load stops."""
        while not self._load.stopped.wait(self._random.uniform(0, 2 * MEAN_PAUSE_S)):
            if self._node.is_running():
                with contextlib.suppress(NotSent):
                    step(self)
        for database in list(self._connections):
            self._disconnect(database)

    def append(self):
        """Appends to a list by a command, a script, a transaction or a pipeline."""
        key = self._choose_key("append")
        value = self._load.unique_value()
        form = self._random.choice(("command", "script", "transaction", "pipeline"))
        if form == "command":
            self._run("append", key, "write", ["RPUSH", key.name, value], value)
        elif form == "script":
            self._run("append", key, "write", ["EVAL", APPEND_SCRIPT, 1, key.name, value], value)
        elif form == "transaction":
            self._run_transaction("append", key, [["RPUSH", key.name, value], ["LLEN", key.name]], value)
        else:
            values = [f"{value}.{index}" for index in range(PIPELINE_LENGTH)]
            exchanges = self._send(key, [["RPUSH", key.name, it] for it in values])
            for it, exchange in zip(values, exchanges, strict=True):
                self._record("append", key, "write", exchange, it, pipeline=value)

    def transfer(self):
        """Moves an amount between two accounts by a script or a transaction, or reads all balances."""
        key = self._choose_key("transfer")
        accounts = accounts_of(key)
        source, target = self._random.sample(range(ACCOUNTS), 2)
        amount = self._random.randint(1, 9)
        entry = f"{self._load.unique_value()},{source},{target},{amount}"
        form = self._random.choice(("script", "transaction", "read"))
        if form == "script":
            command = ["EVAL", TRANSFER_SCRIPT, 3, accounts[source], accounts[target], key.name, amount, entry]
            self._run("transfer", key, "write", command, entry)
        elif form == "transaction":
            commands = [["DECRBY", accounts[source], amount], ["INCRBY", accounts[target], amount], ["RPUSH", key.name, entry]]
            self._run_transaction("transfer", key, commands, entry)
        else:
            self._run("transfer", key, "balances", ["MGET", *accounts], convert=as_balances)

    def increment(self):
        """Increments a counter by INCR, or by WATCH and a transaction."""
        key = self._choose_key("counter")
        if self._random.random() < 0.7:
            self._run("counter", key, "write", ["INCR", key.name])
            return
        watch, read = self._send(key, [["WATCH", key.name], ["GET", key.name]])
        self._record("counter", key, "read", read, convert=as_count)
        if watch.reply.outcome == OK and read.reply.outcome == OK:
            count = as_count(read.reply.result) + 1
            self._run_transaction("counter", key, [["SET", key.name, count]], convert=lambda _: count)
        else:
            # The next transaction must not inherit the WATCH.
            self._disconnect(key.database)

    def overwrite(self):
        """Sets a register."""
        key = self._choose_key("register")
        value = self._load.unique_value()
        self._run("register", key, "write", ["SET", key.name, value], value)

    def push(self):
        """Pushes an element to a queue."""
        key = self._choose_key("queue")
        value = self._load.unique_value()
        self._run("queue", key, "write", ["RPUSH", key.name, value], value)

    def pop(self):
        """Pops an element from a queue, and waits briefly if the queue is empty."""
        key = self._choose_key("queue")
        self._run("queue", key, "pop", ["BLPOP", key.name, BLPOP_TIMEOUT_S], convert=lambda it: it and it[1])

    def acquire(self):
        """Tries to take a lock."""
        key = self._choose_key("lock")
        duration_ms = self._random.choice((300, 1000, 3000))
        self._run("lock", key, "acquire", ["SET", key.name, 1, "NX", "PX", duration_ms], duration_ms / 1000, convert=bool)

    def expire(self):
        """Sets a key with an expiry time if no client has tried that yet, and else reads the key."""
        key = self._choose_key("expiry")
        if self._load.claim(key):
            duration_ms = self._random.randint(200, 6000)
            self._run("expiry", key, "write", ["SET", key.name, 1, "PX", duration_ms], duration_ms / 1000)
        else:
            self._read("expiry", key)

    def use_deadline(self):
        """Sets a new key that lives for seconds to hours, or reads the expiry time of any such key."""
        keys = self._load.deadline_keys
        if keys and self._random.random() < 0.6:
            self._read("deadline", self._random.choice(keys))
            return
        key = Key(self._random.choice(DATABASES), f"deadline:{self._load.unique_value()}")
        duration_s = round(math.exp(self._random.uniform(*map(math.log, DEADLINE_RANGE_S))))
        self._run("deadline", key, "write", ["SET", key.name, 1, "EX", duration_s], duration_s)
        keys.append(key)

    def use_cache(self):
        """Sets or reads a register with a large value. A few keys are popular, and most are seldom used."""
        key = Key(SHARDED_DATABASE, f"cache:{int(CACHE_KEYS ** self._random.random())}")
        if self._random.random() < 0.6:
            self._read("cache", key)
            return
        value = self._load.unique_value()
        self._run("cache", key, "write", ["SET", key.name, value.ljust(CACHE_VALUE_BYTES), "EX", CACHE_TIME_TO_LIVE_S], value)

    def read(self):
        """Reads a list, a counter and a register. A client that only reads never waits behind a write of its own."""
        for workload in ("append", "counter", "register"):
            self._read(workload, self._choose_key(workload))

    def use_hot_key(self, index):
        """Reads a register many times and seldom sets it, so that near caches keep it."""
        key = Key(SHARDED_DATABASE, f"hot:{index}:{int(now() / KEY_LIFETIME_S)}")
        for _ in range(HOT_BURST):
            if self._load.stopped.wait(HOT_PAUSE_S):
                return
            if self._random.random() < HOT_WRITE_SHARE:
                value = self._load.unique_value()
                self._run("register", key, "write", ["SET", key.name, value], value)
            else:
                self._read("register", key)

    def _choose_key(self, workload):
        """Returns one of the present keys of a workload. Raises `NotSent` if the workload can use no database on this port."""
        def is_usable(database):
            if self._port == CLUSTER_PORT and database != SHARDED_DATABASE:
                return False
            settings = self._load.cluster.settings
            return workload in EVICTION_TOLERANT or not is_evictable(settings.full, workload, database, settings.switched)

        indexes = [index for index, database in enumerate(KEY_DATABASES) if is_usable(database)]
        if not indexes:
            raise NotSent
        index = self._random.choice(indexes)
        # The keys of a workload are replaced one after the other.
        generation = int(now() / KEY_LIFETIME_S + index / len(KEY_DATABASES))
        name = f"{workload}:{index}:{generation}"
        # No key group takes a key with a hash tag.
        return Key(KEY_DATABASES[index], name if index % 3 else f"{{{name}}}")

    def _read(self, workload, key):
        command, convert = read_command(workload, key)
        self._run(workload, key, "read", command, convert=convert)

    def _run(self, workload, key, kind, command, value=None, convert=unchanged):
        self._record(workload, key, kind, self._send(key, [command])[0], value, convert)

    def _run_transaction(self, workload, key, commands, value=None, convert=lambda results: results[-1]):
        # If MULTI failed within a pipeline, the commands would run one by one.
        if self._send(key, [["MULTI"]])[0].reply.outcome != OK:
            self._disconnect(key.database)
            return
        exchange = self._send(key, [*commands, ["EXEC"]])[-1]
        if exchange.reply.outcome == OK and exchange.reply.result is None:
            exchange = exchange._replace(reply=Reply(REFUSED, None, "EXECABORT (null reply)"))
        self._record(workload, key, "write", exchange, value, convert)

    def _record(self, workload, key, kind, exchange, value=None, convert=unchanged, pipeline=None):
        outcome, result, error = exchange.reply
        result = convert(result) if outcome == OK else None
        via = f"{self._node}:{exchange.port}"
        self._load.history.append(Operation(workload, key, kind, exchange.start, exchange.end, outcome, value, result, error, via,
                                            pipeline))

    def _send(self, key, commands):
        """Sends a pipeline and returns an `Exchange` for each command. Raises `NotSent` if no connection can be opened."""
        if key.database not in self._connections:
            try:
                self._connections[key.database] = self._load.cluster.connect(self._node, key.database, self._port, CONNECT_TIMEOUT_S)
            except (Failed, OSError):
                raise NotSent from None
        connection = self._connections[key.database]
        connection.socket.settimeout(self._random.choice(TIMEOUTS_S))
        exchanges = exchange_with(connection, commands)
        if exchanges[-1].reply.error in (TIMEOUT, DISCONNECTED):
            self._disconnect(key.database)
        return exchanges

    def _disconnect(self, database):
        if connection := self._connections.pop(database, None):
            connection.close()


class NotSent(Exception):
    """A request was not sent, because no connection could be opened or no key fits."""


# A `Reply`, with the times at which its request was sent and at which it arrived.
Exchange = collections.namedtuple("Exchange", "reply start end port")


def exchange_with(connection, commands):
    """Sends a pipeline and returns an `Exchange` for each command, also if the connection fails."""
    start = now()
    exchanges = []
    try:
        connection.send(commands)
        for _ in commands:
            raw = connection.reply()
            if not raw.endswith(b"\r\n"):
                raise ConnectionError("the connection ended within a reply")
            exchanges.append(Exchange(parse_reply(raw), start, now(), connection.port))
    except OSError as error:
        reply = Reply(UNKNOWN, None, TIMEOUT if isinstance(error, TimeoutError) else DISCONNECTED)
        exchanges += [Exchange(reply, start, now(), connection.port)] * (len(commands) - len(exchanges))
    return exchanges


# What the clients of each DataNode repeat, by port.
STEPS = {
    CLIENT_PORT: (Client.append, Client.append, Client.transfer, Client.transfer, Client.increment, Client.overwrite, Client.push,
                   Client.pop, Client.acquire, Client.expire, Client.use_deadline, Client.use_cache, Client.read),
    CLUSTER_PORT: (Client.append, Client.acquire, Client.use_cache, Client.read),
}
# Further clients of the client port, if the near cache is on. Each has one key at a time.
HOT_STEPS = tuple(functools.partial(Client.use_hot_key, index=index) for index in range(3))


class Load:
    """The clients of all DataNodes, and their common `history`."""

    def __init__(self, cluster, seed):
        self.cluster = cluster
        self.history = []
        self.deadline_keys = []
        self.stopped = threading.Event()
        self._values = itertools.count(1)
        self._claimed = set()
        self._claim_lock = threading.Lock()
        self._crashes = []
        self._threads = []
        for node, (port, steps) in itertools.product(cluster.nodes, STEPS.items()):
            hot_steps = HOT_STEPS if cluster.settings.near_cache and port == CLIENT_PORT else ()
            for index, step in enumerate(steps + hot_steps):
                client = Client(self, node, port, f"{seed} {node} {port} {index}")
                self._threads.append(threading.Thread(target=self._run_client, args=(client, step), daemon=True))

    def start(self):
        for thread in self._threads:
            thread.start()

    def stop(self):
        """Waits for the last replies. Raises `Failed` if a client has crashed, for example on a reply of the wrong type."""
        self.stopped.set()
        for thread in self._threads:
            thread.join()
        require(not self._crashes, "a client has crashed:\n" + "".join(self._crashes[:1]))

    def unique_value(self):
        return str(next(self._values))

    def claim(self, key):
        """Returns True for the first call with a key, and False for all later ones."""
        with self._claim_lock:
            is_first = key not in self._claimed
            self._claimed.add(key)
        return is_first

    def read_final_states(self, node):
        """Adds a "final" operation for each key of the history that can be read through a DataNode."""
        unread = {(operation.workload, operation.key) for operation in self.history}
        for _, database in itertools.product(range(FINAL_READ_ATTEMPTS), DATABASES):
            reads = [(workload, key, *final_read(workload, key)) for workload, key in unread if key.database == database]
            if not reads:
                continue
            with contextlib.suppress(Failed, OSError), contextlib.closing(self.cluster.connect(node, database)) as connection:
                exchanges = iter(exchange_with(connection, [command for _, _, commands, _ in reads for command in commands]))
                for workload, key, commands, convert in reads:
                    *_, (reply, start, end, port) = itertools.islice(exchanges, len(commands))
                    if reply.outcome == OK:
                        self.history.append(Operation(workload, key, "final", start, end, result=convert(reply.result),
                                                      via=f"{node}:{port}"))
                        unread.remove((workload, key))

    def _run_client(self, client, step):
        try:
            client.repeat(step)
        except Exception:
            self._crashes.append(traceback.format_exc())
