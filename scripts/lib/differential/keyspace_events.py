"""Compares keyspace notifications instead of replies: what each command publishes about each of its keys, in order."""
from . import compare
from .. import resp

SETTING = b"notify-keyspace-events"
# The event of such a key shows that all earlier ones of its node have arrived. Each node has some of them.
LAST_KEYS = [b"\x00last%d" % number for number in range(12)]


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
                end.pipeline([[b"SET", key, b""] for key in LAST_KEYS])
                found = [message for _, message in sorted(events_until_last(subscriber), key=lambda event: event[0])]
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
    """The messages that have come, each as its key and a string of the channel and the text."""
    missing = set(LAST_KEYS)
    while missing:
        _, _, channel, text = resp.decode(subscriber.reply())
        key = text if channel.startswith(b"__keyevent") else channel.partition(b":")[2]
        missing.discard(text)
        if key not in LAST_KEYS:
            message = channel + b" " + text
            yield key, b"$%d\r\n%s\r\n" % (len(message), message)
