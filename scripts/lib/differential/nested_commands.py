"""Finds the commands behind a reply: those of a transaction, and the one that a script calls."""
from .. import resp

QUEUED = b"+QUEUED\r\n"
SHA1_DIGITS = 40


class ReplySplitter:
    """Remembers what each connection has queued since MULTI."""

    def __init__(self):
        self.queued = {}

    def of(self, connection, command, ours, theirs):
        """Commands with both replies to each."""
        if ours == theirs == QUEUED:
            self.queued.setdefault(connection, []).append(command)
            return []
        if command[0].upper() in (b"EXEC", b"DISCARD", b"RESET"):
            queued = self.queued.pop(connection, [])
            replies = resp.items(ours), resp.items(theirs)
            if queued and None not in replies and len(queued) == len(replies[0]) == len(replies[1]):
                return [(called(command), *pair) for command, *pair in zip(queued, *replies, strict=True)]
        return [(called(command), ours, theirs)]


def called(command):
    """The command that one of the scripts in `arguments` calls, or the command itself."""
    is_script = command[0].upper() in (b"EVAL", b"EVAL_RO", b"EVALSHA", b"EVALSHA_RO")
    has_arguments = is_script and len(command) > 3 and command[2] in (b"0", b"1")
    is_caller = has_arguments and (b"unpack(ARGV)" in command[1] or len(command[1]) == SHA1_DIGITS)
    return is_caller and command[3 + int(command[2]):] or command
