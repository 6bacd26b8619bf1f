"""A local network of machines, from network namespaces and a bridge. Needs root."""
import contextlib
import ctypes
import os

from .. import programs, require
from ..processes import run

CLONE_NEWNET = 0x40000000
# The address of this process.
CLIENT_ADDRESS = "10.0.0.254"


@contextlib.contextmanager
def enter():
    """Moves this thread into a new network namespace with the bridge. The threads and processes that it starts are there too."""
    programs.installed("ip", "iproute2")
    libc = ctypes.CDLL(None, use_errno=True)

    def check(result):
        require(result == 0, f"cannot change the network namespace: {os.strerror(ctypes.get_errno())}")

    with open("/proc/thread-self/ns/net") as original:
        check(libc.unshare(CLONE_NEWNET))
        try:
            # Without a hardware address of its own, a bridge changes its address when a host is unplugged.
            _ip(f"link add lan up address {_mac(CLIENT_ADDRESS)} type bridge", f"address add {CLIENT_ADDRESS}/24 dev lan")
            yield
        finally:
            check(libc.setns(original.fileno(), CLONE_NEWNET))


@contextlib.contextmanager
def host(processes, address):
    """Creates a network namespace with an address in 10.0.0.0/24, and yields the command that runs a program in it."""
    holder = processes.start(["unshare", "--net", "sh", "-c", "echo ready; exec sleep infinity"])
    holder.wait_for("make a namespace", lambda: "ready" in holder.output())
    wrapper = ["nsenter", "--net", "--target", holder.pid]
    _ip(f"link add name {_port(address)} up master lan type veth peer name eth0 address {_mac(address)} netns {holder.pid}")
    _ip("link set lo up", f"address add {address}/24 dev eth0", "link set eth0 up", wrapper=wrapper)
    try:
        yield wrapper
    finally:
        _ip(f"link delete {_port(address)}")
        processes.stop(holder)


def unplug(address):
    """Disconnects a host. No packet tells the other hosts about it."""
    _ip(f"link set {_port(address)} nomaster")


def plug(address):
    """Connects a host again after `unplug`."""
    _ip(f"link set {_port(address)} master lan")


def _mac(address):
    """Returns the hardware address for an IP address. It is the same after a restart of the host."""
    return "02:00:" + ":".join(f"{int(byte):02x}" for byte in address.split("."))


def _port(address):
    return f"to-{address}"


def _ip(*commands, wrapper=()):
    for command in commands:
        run([*wrapper, "ip", *command.split()])
