"""Makes many routes, lets a third node join, and removes them: scripts/benchmarks routes PROGRAM [--routes N] [--json]

The nodes have default settings. Each client has 5,000 filters like site/12/device/3456789/set, of which half end in #.
The script fails if a link breaks, a peer is declared down, or a message published right after "ready" is lost.
Ten million routes need about 4 GB of memory.
"""

import json
import re
import sys
import time
from contextlib import ExitStack
from datetime import datetime, timedelta
from pathlib import Path

from benches.support import SETTLE_S
from tests.harness import TIMEOUT_S, mqtt, script
from tests.harness.checks import wait
from tests.harness.client import Stream, connect, expect_bytes
from tests.harness.cluster import Cluster
from tests.harness.node import Node

FILTERS_PER_CLIENT = 5_000
SITES = 100
SITE_PREFIXES = [f"site/{site}/device/" for site in range(SITES)]
LINK_EVENT = re.compile(r"^(\S+) .*: (peer discovered|no link|peer down) .*", re.MULTILINE)
# A node that hears of a peer twice at once closes the first connection. A missed heartbeat takes longer to show.
FIRST_CONTACT = timedelta(seconds=0.5)


def join(cluster: Cluster, name: str) -> Node:
    node = cluster.create(name)
    node.lines = f'log.file = "{node.data}.log"'
    node.start()
    node.wait_ready(5 * TIMEOUT_S)
    return node


def check_links(cluster: Cluster, when: str) -> None:
    if faults := [f"{it.name}: {line}" for it in cluster.nodes for line in link_faults(it.data.with_suffix(".log"))]:
        sys.exit("\n".join([f"a link broke or a peer was declared down {when}:", *faults]))


def link_faults(log: Path) -> list[str]:
    events = [(datetime.fromisoformat(it[1]), it[2], it[0]) for it in LINK_EVENT.finditer(log.read_text())]
    contacts = [at for at, event, _ in events if event == "peer discovered"]
    if not contacts:
        sys.exit(f"the log of the {log.stem} names no peer, so its links cannot be checked")
    return [
        line
        for at, event, line in events
        if event == "peer down" or all(abs(at - contact) > FIRST_CONTACT for contact in contacts)
    ]


def subscribe_packet(devices: range) -> bytes:
    return mqtt.subscribe([f"{SITE_PREFIXES[n // 2 % SITES]}{n}{'/#' if n % 2 else '/set'}" for n in devices], 0)


def make_routes(owner: Node, routes: int) -> list[Stream]:
    """Lets all clients subscribe at once. Returns them when each has its SUBACK."""
    shares = [range(first, min(first + FILTERS_PER_CLIENT, routes)) for first in range(0, routes, FILTERS_PER_CLIENT)]
    subscribers = [connect(owner.mqtt, f"gateway-{devices.start}").stream for devices in shares]
    for stream, devices in zip(subscribers, shares, strict=True):
        stream.sendall(subscribe_packet(devices))
    for stream, devices in zip(subscribers, shares, strict=True):
        expect_bytes(stream, mqtt.suback(0, len(devices)))
    return subscribers


def check_delivery(publisher: Stream, subscribers: list[Stream], device: int) -> None:
    topic = f"site/{device // 2 % SITES}/device/{device}/set"
    publisher.sendall(mqtt.publish(topic, b"on", 1))
    expect_bytes(publisher, mqtt.ack(mqtt.PUBACK))
    try:
        expect_bytes(subscribers[device // FILTERS_PER_CLIENT], mqtt.publish(topic, b"on"))
    except TimeoutError:
        sys.exit(f"the new node was ready and acknowledged a message for device {device}, which never arrived")


def measure(cluster: Cluster, routes: int) -> dict[str, str]:
    owner, peer = join(cluster, "owner"), join(cluster, "peer")
    idle_bytes = {node: node.resident_bytes() for node in (owner, peer)}

    began = time.monotonic()
    subscribers = make_routes(owner, routes)
    wait(lambda: peer.metric("routes") >= routes)
    made_s = time.monotonic() - began
    time.sleep(SETTLE_S)
    route_bytes = {node: (node.resident_bytes() - idle) / routes for node, idle in idle_bytes.items()}
    check_links(cluster, "while the routes were made")

    began = time.monotonic()
    joiner = join(cluster, "joiner")
    publisher = connect(joiner.mqtt, "publisher").stream
    for device in (routes - 1, routes // 2, 0):
        check_delivery(publisher, subscribers, device)
    joined_s = time.monotonic() - began
    wait(lambda: all(node.api("cluster")["converged"] for node in (owner, peer, joiner)))
    check_links(cluster, "while a node joined")

    for stream in subscribers:
        stream.close()
    removed_s = wait(lambda: peer.metric("routes") == joiner.metric("routes") == 0, 5 * TIMEOUT_S, pause_s=0.2)
    check_links(cluster, "while the routes were removed")
    return {
        f"making {routes:,} routes, until the peer has them all": f"{made_s:.1f} s",
        "memory of a route at a peer": f"{route_bytes[peer]:.0f} B",
        "memory of a route and its subscription at the owner": f"{route_bytes[owner]:.0f} B",
        "from the start of a new node until it is ready and its first message has arrived": f"{joined_s:.1f} s",
        "from the end of all connections until the peers have no route left": f"{removed_s:.1f} s",
    }


def main() -> None:
    parser = script.parser(__doc__)
    parser.add_argument("--routes", type=int, default=10_000_000, help="the number of routes (default: ten million)")
    parser.add_argument("--json", action="store_true", help="print one JSON object")
    arguments = parser.parse_args()
    if arguments.routes < 1:
        parser.error("--routes is at least 1")
    with ExitStack() as stack:
        figures = measure(Cluster(stack, arguments.program), arguments.routes)
    print(json.dumps(figures) if arguments.json else "\n".join(f"{label}: {it}" for label, it in figures.items()))


if __name__ == "__main__":
    script.run(main)
