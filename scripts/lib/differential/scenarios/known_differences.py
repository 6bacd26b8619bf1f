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
]


def reason(oracle_name, case, ours, theirs):
    """Returns why two results may differ, or None."""
    for known in KNOWN:
        if all(map(re.search, known[1:], (oracle_name, case, repr(ours), repr(theirs)))):
            return known.why
    return None
