"""Nodes with 256 MiB survive the largest messages: from many clients, to many clients, and through bridges.

Needs root, for the control groups, and an optimised binary, because a debug build has another allocator.
"""

import os
import shlex
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import Any

from tests.harness import mqtt, script
from tests.harness.checks import expect, wait
from tests.harness.client import Client, Refused, connect, dial
from tests.harness.cluster import Cluster
from tests.harness.mqtt import Message
from tests.harness.node import Node, start_node
from tests.harness.ports import free_port
from tests.harness.process import scratch

MEMORY_BYTES = 256 << 20
MESSAGE_COUNT = 2
# The peak depends on the node that runs the bridge, and on the timing.
ROUNDS = 5
PAYLOAD = b'{"samples":[' + b",".join([b'{"v":1}'] * ((15 << 20) // 8)) + b"]}"
BRIDGE = """
[[bridge]]
name = "sorter"
type = "local"
out = [{ source = "in", target = "out", body = "${json.samples | sort | first}" }]
"""
IMAGE = b"x" * 16_000_000
CLIENT_COUNT = 20
PATIENCE_S = 90
REFUSALS = 'protocol_errors_total{reason="QuotaExceeded"}'
REPLICA_FILE_BYTES = "replica_file_bytes"
COPIER = """
[[bridge]]
name = "NAME"
type = "local"
out = [{ source = "images/#", target = "NAME/${topic}", retain = true, qos = 1 }]
"""


def limited(stack: ExitStack, program: str, name: str) -> str:
    """Returns a script that runs the program in a new control group."""
    root = Path("/sys/fs/cgroup")
    is_v1 = (root / "memory").is_dir()
    group = (root / "memory" if is_v1 else root) / f"flockmq-test-{os.getpid()}-{name}"
    group.mkdir()
    stack.callback(group.rmdir)
    (group / ("memory.limit_in_bytes" if is_v1 else "memory.max")).write_text(str(MEMORY_BYTES))
    wrapper = scratch(stack) / "flockmq"
    wrapper.write_text(f'#!/bin/sh\necho $$ >{group}/cgroup.procs && exec {shlex.quote(program)} "$@"\n')
    wrapper.chmod(0o755)
    return str(wrapper)


def start_cluster(stack: ExitStack, program: str, bridge: str) -> Cluster:
    # The groups must outlast the nodes.
    programs = [limited(stack, program, str(number)) for number in range(3)]
    cluster = Cluster(stack, program, bridge, durable=True, logs=True)
    for wrapper in programs:
        node = cluster.create()
        node.program = wrapper
    for node in cluster.nodes:
        node.start()
    for node in cluster.nodes:
        node.wait_ready()
    wait(lambda: all(node.has_replicas() for node in cluster.nodes), goal="2 replicas")
    wait(lambda: cluster.nodes[0].api("bridges")["bridges"][0]["workers"], goal="the bridge has a worker")
    cluster.wait_converged()
    return cluster


def start_alone(stack: ExitStack, program: str, lines: str = "") -> Node:
    return start_node(stack, limited(stack, program, "alone"), lines, durable=True, logs=True)


def patient_client(node: Node, timeout_s: float = PATIENCE_S) -> Client:
    client = Client(dial(node.mqtt, timeout_s=timeout_s), 5)
    expect("CONNACK", client.connect(), 0)
    return client


def count_shortages(node: Node) -> int:
    return node.output().count("large messages are waiting for memory")


def retain_image(node: Node, number: int) -> None:
    with closing(patient_client(node)) as client:
        client.publish(Message(f"images/{number}", IMAGE, 1, True))


def retain_images(nodes: list[Node], count: int) -> None:
    """Publishes each image on a connection of its own, all at once."""

    def retain(number: int) -> None:
        node = nodes[number % len(nodes)]
        try:
            retain_image(node, number)
        except ConnectionError:
            # A node closes an upload that has waited for 30 s, and the device sends it again.
            expect("the node runs", node.is_running(), True)
            expect("the node has counted it", node.metric(REFUSALS) > 0, True)
            retain_image(node, number)

    with ThreadPoolExecutor(count) as pool:
        list(pool.map(retain, range(count)))


def check_uploads_and_slow_readers(program: str) -> None:
    with ExitStack() as stack:
        node = start_alone(stack, program)
        retain_images([node], CLIENT_COUNT)
        expect("some uploads have waited", node.metric('throttled_total{reason="memory"}') > 0, True)

        readers = [patient_client(node) for _ in range(CLIENT_COUNT)]
        for number, reader in enumerate(readers):
            stack.callback(reader.stream.close)
            reader.subscribe(f"images/{number}", 0)
        # Nobody reads yet, so each image that the node has loaded stays in its memory.
        earlier = count_shortages(node)
        wait(lambda: count_shortages(node) > earlier, PATIENCE_S, goal="the other images have waited for long")
        with closing(connect(node.mqtt)) as bystander:
            bystander.publish(Message("small", b"x", 1))
        with ThreadPoolExecutor(CLIENT_COUNT) as pool:
            is_whole = list(pool.map(lambda reader: reader.receive(1)[0].payload == IMAGE, readers))
        expect("whole images", is_whole, [True] * CLIENT_COUNT)


def check_unfinished_uploads(program: str) -> None:
    with ExitStack() as stack:
        node = start_alone(stack, program)
        clients = [patient_client(node, 0.5) for _ in range(CLIENT_COUNT)]
        for client in clients:
            stack.callback(client.stream.close)
            with suppress(TimeoutError):
                client.stream.sendall(mqtt.publish("images/0", IMAGE, version=5)[:-1])
        with closing(connect(node.mqtt)) as bystander:
            bystander.publish(Message("medium", b"x" * (1 << 20), 1))
        wait(lambda: node.metric(REFUSALS) > 0, PATIENCE_S, goal="a waiting upload is refused")

        for client in clients:
            client.stream.close()
        retain_image(node, 0)


def check_too_many_copies(program: str) -> None:
    with ExitStack() as stack:
        node = start_alone(stack, program, "".join(COPIER.replace("NAME", name) for name in "abc"))
        code = 0
        try:
            retain_image(node, 0)
        except Refused as refusal:
            code = refusal.code
        expect("the message is refused", code >= 0x80, True)
        expect("refusals", node.metric('messages_dropped_total{reason="packet_too_large"}'), 1)


def check_workers_whose_target_is_down(program: str) -> None:
    """Each worker keeps a message, which becomes a record of six times its size at each attempt."""
    hook = f'[[webhook]]\nname = "app"\nurl = "http://127.0.0.1:{free_port()}/"\nsource = "in"\nworkers = 32\n'
    with ExitStack() as stack:
        node = start_alone(stack, program, hook)
        accepted = 0
        # The node stops reading when its memory is full.
        with suppress(TimeoutError):
            while accepted < CLIENT_COUNT:
                client = patient_client(node, 10)
                stack.callback(client.stream.close)
                client.publish(Message("in", bytes(10 << 20), 1))
                accepted += 1
        expect("some messages are accepted", accepted > 0, True)
        node.kill()
        node.start()
        node.wait_ready()

        def busy_workers() -> list[dict[str, Any]]:
            return [worker for worker in node.api("bridges")["bridges"][0]["workers"] if worker["queued"]]

        wait(busy_workers, goal="the workers have their queues")
        wait(lambda: all(worker.get("last_error") for worker in busy_workers()), PATIENCE_S, goal="each one has tried")
        expect("messages", sum(worker["queued"] for worker in busy_workers()), accepted)


def check_bridged_images(program: str) -> None:
    count = 6
    with ExitStack() as stack:
        bridge = COPIER.replace("NAME", "copies").replace('type = "local"', 'type = "local"\nmax_queue_bytes = "1GiB"')
        cluster = start_cluster(stack, program, bridge)
        retain_images(cluster.nodes, count)
        with closing(patient_client(cluster.nodes[0])) as reader:
            reader.subscribe("copies/#", 1)
            topics: set[str] = set()
            while len(topics) < count:
                topics.add(reader.receive(1)[0].topic)
        expect("killed nodes", [node.name for node in cluster.nodes if not node.is_running()], [])


def check_stalled_readers_beside_a_link(program: str) -> None:
    with ExitStack() as stack:
        near, far, _ = start_cluster(stack, program, COPIER.replace("NAME", "copies")).nodes
        with closing(patient_client(far)) as publisher, closing(patient_client(near)) as bystander:
            bystander.subscribe("last", 1)
            for number in range(40):
                reader = patient_client(near)
                stack.callback(reader.stream.close)
                reader.subscribe(f"stalled/{number}", 1)
                publisher.publish(Message(f"stalled/{number}", IMAGE[:8_000_000], 1))
            publisher.publish(Message("last", b"small", 1))
            expect("the message behind the large ones", bystander.receive(1)[0].payload, b"small")
        expect("some readers are closed", near.metric(REFUSALS) > 0, True)


def check_interrupted_downloads(program: str) -> None:
    """Each device goes offline while its image is in flight. Together the images exceed the memory."""
    count = 40
    with ExitStack() as stack:
        near, far, third = start_cluster(stack, program, COPIER.replace("NAME", "copies")).nodes
        with closing(patient_client(far)) as publisher:
            for number in range(count):
                qos = 1 + number % 2
                device = connect(near.mqtt, f"device{number}", clean=False)
                with closing(device.stream):
                    device.subscribe(f"download/{number}", qos)
                    publisher.publish(Message(f"download/{number}", IMAGE[:8_000_000], qos))
                    expect("the download has begun", len(device.stream.recv(1)), 1)
        near.kill()
        for number in range(count):
            with closing(Client(dial(third.mqtt, timeout_s=PATIENCE_S))) as device:
                expect("CONNACK", device.connect(f"device{number}", clean=False), 0)
                expect("the image is whole", device.receive(1)[0].payload == IMAGE[:8_000_000], True)


def check_failover_of_downloads(program: str) -> None:
    """Every node serves slow downloads, and then one of them has to take over those of another."""
    count = 16
    with ExitStack() as stack:
        nodes = start_cluster(stack, program, COPIER.replace("NAME", "copies")).nodes
        for node in nodes:
            with closing(patient_client(node)) as publisher:
                for number in range(count):
                    name = f"{node.name}-{number}"
                    device = connect(node.mqtt, name, clean=False)
                    stack.callback(device.stream.close)
                    device.subscribe(name, 1)
                    publisher.publish(Message(name, IMAGE[:8_000_000], 1))
        lost, *others = nodes
        wait(lost.has_replicas, goal="the standby has all images")
        lost.kill()
        for number in range(count):
            with closing(Client(dial(others[0].mqtt, timeout_s=PATIENCE_S))) as device:
                expect("CONNACK", device.connect(f"{lost.name}-{number}", clean=False), 0)
                expect("the image is whole", device.receive(1)[0].payload == IMAGE[:8_000_000], True)
        expect("killed nodes", [node.name for node in others if not node.is_running()], [])


def check_failover_from_a_replica_file(program: str) -> None:
    """After a power failure, a standby reads a replica that is twice as large as its memory."""
    count = 32
    with ExitStack() as stack:
        nodes = start_cluster(stack, program, COPIER.replace("NAME", "copies")).nodes
        lost, *others = nodes
        with closing(patient_client(lost)) as publisher:
            for number in range(count):
                with closing(connect(lost.mqtt, f"device{number}", clean=False)) as device:
                    device.subscribe(f"download/{number}", 1)
                publisher.publish(Message(f"download/{number}", IMAGE, 1))

        def has_stored_all() -> bool:
            return any(node.metric(REPLICA_FILE_BYTES) >= count * len(IMAGE) for node in others)

        wait(has_stored_all, PATIENCE_S, goal="the replica file has all images")
        for node in nodes:
            node.send_signal(signal.SIGSTOP)
        for node in nodes:
            node.kill()
        for node in others:
            node.start()

        def has_failed_over() -> bool:
            expect("killed nodes", [node.name for node in others if not node.is_running()], [])
            return any("failover complete" in node.output() for node in others)

        wait(has_failed_over, 2 * PATIENCE_S, goal="the failover")
        # The last image may not have been synced.
        for number in range(count - 1):
            with closing(Client(dial(others[0].mqtt, timeout_s=PATIENCE_S))) as device:
                expect("CONNACK", device.connect(f"device{number}", clean=False), 0)
                expect("the image is whole", device.receive(1)[0].payload == IMAGE, True)


def check_drain_of_large_queues(program: str) -> None:
    count = 36
    with ExitStack() as stack:
        drained, *others = start_cluster(stack, program, COPIER.replace("NAME", "copies")).nodes
        with closing(patient_client(drained)) as publisher:
            for number in range(count):
                with closing(connect(drained.mqtt, f"device{number}", clean=False)) as device:
                    device.subscribe(f"download/{number}", 1)
                publisher.publish(Message(f"download/{number}", IMAGE[:8_000_000], 1))
        drained.api("cluster/drain", "POST", {})
        wait(lambda: not drained.is_running(), PATIENCE_S, goal="the drained node has stopped")
        expect("killed nodes", [node.name for node in others if not node.is_running()], [])
        for number in range(count):
            with closing(Client(dial(others[number % 2].mqtt, timeout_s=PATIENCE_S))) as device:
                expect("CONNACK", device.connect(f"device{number}", clean=False), 0)
                expect("the image is whole", device.receive(1)[0].payload == IMAGE[:8_000_000], True)


def check_expensive_template(program: str) -> None:
    with ExitStack() as stack:
        cluster = start_cluster(stack, program, BRIDGE)
        first = cluster.nodes[0]
        with closing(connect(first.mqtt)) as client:
            for _ in range(MESSAGE_COUNT):
                client.publish(Message("in", PAYLOAD, 1))

        def has_rejected_both() -> bool:
            expect("killed nodes", [node.name for node in cluster.nodes if not node.is_running()], [])
            workers = first.api("bridges")["bridges"][0]["workers"]
            # The first message fills the dead-letter queue, so the second stays in the bridge's queue.
            return any("dead-letter queue is full" in (worker.get("last_error") or "") for worker in workers)

        wait(has_rejected_both, goal="the template has rejected both messages")
        cluster.wait_converged()


def main() -> int:
    arguments = script.parser(__doc__).parse_args()
    checks = [
        check_uploads_and_slow_readers,
        check_unfinished_uploads,
        check_too_many_copies,
        check_workers_whose_target_is_down,
        check_bridged_images,
        check_stalled_readers_beside_a_link,
        check_interrupted_downloads,
        check_failover_of_downloads,
        check_failover_from_a_replica_file,
        check_drain_of_large_queues,
    ]
    for check in checks + [check_expensive_template] * ROUNDS:
        check(arguments.program)
        print(f"ok: {check.__name__}", flush=True)
    return 0


if __name__ == "__main__":
    script.run(main)
