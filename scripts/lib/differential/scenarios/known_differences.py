"""Known differences. Each one names its cases and the first result that differs, on both sides."""
import re
from typing import NamedTuple


class Difference(NamedTuple):
    """A reason, and patterns to find in the real server's name, in the case's name, and in both results."""

    why: str
    oracle: str
    case: str
    ours: str
    theirs: str


KNOWN = [
    Difference("An LTRIM that removes nothing aborts WATCH in Redis, and not in Valkey.",
               "redis", r"^WATCH @l.*LTRIM @l 0 -1", r"\*1", r"\*-1"),
    Difference("A write of a read-only script is refused for that reason, as in Redis; a full Valkey answers -OOM.",
               "valkey", r"^full.*(no-writes|EVAL_RO).*INCR @s", "-ERR", "-OOM"),
    Difference("A transaction that has written goes on. Redis refuses a script in it, and so applies half of it.",
               "", r"""('MULTI', 'DEL @t',|fills up between) 'EVAL " return.* INCR""", r":1.*:11|b':1', b''", "-OOM"),
    Difference("A node caches the text of an EVAL before it is compiled, so EVALSHA repeats the syntax error.",
               "", r"^EVALSHA after a refused SCRIPT LOAD", "-ERR", "-NOSCRIPT"),
    Difference("An LTRIM that removes nothing invalidates the key in Redis, and not in Valkey.",
               "redis", r"^TRACKING ON;.*LTRIM \{w\}l 0 -1", r"^\[\]", r"\{w\}l"),
    Difference("NOLOOP covers the writes of the client's scripts. The other servers leave those out only without BCAST.",
               "", r"^TRACKING ON BCAST NOLOOP; \['EVAL.*another client: \[\]", r"^\[\]", r"\{w\}"),
    Difference("A change of a stream's consumer groups or last id invalidates it, since XINFO and XPENDING show that. So does any XDEL.",
               "", r"^TRACKING ON;.*(XACK|XREADGROUP|XCLAIM|XAUTOCLAIM|XSETID|XGROUP|XDEL)", r"^\[b'[^']*\{w\}x[^']*'\]", r"^\[\]"),
]


def reason(oracle_name, case, ours, theirs):
    """Returns why two results may differ, or None."""
    for known in KNOWN:
        if all(map(re.search, known[1:], (oracle_name, case, repr(ours), repr(theirs)))):
            return known.why
    return None
