"""Runs a case on both servers and compares what its clients saw."""
import collections
import shlex

from .. import compare
from ... import resp
from . import known_differences

CLIENTS = 4


class Client:
    """A connection that takes commands as text, quoted as in a shell, or as lists of words."""

    def __init__(self, port):
        self.connection = resp.Connection(port)

    def call(self, *words):
        """Returns the reply to one command."""
        return self.run(words)[0]

    def run(self, *commands):
        """Returns the replies to a pipeline. Errors are cut to their codes, since each server has its own words."""
        commands = [[word if isinstance(word, bytes) else str(word).encode() for word in words_of(it)] for it in commands]
        return [with_error_codes(reply) for reply in compare.pipeline(self.connection, commands)]


class Comparison:
    """Clients of both servers, emptied. Those of annulet are spread over its nodes."""

    def __init__(self, servers):
        ports = servers.annulet_ports
        self.ours = [Client(ports[index % len(ports)]) for index in range(CLIENTS)]
        self.theirs = [Client(servers.oracle_port) for _ in range(CLIENTS)]
        self.oracle_name, self.nodes = servers.oracle_name, len(ports)
        # The mode of database 0, in which the cases run.
        self.unsharded = servers.sharded_databases == "none"
        self.cases, self.differences, self.exceptions = 0, 0, collections.Counter()
        self.same("FLUSHALL")

    def same(self, *commands):
        """Compares the replies to a pipeline. Successive cases go through different nodes."""
        index = self.cases % CLIENTS
        self.case(" ; ".join(map(str, commands)), lambda clients: clients[index].run(*commands))

    def case(self, name, observe):
        """Compares the lists that `observe(clients)` returns for the two servers."""
        self.expect(name, observe(self.ours), observe(self.theirs))

    def expect(self, name, ours, theirs):
        """Counts a case, and prints its first difference."""
        self.cases += 1
        differing = [(index, *pair) for index, pair in enumerate(zip(ours, theirs, strict=True)) if pair[0] != pair[1]]
        if not differing:
            return
        index, our, their = differing[0]
        if why := known_differences.reason(self.oracle_name, name, our, their):
            self.exceptions[why] += 1
        else:
            self.differences += 1
            print(f"result {index + 1} differs: {name:.1000}\n    annulet: {our!r:.300}\n    {self.oracle_name}: {their!r:.300}")

    def close(self):
        for client in self.ours + self.theirs:
            client.connection.close()


def words_of(command):
    return shlex.split(command) if isinstance(command, str) else command


def with_error_codes(reply):
    """Returns a reply in which each error is only its first word."""
    items = resp.items(reply)
    if items:
        return reply[: reply.index(b"\n") + 1] + b"".join(map(with_error_codes, items))
    return reply.split()[0] + b"\r\n" if reply[:1] == b"-" else reply
