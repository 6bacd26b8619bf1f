"""Hostile bytes of clients that know neither the password nor the secret, on every port."""
import select
import time

CONNECTIONS = 1500
COMMANDS = b"\r\nSET stranger 1\r\nFLUSHALL\r\nk\r\nDRAIN\r\nREBALANCE\r\n"
METHODS = (b"GET", b"POST", b"PUT", b"OPTIONS", b"HEAD", b"PROBE", b"SET", b"PING", b"k")


def unread_floods(attack):
    """PROBE, HELLO, AUTH and PING without end, whose replies nobody reads"""
    line = attack.random.choice([b"PROBE\r\n", b"HELLO\r\n", b"HELLO 3 AUTH default wrong\r\n", b"AUTH wrong\r\n", b"PING\r\n", b"\r\n",
                                 b"*1\r\n$5\r\nPROBE\r\n", b"*0\r\n"])
    port, flood, held = attack.any_port(), memoryview(line * 8000), []
    try:
        for _ in range(8):
            held.append(attack.connect(port, small_window=True))
            held[-1].socket.setblocking(False)
        at, end = [0] * len(held), time.monotonic() + 3
        while time.monotonic() < end:
            _, writable, _ = select.select([], [one.socket for one in held], [], 0.1)
            for index, one in enumerate(held):
                if one.socket in writable:
                    at[index] = (at[index] + one.socket.send(flood[at[index]:])) % len(flood)
    finally:
        hang_up(held)


def wrong_passwords(attack):
    """AUTH with one wrong password after the other"""
    with attack.unauthenticated_client() as client:
        end = time.monotonic() + 1
        while time.monotonic() < end:
            client.send_bytes(b"AUTH %d\r\n" % attack.random.randrange(1 << 60) * 50)
            client.socket.recv(1 << 16)


def half_sent_requests(attack):
    """Requests that promise more than they send, on many connections"""
    heads = (b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$536870912\r\n", b"*1048576\r\n" + b"$1\r\na\r\n" * 1000, b"*2\r\n$16000\r\n",
             b"GET " + b"a" * 60_000)
    held = []
    try:
        for _ in range(100):
            held.append(attack.unauthenticated_client())
            held[-1].send_bytes(attack.random.choice(heads) + b"x" * attack.size(1, 1_000_000))
        time.sleep(1)
    finally:
        hang_up(held)


def garbage(attack):
    """Random bytes, and requests in which some bytes are wrong"""
    for _ in range(50):
        data = bytearray(b"*3\r\n$3\r\nSET\r\n$8\r\nstranger\r\n$1\r\n1\r\n" * attack.random.randrange(1, 50))
        if attack.random.random() < 0.3:
            data = attack.random.randbytes(attack.size(1, 100_000))
        else:
            for _ in range(attack.random.randrange(1, 5)):
                data[attack.random.randrange(len(data))] = attack.random.randrange(256)
        try:
            with attack.unauthenticated_client() as client:
                client.send_bytes(data)
        except OSError:
            continue


def http(attack):
    """HTTP of all kinds, with commands in its body and its address"""
    for _ in range(20):
        target = attack.random.choice([b"/", b"/k", b"/" + b"a" * 2000, b"*", b"k"])
        head = attack.random.choice([b"Host: 127.0.0.1\r\n", b"", b"Origin: http://other\r\n", b"host:x\n"])
        request = attack.random.choice(METHODS) + b" " + target + b" HTTP/1.1\r\n" + head + b"\r\n" + COMMANDS
        ask(attack, request)


def tls_hellos(attack):
    """TLS hellos whose session ticket holds commands"""
    for _ in range(20):
        ticket = COMMANDS * attack.random.randrange(1, 20)
        extension = b"\x00\x23" + len(ticket).to_bytes(2, "big") + ticket
        inner = (b"\x03\x03" + attack.random.randbytes(32) + b"\x20" + attack.random.randbytes(32) + b"\x00\x02\x13\x01\x01\x00"
                 + len(extension).to_bytes(2, "big") + extension)
        hello = b"\x01" + len(inner).to_bytes(3, "big") + inner
        ask(attack, b"\x16\x03\x01" + len(hello).to_bytes(2, "big") + hello)


def thousands_of_connections(attack):
    """Connections to one port, more than a thousand, that say nothing or a little"""
    port, held = attack.any_port(), []
    word = attack.random.choice([b"", b"P", b"PING\r\n", b"*1\r\n"])
    try:
        for _ in range(CONNECTIONS):
            held.append(attack.connect(port))
            held[-1].send_bytes(word)
        time.sleep(1)
    finally:
        hang_up(held)


def ask(attack, data):
    """Sends this on a connection of its own and waits a little for what comes."""
    try:
        with attack.unauthenticated_client() as client:
            client.socket.settimeout(0.1)
            client.send_bytes(data)
            client.socket.recv(1 << 16)
    except OSError:
        pass


def hang_up(connections):
    for connection in connections:
        connection.socket.close()


KINDS = (unread_floods, wrong_passwords, half_sent_requests, garbage, http, tls_hellos, thousands_of_connections)
