"""Measures the cost of sessions.copies on three nodes without data directories: scripts/benchmarks copies PROGRAM

Each figure comes from fresh nodes on loopback.
"""

import json
import signal
import statistics
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from itertools import product

from benches.support import SETTLE_S
from benches.support.sessions import add_sessions, subscriber
from tests.harness import mqtt, script
from tests.harness.checks import wait
from tests.harness.client import expect_bytes
from tests.harness.cluster import Cluster
from tests.harness.node import Node

COPIES = (1, 2, 3)
TURNS = 11


@contextmanager
def start(program: str, copies: int) -> Iterator[list[Node]]:
    with ExitStack() as stack:
        nodes = Cluster(stack, program, f"sessions.copies = {copies}").start(3, replicas=copies)
        time.sleep(1)
        yield nodes


def puback_ms(node: Node) -> float:
    """Returns the median time to the PUBACK of a message for an offline session on the same node."""
    subscriber(node, "sleeper", "post").close()
    message, puback, times = mqtt.publish("post", bytes(100), 1), mqtt.ack(mqtt.PUBACK), []
    with subscriber(node, "publisher", "nothing") as publisher:
        for _ in range(1_000):
            began = time.monotonic()
            publisher.sendall(message)
            expect_bytes(publisher, puback)
            times.append(time.monotonic() - began)
            time.sleep(0.002)
    return statistics.median(times) * 1_000


def cpu_per_million(program: str, nodes: list[Node]) -> float:
    """Returns the CPU seconds of all nodes to queue a million messages on one node, and to deliver them later."""
    before = sum(node.cpu_seconds() for node in nodes)
    arguments = f"bench drain --clients 100 --queued 10000 --size 128 --nodes 127.0.0.1:{nodes[0].mqtt}".split()
    subprocess.run([program, *arguments], check=True, stdout=subprocess.DEVNULL)
    return sum(node.cpu_seconds() for node in nodes) - before


def clean_cpu_per_million(program: str, nodes: list[Node], qos: int, subscribers_at: int) -> float:
    """Returns the CPU seconds of all nodes for a million messages between clean sessions."""
    pids = ",".join(str(node.pid) for node in nodes)
    places = f"--nodes 127.0.0.1:{nodes[0].mqtt} --subscribers-at 127.0.0.1:{nodes[subscribers_at].mqtt}"
    arguments = f"bench p2p --pairs 20 --size 128 --duration 1 --qos {qos} --pid {pids} {places} --json".split()
    return float(json.loads(subprocess.check_output([program, *arguments]))["cost"]["broker_cpu_seconds_per_million"])


def compare_clean_sessions(program: str) -> None:
    """Prints medians for clean sessions. The clusters take turns, since a machine's speed drifts."""
    with ExitStack() as stack:
        clusters = [stack.enter_context(start(program, copies)) for copies in COPIES]
        logged = sum(nodes[0].metric("session_log_bytes_total") for nodes in clusters)
        for qos, (node, place) in product((0, 1), enumerate(("on one node", "across nodes"))):
            turns = [[clean_cpu_per_million(program, nodes, qos, node) for nodes in clusters] for _ in range(TURNS)]
            medians = "; ".join(f"{statistics.median(runs):.2f}" for runs in zip(*turns, strict=True))
            print(f"copies = {COPIES}: clean, QoS {qos}, {place}: {medians} CPU s per million", flush=True)
        logged = sum(nodes[0].metric("session_log_bytes_total") for nodes in clusters) - logged
        print(f"clean sessions wrote {logged:.0f} B for standbys", flush=True)


def peer_bytes(nodes: list[Node], sessions: int) -> float:
    """Creates offline sessions on the first node. Returns the growth of both other nodes for each."""
    before = sum(node.resident_bytes() for node in nodes[1:])
    add_sessions(nodes[0], sessions)
    time.sleep(SETTLE_S)
    return (sum(node.resident_bytes() for node in nodes[1:]) - before) / sessions


def seconds_to_recover(nodes: list[Node], sessions: int) -> float:
    """Kills the first node. Returns the time until its sessions are on both other nodes."""
    nodes[0].send_signal(signal.SIGKILL)
    return wait(
        lambda: (
            sum(node.metric("adopted_sessions_total") for node in nodes[1:]) == sessions
            and all(node.has_replicas(2) for node in nodes[1:])
        )
    )


def main() -> None:
    parser = script.parser(__doc__)
    parser.add_argument("--sessions", type=int, default=100_000, help="the number of offline sessions")
    parser.add_argument("--clean", action="store_true", help="measure clean sessions instead of persistent ones")
    arguments = parser.parse_args()
    program = arguments.program
    if arguments.clean:
        compare_clean_sessions(program)
        return
    for copies in COPIES:
        column = f"[copies = {copies}]"
        with start(program, copies) as nodes:
            print(f"{column} time to the PUBACK, ms: {puback_ms(nodes[0]):.2f}", flush=True)
        with start(program, copies) as nodes:
            print(f"{column} CPU s per million messages: {cpu_per_million(program, nodes):.2f}", flush=True)
        with start(program, copies) as nodes:
            print(f"{column} memory of a session on peers, B: {peer_bytes(nodes, arguments.sessions):,.0f}", flush=True)
            if copies > 1:
                seconds = seconds_to_recover(nodes, arguments.sessions)
                print(f"{column} from a kill until failed over and replicated, s: {seconds:.1f}", flush=True)


if __name__ == "__main__":
    script.run(main)
