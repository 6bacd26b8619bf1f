"""Sends commands to both servers and judges whether their replies mean the same."""
import os
import re
import tomllib

from .. import Failed, resp

SHOWN_BYTES_MAX = 400
TEXT_COMPARED = 128


class ClientPair:
    """Both servers, emptied, with the same number of fresh connections to each."""

    def __init__(self, servers, connections):
        self.oracle = [resp.Connection(servers.oracle_port) for _ in range(connections)]
        ports = servers.annulet_ports
        self.annulet = [resp.Connection(ports[index % len(ports)]) for index in range(connections)]
        for connection in (self.annulet[0], self.oracle[0]):
            connection.call(b"FLUSHALL")

    def exchange(self, connection, commands):
        """The replies of both to a pipeline of commands."""
        return pipeline(self.annulet[connection], commands), pipeline(self.oracle[connection], commands)

    def close(self):
        for connection in self.annulet + self.oracle:
            connection.close()


def pipeline(end, commands):
    """The replies of one server to a pipeline of commands."""
    if commands:
        end.send(commands)
    return [reply_to(command, end) for command in commands]


def reply_to(command, end):
    try:
        return end.reply()
    except OSError as error:
        raise Failed(f"the server on port {end.port} does not answer {shown_command(command)}: {error}") from error


# The tables of known_differences.toml: what Redis does not define, what the other server does unlike Redis 7.2, and what annulet does
# in another way than Redis and means to.
OPEN, OTHERS, DIFFERS = "open", "others", "differs"


class KnownDifferences:
    """What may differ: see known_differences.toml."""

    def __init__(self, rules):
        self.rules = rules
        self.used = [0] * len(rules)
        self.equal = 0

    @staticmethod
    def load(oracle_name, name="known_differences.toml"):
        path = os.path.join(os.path.dirname(os.path.abspath(__file__)), name)
        with open(path, "rb") as file:
            tables = tomllib.load(file)
        rules = [KnownDifference(entry, table) for table in (OTHERS, OPEN, DIFFERS) for entry in tables.get(table, [])]
        return KnownDifferences([rule for rule in rules if rule.oracle.match(oracle_name)])

    def explain(self, command, ours, theirs):
        """Whether the replies are equal, or differ as they may."""
        if ours == theirs:
            self.equal += 1
            return True
        text = command_text(command)
        for index, rule in enumerate(self.rules):
            if rule.explains(text, ours, theirs):
                self.used[index] += 1
                return True
        return False

    def summary(self):
        """How many replies were equal, and how many had which kind of reason to differ."""
        counts = dict.fromkeys((OPEN, OTHERS, DIFFERS), 0)
        for rule, count in zip(self.rules, self.used, strict=True):
            counts[rule.table] += count
        share = 1000 * counts[DIFFERS] / max(self.equal + sum(counts.values()), 1)
        return (
            f"{self.equal} equal, {counts[OPEN]} open, {counts[OTHERS]} unlike Redis 7.2, "
            f"{counts[DIFFERS]} explained ({share:.2f} in a thousand)"
        )

    def details(self):
        """A line for each rule, the most used first."""
        for count, rule in sorted(zip(self.used, self.rules, strict=True), key=lambda pair: -pair[0]):
            if count:
                yield f"{count} {rule.table}: {rule.why}"
        yield f"{self.used.count(0)} rules had nothing to explain"


class KnownDifference:
    """One reason for which replies may differ. Patterns are for the whole command and the whole reply."""

    def __init__(self, entry, table):
        flags = re.DOTALL | re.IGNORECASE
        self.table = table
        self.why = entry.pop("why")
        self.oracle = re.compile(entry.pop("oracle", ""))
        self.command = re.compile(entry.pop("command", ".*"), flags)
        self.ours = re.compile(entry.pop("ours", ".*"), re.DOTALL)
        self.theirs = re.compile(entry.pop("theirs", ".*"), re.DOTALL)
        self.within = entry.pop("within", None)
        self.any_order = entry.pop("any_order", False)
        self.as_numbers = entry.pop("as_numbers", False)
        self.as_long = entry.pop("as_long", False)
        self.as_text = entry.pop("as_text", False)
        self.without = re.compile(entry.pop("without").encode()) if "without" in entry else None
        if entry:
            raise ValueError(f"known_differences.toml: unknown keys {sorted(entry)} in the rule {self.why!r}")

    def explains(self, command, ours, theirs):
        if not self.command.fullmatch(command):
            return False
        if self.without is not None:
            return self.without.sub(b"", ours) == self.without.sub(b"", theirs)
        if self.within is not None:
            return are_close(ours, theirs, self.within)
        if self.any_order or self.as_numbers:
            ours, theirs = (content(reply, self.any_order, self.as_numbers) for reply in (ours, theirs))
            return ours == theirs
        if self.as_long:
            ours, theirs = resp.items(ours), resp.items(theirs)
            return None not in (ours, theirs) and len(ours) == len(theirs)
        if self.as_text:
            # What follows is cut off after so many bytes, of which a replaced one takes more.
            ours, theirs = (reply.decode("utf8", "replace")[:TEXT_COMPARED] for reply in (ours, theirs))
            return ours == theirs and ours[:1] == "-"
        ours, theirs = ours.decode("latin1"), theirs.decode("latin1")
        return bool(self.ours.fullmatch(ours) and self.theirs.fullmatch(theirs))


def are_close(ours, theirs, within):
    """Whether two integers, or those in two arrays, differ by so much at most."""
    if ours == theirs:
        return True
    elements = resp.items(ours), resp.items(theirs)
    if None not in elements:
        return len(elements[0]) == len(elements[1]) and all(are_close(*pair, within) for pair in zip(*elements, strict=True))
    if not (ours[:1] == theirs[:1] == b":"):
        return False
    ours, theirs = int(ours[1:]), int(theirs[1:])
    return min(ours, theirs) >= 0 and abs(ours - theirs) <= within


def content(reply, any_order, as_numbers):
    """A reply in a form in which replies are equal that mean the same."""
    found = resp.items(reply)
    if found is None:
        return rounded(reply) if as_numbers else reply
    items = [repr(content(item, any_order, as_numbers)) for item in found]
    return reply[:1], sorted(items) if any_order else items


def rounded(reply):
    """The first 15 digits of a number, or the reply when it is none."""
    try:
        number = float(reply.split(b"\r\n")[-2].lstrip(b","))
        # Without the sign of a zero.
        return f"{number + 0.0:.14e}"
    except ValueError:
        return reply


def command_text(command):
    """The words with a space between each two, for patterns."""
    return b" ".join(command).decode("latin1")


def shown_command(command):
    """As redis-cli takes it."""
    return " ".join(map(word_shown, command))


def word_shown(word):
    plain = word.decode("latin1")
    if re.fullmatch(r"[!#-&(-\[\]-~]+", plain):
        return plain
    return '"' + "".join(byte_shown(byte) for byte in word) + '"'


def byte_shown(byte):
    if byte in b'"\\':
        return "\\" + chr(byte)
    return chr(byte) if 32 <= byte < 127 else f"\\x{byte:02x}"


def shown(reply):
    rest = f"... ({len(reply)} bytes)" if len(reply) > SHOWN_BYTES_MAX else ""
    return repr(reply[:SHOWN_BYTES_MAX])[1:] + rest
