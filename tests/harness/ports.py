"""Loopback ports that are free for TCP and UDP. A process gets the same port again only after all others."""

import itertools
import random
import socket

# Below the ephemeral range, so that no outgoing connection takes the port of a node that restarts.
PORTS = range(10_000, 32_000)
OFFSETS = itertools.count(random.randrange(len(PORTS)))


def free_port(count: int = 1) -> int:
    """Returns the first of `count` consecutive free ports."""
    for _ in PORTS:
        ports = [PORTS[next(OFFSETS) % len(PORTS)] for _ in range(count)]
        if ports[-1] - ports[0] == count - 1 and all(map(is_free, ports)):
            return ports[0]
    raise OSError("no free port on 127.0.0.1")


def is_free(port: int) -> bool:
    with socket.socket() as tcp, socket.socket(type=socket.SOCK_DGRAM) as udp:
        try:
            tcp.bind(("127.0.0.1", port))
            udp.bind(("127.0.0.1", port))
        except OSError:
            return False
    return True


def is_listening(port: int) -> bool:
    with socket.socket() as stream:
        stream.settimeout(1)
        return stream.connect_ex(("127.0.0.1", port)) == 0
