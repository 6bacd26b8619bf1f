"""The loads of sweep_loads.txt as requests, and the keys that they find."""
import dataclasses
import functools
import hashlib
import json
import pathlib
import random
import re
import shlex
from collections.abc import Callable

from ..resp import encode

Request = list[str | bytes]
LOADS_FILE = pathlib.Path(__file__).with_name("sweep_loads.txt")
LIMITER = "if KEYS[1] then redis.call('INCR', KEYS[1]) return redis.call('PEXPIRE', KEYS[1], 60000) end"
LIBRARY = f"""#!lua name=sweep
redis.register_function('limit', function(KEYS) {LIMITER} end)
redis.register_function{{function_name='read', flags={{'no-writes'}}, callback=function(keys) return redis.call('GET', keys[1]) end}}"""
# A load has so many requests, unless it uses each key only once.
REQUESTS = 8192
# Stands for the number of a key in an encoded request. It is too long to occur in a value by chance.
KEY_NUMBER = b"<the number of the key>"


@dataclasses.dataclass(frozen=True)
class Size:
    """How many keys of each type there are, and how large they are. `many` is the number of arguments of MGET and the like."""

    name: str
    keys: int
    members: int
    value_bytes: int
    member_bytes: int
    many: int

    @property
    def value(self) -> str:
        return _random_text(self.value_bytes)

    def names(self, first: int = 0) -> list[str]:
        return [f"m{number}" for number in range(first, first + self.members)]


SMALL, LARGE = Size("small", 2048, 10, 16, 8, 10), Size("large", 64, 1000, 16384, 64, 100)


@functools.cache
def _random_text(length: int) -> str:
    return random.Random(length).randbytes(length // 2).hex()


def _pairs(firsts: list[str], seconds: list[str]) -> list[str]:
    return [word for pair in zip(firsts, seconds, strict=True) for word in pair]


def _scored(size: Size, first: int = 0) -> list[str]:
    return _pairs([str(number) for number in range(size.members)], size.names(first))


def _stream(key: str, size: Size) -> list[Request]:
    entries: list[Request] = [["XADD", key, f"{number + 1}-0", "field", _random_text(size.member_bytes)] for number in range(size.members)]
    return [*entries, ["XGROUP", "CREATE", key, "unread", "0"], ["XGROUP", "CREATE", key, "read", "0"],
            ["XREADGROUP", "GROUP", "read", "worker", "STREAMS", key, ">"]]


def _places(size: Size) -> list[str]:
    numbers = random.Random(0)
    return [word for name in size.names() for word in (f"{12.5 + numbers.random():.5f}", f"{51.5 + numbers.random():.5f}", name)]


# By the prefix of a key, the requests that create it. The second set and sorted set share half of their members with the first.
FIXTURES: dict[str, Callable[[str, Size], list[Request]]] = {
    "str": lambda key, size: [["SET", key, size.value]],
    "ttl": lambda key, size: [["SET", key, size.value, "EX", "3600"]],
    "num": lambda key, _: [["SET", key, "1000"]],
    "hash": lambda key, size: [["HSET", key, *_pairs(size.names(), [_random_text(size.member_bytes)] * size.members)]],
    "list": lambda key, size: [["RPUSH", key, *size.names()]],
    "set": lambda key, size: [["SADD", key, *size.names()]],
    "set2": lambda key, size: [["SADD", key, *size.names(size.members // 2)]],
    "zset": lambda key, size: [["ZADD", key, *_scored(size)]],
    "zset2": lambda key, size: [["ZADD", key, *_scored(size, size.members // 2)]],
    "lex": lambda key, size: [["ZADD", key, *_pairs(["0"] * size.members, size.names())]],
    "stream": _stream,
    "hll": lambda key, size: [["PFADD", key, *size.names()]],
    "geo": lambda key, size: [["GEOADD", key, *_places(size)]],
}


@functools.cache
def fixture(prefix: str, size: Size) -> bytes:
    """Returns the encoded requests that create all keys with a prefix."""
    return b"".join(encode(request) for number in range(size.keys) for request in FIXTURES[prefix](f"{prefix}:{number}", size))


@dataclasses.dataclass(frozen=True)
class Load:
    """A line of sweep_loads.txt."""

    text: str
    uses_keys_once: bool

    @property
    def templates(self) -> list[list[str]]:
        return [shlex.split(request) for request in self.text.split(" ; ")]

    @property
    def prefixes(self) -> list[str]:
        """The prefixes of the keys that have to exist."""
        text = self.text.replace("$keys", "str:").replace("$pairs", "str:")
        return [prefix for prefix in FIXTURES if re.search(rf"\b{prefix}:", text)]

    @property
    def sizes(self) -> list[Size]:
        has_size = set(self.prefixes) - {"num"} or re.search(r"\$(v|many|json|dump)\b", self.text)
        return [SMALL, LARGE] if has_size else [SMALL]

    def requests(self, size: Size, dump: bytes) -> list[bytes]:
        """Returns the encoded requests. Those of one line are one element. `dump` is the DUMP of a hash of this size."""
        job = {"id": 1, "name": "mail", "args": [{"to": name, "tries": 3} for name in size.names()[:size.many // 5]]}
        keys = [f"str:{number % size.keys}" for number in range(size.many)]
        constants: dict[str, Request] = {
            "$v": [size.value], "$s": [_random_text(size.member_bytes)], "$many": [*size.names()[:size.many]], "$keys": [*keys],
            "$pairs": [*_pairs(keys, [size.value] * size.many)], "$sha": [hashlib.sha1(LIMITER.encode()).hexdigest()],
            "$json": [json.dumps(job)], "$dump": [dump]}
        # The constant words are encoded once, without the header of an array.
        encoded = {name: encode(words).partition(b"\r\n")[2] for name, words in constants.items()}
        templates = [(sum(len(constants.get(word, [word])) for word in words), words) for words in self.templates]

        @functools.cache
        def template(member: int, key_digits: int) -> bytes:
            parts = []
            for count, words in templates:
                parts.append(b"*%d\r\n" % count)
                for word in words:
                    text = word.replace("$m", str(member)).replace("$n", str(member + 1)).encode()
                    length = len(text.replace(b"$k", b"0" * key_digits))
                    parts.append(encoded.get(word) or b"$%d\r\n%s\r\n" % (length, text.replace(b"$k", KEY_NUMBER)))
            return b"".join(parts)

        def request(index: int) -> bytes:
            key = b"%d" % (index % size.keys)
            return template(index // size.keys, len(key)).replace(KEY_NUMBER, key)

        # Requests with many large values are few, so that they fit into memory.
        count = min(size.keys if self.uses_keys_once else REQUESTS, max(size.keys, (32 << 20) // len(request(0))))
        return [request(index) for index in range(count)]


def _lines() -> list[str]:
    return [line for line in LOADS_FILE.read_text().splitlines() if line and not line.startswith("#")]


def loads() -> list[Load]:
    return [Load(line.removeprefix("! "), line.startswith("! ")) for line in _lines() if not line.startswith("- ")]


def commands_without_load() -> set[str]:
    """Returns the names of the commands, and of the containers of subcommands, that have a reason to have no load."""
    return {name for line in _lines() if line.startswith("- ") for name in line.rpartition(": ")[2].split(", ")}
