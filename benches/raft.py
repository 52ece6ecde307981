"""Measures CONNECT and SUBSCRIBE on three voters, beside gossip mode: scripts/benchmarks raft PROGRAM

The nodes have data directories, first in memory, where a sync is free, and then on a disk.
"""

import json
import socket
import statistics
import subprocess
import tempfile
import time
from contextlib import ExitStack

from benches.support.sessions import add_sessions
from tests.harness import mqtt, script
from tests.harness.client import dial, expect_bytes
from tests.harness.cluster import Cluster
from tests.harness.node import Node
from tests.harness.process import scratch

MEMORY = "/dev/shm"
SAMPLES = 1_000
CHURN_PER_S = 200
CONNACK, SUBACK = mqtt.connack(), mqtt.suback(0)


def start(stack: ExitStack, program: str, mode: str, parent: str) -> Cluster:
    cluster = Cluster(stack, program, f'cluster.consistency = "{mode}"', directory=scratch(stack, parent), durable=True)
    cluster.start(3)
    time.sleep(1)
    return cluster


def connects_per_second(nodes: list[Node], clients: int, *options: str) -> float:
    addresses = ",".join(f"127.0.0.1:{node.mqtt}" for node in nodes)
    arguments = f"bench conn --clients {clients} --nodes {addresses} --json".split()
    return float(json.loads(subprocess.check_output([nodes[0].program, *arguments, *options]))["per_second"])


def connect(node: Node, name: str) -> tuple[socket.socket, float]:
    """Connects with a clean session. Also returns the seconds from CONNECT to CONNACK."""
    stream = dial(node.mqtt)
    began = time.monotonic()
    stream.sendall(mqtt.connect(name))
    expect_bytes(stream, CONNACK)
    return stream, time.monotonic() - began


def subscribe(streams: list[socket.socket], prefix: str) -> float:
    """Subscribes each client to a new filter. Returns the seconds until all have their SUBACKs."""
    began = time.monotonic()
    for number, stream in enumerate(streams):
        stream.sendall(mqtt.subscribe([f"{prefix}/{number}"], 0))
    for stream in streams:
        expect_bytes(stream, SUBACK)
    return time.monotonic() - began


def percentiles(seconds: list[float]) -> str:
    cuts = statistics.quantiles(seconds, n=100)
    return f"{cuts[49] * 1_000:.2f}; {cuts[98] * 1_000:.2f}"


def measure(cluster: Cluster, label: str) -> None:
    connacks, subacks = [], []
    for number in range(SAMPLES):
        stream, seconds = connect(cluster.nodes[number % 3], f"single-{number}")
        with stream:
            connacks.append(seconds)
            subacks.append(subscribe([stream], f"single/{number}"))
    print(f"[{label}] CONNACK at p50 and p99, ms: {percentiles(connacks)}")
    print(f"[{label}] SUBACK at p50 and p99, ms: {percentiles(subacks)}", flush=True)
    with ExitStack() as stack:
        streams = [stack.enter_context(connect(cluster.nodes[it % 3], f"many-{it}")[0]) for it in range(200)]
        subscribes = 100 * len(streams) / sum(subscribe(streams, f"many/{turn}") for turn in range(100))
    connects = statistics.median(connects_per_second(cluster.nodes, 10_000) for _ in range(3))
    print(f"[{label}] connects per second: {connects:,.0f}")
    print(f"[{label}] subscribes per second: {subscribes:,.0f}", flush=True)


def join(cluster: Cluster, sessions: int) -> None:
    add_sessions(cluster.nodes[0], sessions)
    node = cluster.add("newcomer")
    seconds = node.wait_ready()
    print(f"[Raft] start of a node that learns {node.metric('raft_claims'):,.0f} claims, s: {seconds:.1f}", flush=True)


def churn(cluster: Cluster, seconds: int) -> None:
    until, connects, largest = time.monotonic() + seconds, 0, 0
    while time.monotonic() < until:
        connects_per_second(cluster.nodes, 5_000, "--rate", str(CHURN_PER_S))
        connects += 5_000
        files = [node.data / "raft" / name for node in cluster.nodes for name in ("log", "snapshot")]
        largest = max(largest, *(file.stat().st_size for file in files if file.exists()))
    print(f"{connects} connects in {seconds} s: no log or snapshot had more than {largest} B", flush=True)


def main() -> None:
    parser = script.parser(__doc__)
    parser.add_argument("--disk", default=tempfile.gettempdir(), help="a directory on the disk to measure")
    parser.add_argument("--sessions", type=int, default=100_000, help="the sessions that a fourth node finds")
    parser.add_argument("--churn", type=int, metavar="S", help="only connect and disconnect, and watch the files")
    arguments = parser.parse_args()
    program = arguments.program
    if arguments.churn:
        with ExitStack() as stack:
            churn(start(stack, program, "raft", arguments.disk), arguments.churn)
        return
    for mode, parent, label in (
        ("gossip", MEMORY, "gossip"),
        ("raft", MEMORY, "Raft"),
        ("raft", arguments.disk, "Raft on a disk"),
    ):
        with ExitStack() as stack:
            measure(start(stack, program, mode, parent), label)
    with ExitStack() as stack:
        join(start(stack, program, "raft", MEMORY), arguments.sessions)


if __name__ == "__main__":
    script.run(main)
