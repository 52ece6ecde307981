"""Machines in network namespaces, joined by a bridge. The caller must be in a namespace of its own."""

import os
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from tests.harness.process import spawn

# The address of the caller's namespace, which has the load balancer, the clients and the neighbouring services.
GATEWAY = "10.77.0.254"


def run(command: str) -> None:
    subprocess.run(command.split(), check=True)


def create_bridge() -> None:
    run("ip link set lo up")
    run("ip link add site type bridge")
    run(f"ip address add {GATEWAY}/24 dev site")
    run("ip link set site up")


class Machine:
    def __init__(self, stack: ExitStack, number: int) -> None:
        self.name, self.address = f"node{number}", f"10.77.0.{number}"
        holder, own = spawn(stack, "unshare", "--net", "sleep", "infinity"), os.readlink("/proc/self/ns/net")
        holder.wait_until(lambda: os.readlink(f"/proc/{holder.pid}/ns/net") != own)
        # The prefix of a command that runs on this machine.
        self.enter = f"nsenter --target {holder.pid} --net"
        run(f"ip link add {self.name} type veth peer name eth0 netns {holder.pid}")
        run(f"ip link set {self.name} master site up")
        run(f"{self.enter} ip link set lo up")
        run(f"{self.enter} ip address add {self.address}/24 dev eth0")
        run(f"{self.enter} ip link set eth0 up")


@contextmanager
def filtering(*rules: str) -> Iterator[None]:
    """Applies nft rules to all packets that cross the bridge, or enter or leave it at the gateway."""
    body = "; ".join(rules)
    chains = [f"chain {it} {{ type filter hook {it} priority 0; {body}; }};" for it in ("input", "forward", "output")]
    subprocess.run(["nft", f"table bridge fault {{ {' '.join(chains)} }}"], check=True)
    try:
        yield
    finally:
        run("nft delete table bridge fault")


def between(first: str, second: str) -> tuple[str, str]:
    """Returns the rules that drop all packets between two addresses."""
    return f"ip saddr {first} ip daddr {second} drop", f"ip saddr {second} ip daddr {first} drop"
