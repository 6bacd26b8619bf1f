"""The record of what clients sent and got."""
import collections
import dataclasses
import math

from .. import Failed
from ..resp import decode

# The cluster begins with the default modes, so all other databases are unsharded.
SHARDED_DATABASE = 0

# The outcomes of an operation.
OK = "ok"
# The operation has not run, and never will.
REFUSED = "refused"
# The operation may have run, or may run at any later time.
UNKNOWN = "unknown"

# The error codes that promise that a command has not run. EXECABORT also stands for the null reply to EXEC.
REFUSAL_CODES = {"TRYAGAIN", "CLUSTERDOWN", "MOVED", "LOADING", "NOREPLICAS", "MISCONF", "OOM", "EXECABORT"}
# These stand in for an error code when no reply has come.
TIMEOUT = "(timeout)"
DISCONNECTED = "(disconnected)"
EXPECTED_CODES = {*REFUSAL_CODES, "INDETERMINATE", TIMEOUT, DISCONNECTED}


class Key(collections.namedtuple("Key", "database name")):
    """The name of a key, and the number of its database."""

    def __str__(self):
        return self.name if self.database == SHARDED_DATABASE else f"{self.name} in database {self.database}"


Reply = collections.namedtuple("Reply", "outcome result error")


def parse_reply(raw):
    """Returns the `Reply` for the bytes of a reply. Strings in the result are `str`."""
    try:
        return Reply(OK, _as_text(decode(raw)), None)
    except Failed as error:
        # An error inside the reply to EXEC says nothing about the other commands of the transaction.
        is_refusal = raw.startswith(b"-") and error_code(str(error)) in REFUSAL_CODES
        return Reply(REFUSED if is_refusal else UNKNOWN, None, str(error))


def error_code(error):
    return error.partition(" ")[0]


def _as_text(value):
    if isinstance(value, list):
        return [_as_text(item) for item in value]
    return value.decode() if isinstance(value, bytes) else value


@dataclasses.dataclass(frozen=True)
class Operation:
    """One command, script or transaction of a client, on one key.

    The checker of each workload lists the kinds, with their `value` and `result`.
    The kind "final" is the read of the key after the cluster has healed and all clients have stopped.
    """

    workload: str
    key: Key
    kind: str
    start: float
    end: float
    outcome: str = OK
    value: object = None
    result: object = None
    error: str = None
    # The node and the port to which the client has sent the operation.
    via: str = None
    # Operations that were sent in one pipeline have the same id here.
    pipeline: str = None

    @property
    def latest_effect(self):
        """The time by which the operation has run, if it ever runs."""
        return self.end if self.outcome == OK else math.inf

    def __str__(self):
        words = self.kind if self.value is None else f"{self.kind} {self.value}"
        reply = str(self.result if self.outcome == OK else self.error)
        if len(reply) > 160:
            reply = f"{reply[:60]} ... {reply[-90:]}"
        return f"{self.start:.3f} to {self.end:.3f} via {self.via}: {words} -> {self.outcome} {reply}"
