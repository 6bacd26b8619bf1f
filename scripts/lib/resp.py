"""The Redis protocol, RESP2 and RESP3. Replies stay the bytes that they came in, unless they are decoded."""
import binascii
import io
import socket

from . import Failed

SLOTS = 16384


class Connection:
    """A client connection. A command is a sequence of bytes, strings and numbers. `tls` is an `ssl.SSLContext`."""

    def __init__(self, port, timeout_s=60, host="127.0.0.1", tls=None, server_name=None):
        self.port = port
        self.socket = socket.create_connection((host, port), timeout_s)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_hostname=server_name or host)
        self.file = self.socket.makefile("rb")

    def send(self, commands):
        self.socket.sendall(b"".join(map(encode, commands)))

    def reply(self):
        """The next raw reply."""
        return read_reply(self.file)

    def call(self, *words):
        """The raw reply to one command."""
        self.send([words])
        return self.reply()

    def query(self, *words):
        """The decoded reply to one command. Raises `Failed` for an error reply."""
        return decode(self.call(*words))

    def pipeline(self, commands):
        """The decoded replies to commands that are sent together. Raises `Failed` for an error reply."""
        self.send(commands)
        return [decode(self.reply()) for _ in commands]

    def info(self, *sections):
        """The fields of INFO, as strings."""
        return dict(line.split(":", 1) for line in self.query("INFO", *sections).decode().splitlines() if ":" in line)

    def close(self):
        self.file.close()
        self.socket.close()


def encode(words):
    """A command as an array of bulk strings."""
    words = [word if isinstance(word, bytes) else str(word).encode() for word in words]
    return b"*%d\r\n" % len(words) + b"".join([b"$%d\r\n%s\r\n" % (len(word), word) for word in words])


def read_reply(file):
    """Reads one raw reply. Raises `ConnectionError` if the input ends or is not RESP."""
    line = file.readline()
    if not line.endswith(b"\r\n"):
        raise ConnectionError(f"the connection ended after {line!r}")
    kind = line[:1]
    if kind in b"+-:_,#(":
        return line
    if kind not in b"$=!*~>%|":
        raise ConnectionError(f"no reply begins with {line!r}")
    if kind in b"$=!":
        length = int(line[1:])
        return line if length < 0 else line + file.read(length + 2)
    return line + b"".join(_read_items(line, file))


def _read_items(header, file):
    return [read_reply(file) for _ in range(int(header[1:]) * (2 if header[:1] in b"%|" else 1))]


def items(reply):
    """The raw elements of an array, a set or a map; None for any other reply."""
    file = io.BytesIO(reply)
    return _read_items(file.readline(), file) if reply[:1] in (b"*", b"~", b"%") else None


def decode(reply):
    """A raw RESP2 reply as bytes, an int, a list or None. Raises `Failed` for an error reply."""
    header, _, body = reply.partition(b"\r\n")
    kind, text = header[:1], header[1:]
    if kind == b"-":
        raise Failed(text.decode(errors="replace"))
    if kind in b"+:":
        return int(text) if kind == b":" else text
    if text == b"-1":
        return None
    return body[:-2] if kind == b"$" else [decode(item) for item in items(reply)]


def slot_of(key):
    """The hash slot of a key."""
    tag, closed, _ = key.partition(b"{")[2].partition(b"}")
    return binascii.crc_hqx(tag if tag and closed else key, 0) % SLOTS
