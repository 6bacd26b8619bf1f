"""Compares keyspace notifications instead of replies: what each command publishes about its keys, in order."""
from . import compare
from .. import resp

SETTING = b"notify-keyspace-events"
# The event of this key shows that all earlier ones have arrived.
LAST_KEY = b"\x00last"


class SubscriberPair(compare.ClientPair):
    """Both servers, with a subscriber of all events of each."""

    def __init__(self, servers, connections):
        super().__init__(servers, connections)
        ports = servers.annulet_ports[0], servers.oracle_port
        self.ends = [(resp.Connection(port), subscriber(port)) for port in ports]

    def exchange(self, connection, commands):
        """The events of each command, as an array of messages."""
        ours, theirs = [], []
        for command in commands:
            super().exchange(connection, [command])
            for (end, subscriber), events in zip(self.ends, (ours, theirs), strict=True):
                end.call(b"SET", LAST_KEY, b"")
                found = list(events_until_last(subscriber))
                events.append(b"*%d\r\n" % len(found) + b"".join(found))
        return ours, theirs

    def close(self):
        for end in self.ends:
            for connection in end:
                connection.close()
        super().close()


def subscriber(port):
    end = resp.Connection(port)
    # Not the class n: a key that is replaced as a whole counts as new in some commands and not in others.
    end.call(b"CONFIG", b"SET", SETTING, b"KEA")
    end.call(b"PSUBSCRIBE", b"__key*__:*")
    return end


def events_until_last(subscriber):
    """The messages that have come, each as a string of the channel and the text."""
    while True:
        _, _, channel, text = resp.decode(subscriber.reply())
        if text == LAST_KEY:
            return
        if not channel.endswith(LAST_KEY):
            message = channel + b" " + text
            yield b"$%d\r\n%s\r\n" % (len(message), message)
