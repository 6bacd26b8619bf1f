"""Keeps back commands after which the two servers cannot be compared any more."""
import itertools
import re

from . import nested_commands

# They end the connection or the server, or change which replies come.
NEVER = {
    b"auth", b"debug", b"failover", b"monitor", b"psync", b"quit", b"replicaof", b"shutdown", b"slaveof", b"sync", b"bgsave",
    b"bgrewriteaof", b"save", b"module", b"acl", b"function", b"fcall", b"fcall_ro", b"swapdb", b"replconf", b"migrate",
    b"restore-asking",
}  # fmt: skip
# They need another command behind them, as in templates with several.
IN_TEMPLATES = {b"multi", b"select", b"subscribe", b"psubscribe", b"ssubscribe", b"watch"}
# A time to live that ends during the run, and not at the same moment on both servers.
SOON_IN_SECONDS = re.compile(rb"[1-9]\d{0,2}")
SOON_IN_MILLIS = re.compile(rb"[1-9]\d{0,5}")
PAST_DEADLINE = re.compile(rb" (exat [1-9]\d{0,8}|pxat [1-9]\d{0,11})( |$)")
# Redis 7.2 reads scores that are hexadecimal or begin with a space, Valkey 9 refuses them.
READ_BY_C = re.compile(rb"\(?([-+]?0x|\s).*", re.DOTALL)
# The id that CLIENT KILL may name: no connection has it.
NO_CLIENT = b"987654321"


def is_comparable(command, is_in_template):
    """Whether the comparison can go on after a command. `is_in_template`: others of the same template come before or after it."""
    is_alone = nested_commands.called(command) is command and not is_in_template
    command = nested_commands.called(command)
    words = [word.lower() for word in command]
    if not words or words[0] in NEVER or words[0] in IN_TEMPLATES and not is_in_template:
        return False
    if words[0][:1] in (b"z", b"g") and any(map(READ_BY_C.fullmatch, words)):
        return False
    match words:
        case [b"client", b"kill", *rest]:
            return NO_CLIENT in rest
        case [b"client", b"reply" | b"pause" | b"tracking" | b"caching", *rest]:
            return not {b"off", b"skip"} & set(rest) and words[1] == b"reply"
        case [b"wait" | b"waitaof", *rest]:
            return not any(re.fullmatch(rb"[1-9]\d*", word) for word in rest[:-1])
        case [b"blpop" | b"brpop" | b"bzpopmin" | b"bzpopmax" | b"blmove" | b"brpoplpush", *_]:
            return is_short(words[-1])
        case [b"blmpop" | b"bzmpop", timeout, *_]:
            return is_short(timeout)
        case [b"xread" | b"xreadgroup", *rest] if b"block" in rest:
            return words[rest.index(b"block") + 2 :][:1] == [b"5"]
        case [b"xadd", key, *rest]:
            return b"*" not in rest or key.endswith(b"clock")
        case [b"xclaim" | b"xautoclaim", _, _, _, idle, *_]:
            return not re.fullmatch(rb"[1-9]\d{0,6}", idle)
        case [b"hrandfield" | b"srandmember" | b"zrandmember", _, count, *_]:
            return not re.fullmatch(rb"-\d{5,}", count) or int(count) <= -(2**63)
        case [b"spop", _, *count]:
            # All members, or none: not some that chance decides.
            return bool(count) and re.fullmatch(rb"[1-9]\d{0,3}", count[0]) is None
        case [b"zadd", key, *pairs] if b"equal" in key:
            # Ranges by bytes are defined among members of one score only.
            return set(pairs[::2]) == {b"0"}
        case [b"zrangestore", *rest] if b"limit" in rest:
            # Redis 7.2 finds nothing behind a negative offset, Valkey takes it for 0.
            return not b"".join(rest[rest.index(b"limit") + 1 :][:1]).startswith(b"-")
        case [b"bitfield", _, *rest] if b"overflow" in rest:
            # Redis takes a number far below zero for one that is too large.
            return not any(re.fullmatch(rb"-\d{18,}", word) for word in rest)
        case [b"setrange", _, offset, *_]:
            return not re.fullmatch(rb"[1-9]\d{5,8}", offset) or int(offset) >= 2**29
        case [b"expire" | b"setex" | b"hexpire", _, seconds, *_]:
            return not SOON_IN_SECONDS.fullmatch(seconds)
        case [b"pexpire" | b"psetex" | b"hpexpire", _, millis, *_]:
            return not SOON_IN_MILLIS.fullmatch(millis)
        case [b"msetex", *rest] if PAST_DEADLINE.search(b" ".join(rest)):
            # annulet removes the keys at once, as for SET; the other servers store them and expire them a moment later.
            return False
        case [b"msetex", _, *rest] | [b"mset" | b"msetnx", *rest] if not is_alone and len(set(rest[::2])) < len(rest[::2]):
            # A key that is named twice has one event, and the rule for that does not see into a transaction.
            return False
        case [b"set" | b"msetex" | b"getex" | b"hgetex" | b"hsetex", *rest]:
            options = list(itertools.pairwise(rest))
            return not any(
                option == b"ex" and SOON_IN_SECONDS.fullmatch(number) or option == b"px" and SOON_IN_MILLIS.fullmatch(number)
                for option, number in options
            )
        case [b"sort" | b"sort_ro", _, *rest]:
            # Valkey 9 refuses texts that C takes for numbers.
            return b"store" not in rest or b"alpha" in rest
        case [b"lset", _, index, *_]:
            # Redis takes the last 32 bits of an index, and so finds an element.
            return len(index) < 10
        case [b"flushall", *_]:
            # annulet refuses it in a transaction or a script.
            return is_alone
    return True


def is_short(timeout):
    """Whether a blocking command with this timeout is over soon, whatever it finds."""
    try:
        seconds = float(timeout)
    except ValueError:
        return not timeout.lstrip(b"+").startswith(b"0x")
    # A timeout of 0 milliseconds never ends, and those above the upper bound are refused.
    return not -0.001 < seconds <= 0 and not 0.01 < seconds < 1e16
