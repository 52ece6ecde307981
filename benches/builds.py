"""Compares builds by the instructions that whole nodes take for each message, without the kernel's. Needs valgrind.

One publisher and one subscriber run in lockstep, so the counts depend little on the machine's load.
"""

import os
import re
import shutil
import subprocess
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

from tests.harness import mqtt, script
from tests.harness.client import Client, connect
from tests.harness.cluster import Cluster
from tests.harness.node import Node
from tests.harness.process import scratch

ROUNDS = 600


class Workload(NamedTuple):
    qos: int
    burst: int
    topics: int = 1
    nodes: int = 1
    durable: bool = False


WORKLOADS = {
    "single-qos-1": Workload(qos=1, burst=1),
    "burst-qos-0": Workload(qos=0, burst=20),
    "burst-qos-1": Workload(qos=1, burst=20),
    "topics-qos-1": Workload(qos=1, burst=20, topics=10),
    "forwarded": Workload(qos=1, burst=20, topics=10, nodes=2),
    "replicated": Workload(qos=1, burst=20, topics=10, nodes=2, durable=True),
}


def exchange(publisher: Client, subscriber: Client, workload: Workload, rounds: int) -> None:
    numbers = range(1, workload.burst + 1)
    burst = b"".join(
        mqtt.publish(f"site/{n % workload.topics}", bytes(128), workload.qos, packet_id=n) for n in numbers
    )
    for _ in range(rounds):
        publisher.stream.sendall(burst)
        subscriber.stream.sendall(b"".join(mqtt.response(*subscriber.read()) for _ in numbers))
        for _ in range(workload.burst if workload.qos else 0):
            publisher.until(mqtt.PUBACK)


def control(nodes: list[Node], command: str) -> None:
    for node in nodes:
        subprocess.run(["vgdb", f"--pid={node.pid}", *command.split()], check=True, capture_output=True)


def measure(program: str, workload: Workload, keep: Path | None) -> int:
    with ExitStack() as stack:
        directory = scratch(stack)
        cluster = Cluster(stack, "valgrind", 'cluster.dead_after = "20s"', durable=workload.durable, logs=True)
        nodes = [cluster.create() for _ in range(workload.nodes)]
        for node in nodes:
            output = f"--callgrind-out-file={directory / node.name}"
            node.arguments[:0] = ["--tool=callgrind", "--instr-atstart=no", output, program]
            # With more threads, stealing work would vary between runs.
            node.options["env"]["TOKIO_WORKER_THREADS"] = "1"
            node.start()
        cluster.wait_converged()
        nodes[-1].wait_until(lambda: all(node.has_replicas(workload.nodes) for node in nodes))
        publisher = connect(nodes[0].mqtt, "publisher")
        subscriber = connect(nodes[-1].mqtt, "subscriber", clean=not workload.durable)
        subscriber.subscribe("site/+", workload.qos)
        control(nodes, "instrumentation on")
        exchange(publisher, subscriber, workload, 50)
        control(nodes, "zero")
        rounds = ROUNDS * (5 if workload.burst == 1 else 1)
        exchange(publisher, subscriber, workload, rounds)
        control(nodes, "dump")
        if keep:
            shutil.copytree(directory, keep, dirs_exist_ok=True)
        totals = (re.findall(r"(?m)^totals: (\d+)", (directory / f"{node.name}.1").read_text())[0] for node in nodes)
        return sum(map(int, totals)) // (rounds * workload.burst)


def main() -> None:
    parser = script.parser(__doc__, takes_program=False)
    parser.add_argument("programs", nargs="+", type=os.path.abspath, help="binaries; the first is the baseline")
    parser.add_argument("--only", nargs="+", choices=WORKLOADS, default=WORKLOADS)
    parser.add_argument("--keep", type=Path, help="a directory for the last binary's callgrind profiles")
    options = parser.parse_args()
    for name in options.only:
        counts = [measure(it, WORKLOADS[name], options.keep and options.keep / name) for it in options.programs]
        print(f"{name:14}", *(f"{count:9,} {count / counts[0] - 1:+7.1%}" for count in counts), flush=True)


if __name__ == "__main__":
    script.run(main)
