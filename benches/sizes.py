"""Checks that millions of sessions or retained messages stop no heartbeat.

They are made at one of two nodes on loopback, and a third node joins. Then the node with the sessions is killed, and
the retained messages are deleted. The run fails if a running peer is declared down, or if anything is missing.
"""

import os
import signal
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress

from benches.support.large_cluster import MEMORY_RESERVE, Figures, LargeCluster, available_bytes
from benches.support.sessions import add_sessions, request_session, subscriber
from tests.harness import mqtt, script
from tests.harness.checks import wait
from tests.harness.node import Node

TIMEOUT_S = 300
BATCH = 25_000
PAYLOAD = bytes(32)


@contextmanager
def watched_cluster(program: str, lines: str, subject: str, figures: Figures) -> Iterator[LargeCluster]:
    """Starts two nodes, and measures how long any node takes to answer while the caller works."""
    is_over, longest = threading.Event(), 0.0

    def probe() -> None:
        nonlocal longest
        while not is_over.wait(0.1):
            if available_bytes() < MEMORY_RESERVE:
                print("stopped, because the machine's memory is running out", file=sys.stderr)
                return os.kill(os.getpid(), signal.SIGINT)
            for node in list(cluster.nodes):
                began = time.monotonic()
                with suppress(OSError):
                    node.get("/health/live")
                if node in cluster.nodes:
                    longest = max(longest, time.monotonic() - began)

    with ExitStack() as stack:
        cluster = LargeCluster(stack, program, lines, "max_connect_rate = 1000000")
        cluster.add()
        cluster.add()
        cluster.settle(TIMEOUT_S)
        stack.callback(is_over.set)
        threading.Thread(target=probe, daemon=True).start()
        yield cluster
        downs, pauses = cluster.logged("peer down"), cluster.logged("this node was paused")
        figures.add(f"{subject}: slowest answer of a node", f"{longest:.2f} s")
        figures.add(f"{subject}: running peers declared down", f"{downs} times")
        if downs or pauses:
            sys.exit(
                f"{subject}: peers were declared down {downs} times, and nodes stood still {pauses} times; "
                f"the logs are in {cluster.keep_logs()}"
            )


@contextmanager
def timed(label: str, figures: Figures) -> Iterator[None]:
    began = time.monotonic()
    yield
    figures.add(label, f"{time.monotonic() - began:.1f} s")


def join(cluster: LargeCluster) -> Node:
    node = cluster.add()
    node.wait_ready(TIMEOUT_S)
    return node


def resumes(node: Node, device: int) -> bool:
    """Returns whether the node accepts the device. Ends the run if it does so without the session."""
    with request_session(node, f"device-{device}", f"devices/{device}/#") as client:
        connack = client.recv(4)
    if connack == mqtt.connack(session_present=False):
        sys.exit(f"device-{device} has lost its session")
    return connack == mqtt.connack(session_present=True)


def measure_sessions(program: str, count: int, figures: Figures) -> None:
    subject = f"{count:,} sessions"
    lines = f'sessions.max_sessions = {count + 100}\nsessions.max_copy_bytes = "16GiB"'
    with watched_cluster(program, lines, subject, figures) as cluster:
        before = [node.resident_bytes() for node in cluster.nodes]
        with timed(f"{subject}: made in", figures):
            add_sessions(cluster.nodes[0], count)
        for role, node, empty in zip(("owner", "standby"), cluster.nodes, before):
            figures.add(f"{subject}: each at its {role}", f"{(node.resident_bytes() - empty) / count:,.0f} B")
        with timed(f"{subject}: a new node is ready after", figures):
            join(cluster)
        cluster.settle(TIMEOUT_S)
        with timed(f"{subject}: failed over and replicated after a kill in", figures):
            cluster.kill(0)
            wait(lambda: all(resumes(node, number) for number, node in enumerate(cluster.nodes[:count])), TIMEOUT_S, 1)
            wait(lambda: sum(it.metric("adopted_sessions_total") for it in cluster.nodes) >= count, TIMEOUT_S, 0.2)
            cluster.settle(TIMEOUT_S)
        if any("is unresponsive and has not failed over" in line for line in cluster.log_lines()):
            sys.exit(f"{subject}: a node has stopped waiting for the adoption")


def retain(cluster: LargeCluster, name: str, count: int, payload: bytes) -> None:
    """Stores or deletes the messages. At most two batches are under way, because a full link drops QoS 0."""

    def await_done(done: int) -> None:
        def has_done(node: Node) -> bool:
            return node.metric("retained") >= done if payload else node.metric("retained") <= count - done

        wait(lambda: all(map(has_done, cluster.nodes)), TIMEOUT_S)

    with subscriber(cluster.nodes[0], name, "nothing") as client:
        for first in range(0, count, BATCH):
            topics = (f"site/{it % 100}/device/{it}/state" for it in range(first, min(first + BATCH, count)))
            client.sendall(b"".join(mqtt.publish(topic, payload, retain=True) for topic in topics))
            await_done(first)
        await_done(count)


def measure_retained(program: str, count: int, figures: Figures) -> None:
    subject = f"{count:,} retained messages"
    lines = f'retained = {{ max_messages = {count}, max_bytes = "16GiB", max_memory = "16GiB" }}'
    with watched_cluster(program, lines, subject, figures) as cluster:
        before = cluster.resident_bytes()
        with timed(f"{subject}: stored at two nodes in", figures):
            retain(cluster, "writer", count, PAYLOAD)
        each = (cluster.resident_bytes() - before) / count / len(cluster.nodes)
        figures.add(f"{subject}: each at a node, with {len(PAYLOAD)} bytes of payload", f"{each:,.0f} B")
        with timed(f"{subject}: a new node is ready after", figures):
            node = join(cluster)
        if (found := node.metric("retained")) < count:
            sys.exit(f"{subject}: the new node is ready with only {found:,.0f}")
        with timed(f"{subject}: deleted at three nodes in", figures):
            retain(cluster, "eraser", count, b"")


def main() -> None:
    parser = script.parser(__doc__)
    parser.add_argument("--sessions", type=int, default=2_000_000, help="0 skips the sessions")
    parser.add_argument("--retained", type=int, default=5_000_000, help="0 skips the retained messages")
    parser.add_argument("--json", action="store_true")
    arguments = parser.parse_args()
    if min(arguments.sessions, arguments.retained) < 0:
        parser.error("a size cannot be negative")
    figures = Figures(arguments.json)
    # A process that is woken waits for its turn, and finds more to do at once.
    os.sched_setscheduler(0, os.SCHED_BATCH, os.sched_param(0))
    if arguments.sessions:
        measure_sessions(arguments.program, arguments.sessions, figures)
    if arguments.retained:
        measure_retained(arguments.program, arguments.retained, figures)
    figures.finish()


if __name__ == "__main__":
    script.run(main)
