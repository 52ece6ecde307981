"""Loopback ports that are free for TCP and UDP, and are handed out in turn to all test processes.

A test may choose a port long before its node listens there. So this module counts with the same file as tests/support/ports.rs,
and no other test gets that port meanwhile.
"""

import os
import socket
from pathlib import Path

# Below the ephemeral range, so that no outgoing connection takes the port of a node that restarts.
PORTS = range(10_000, 32_000)
# Checkouts whose tests run at the same time start at different places.
STRIDE_PER_CHECKOUT = 509
COUNTER = Path(os.environ.get("CARGO_TARGET_DIR") or Path(__file__).parents[2] / "target").absolute() / "tmp/ports"


def free_port(count: int = 1) -> int:
    """Returns the first of `count` consecutive free ports."""
    for _ in PORTS:
        ports = [PORTS[offset % len(PORTS)] for offset in next_offsets(count)]
        if ports[-1] - ports[0] == count - 1 and all(map(is_free, ports)):
            return ports[0]
    raise OSError("no free port on 127.0.0.1")


def next_offsets(count: int) -> range:
    """The length of a shared file is the counter, because appending is atomic across processes."""
    COUNTER.parent.mkdir(parents=True, exist_ok=True)
    with COUNTER.open("ab", buffering=0) as file:
        file.write(b"." * count)
        last = os.fstat(file.fileno()).st_ino % len(PORTS) * STRIDE_PER_CHECKOUT + file.tell()
    return range(last - count + 1, last + 1)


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
