"""Measures the cost of the black box: CPU with it on and off, its memory, and the time of a query.

scripts/benchmarks black-box target/release/flockmq
"""

import json
import statistics
import subprocess
import time
from contextlib import ExitStack

from tests.harness import script
from tests.harness.cluster import Cluster
from tests.harness.node import Node

# A name, the arguments of `flockmq bench`, and the node of the subscribers.
LOADS = [
    ("20 pairs, QoS 0, as fast as possible", "p2p --pairs 20 --qos 0", 0),
    ("20 pairs, QoS 1, as fast as possible", "p2p --pairs 20 --qos 1", 0),
    ("20 pairs across two nodes, QoS 0", "p2p --pairs 20 --qos 0", 1),
    ("20 pairs across two nodes, QoS 1", "p2p --pairs 20 --qos 1", 1),
    ("1 to 100, QoS 0", "fanout --subscribers 100 --qos 0", 0),
    ("100 pairs, QoS 1, 10,000 a second", "p2p --pairs 100 --qos 1 --rate 10000", 0),
]


def start(stack: ExitStack, program: str, is_enabled: bool) -> list[Node]:
    return Cluster(stack, program, f"black_box.enabled = {json.dumps(is_enabled)}").start(2, replicas=2)


def cpu_per_million(program: str, nodes: list[Node], load: str, subscribers_at: int) -> float:
    pids = ",".join(str(node.pid) for node in nodes)
    places = f"--nodes 127.0.0.1:{nodes[0].mqtt} --subscribers-at 127.0.0.1:{nodes[subscribers_at].mqtt}"
    arguments = f"bench {load} --size 128 --duration 1 --pid {pids} {places} --json".split()
    return float(json.loads(subprocess.check_output([program, *arguments]))["cost"]["broker_cpu_seconds_per_million"])


def ask(node: Node, query: str) -> float:
    """Returns the milliseconds of a query."""
    began = time.monotonic()
    node.get(f"/api/v1/messages{query}")
    return (time.monotonic() - began) * 1_000


def main() -> None:
    parser = script.parser(__doc__)
    parser.add_argument("--turns", type=int, default=9, help="runs of each load, of which the median is shown")
    arguments = parser.parse_args()
    program = arguments.program
    print("| load | CPU s per million, off | on | more | more memory |\n|---|---|---|---|---|")
    for name, load, subscribers_at in LOADS:
        with ExitStack() as stack:
            clusters = [start(stack, program, is_enabled) for is_enabled in (False, True)]
            # The clusters take turns, since a machine's speed drifts.
            turns = [
                [cpu_per_million(program, it, load, subscribers_at) for it in clusters] for _ in range(arguments.turns)
            ]
            off, on = (statistics.median(costs) for costs in zip(*turns, strict=True))
            more = statistics.median(turn[1] / turn[0] - 1 for turn in turns)
            memory = (clusters[1][0].resident_bytes() - clusters[0][0].resident_bytes()) / 1e6
            print(f"| {name} | {off:.3f} | {on:.3f} | {more:.0%} | {memory:.0f} MB |", flush=True)
    with ExitStack() as stack:
        nodes = start(stack, program, True)
        while nodes[0].metric("messages_received_total") < 1_200_000:
            cpu_per_million(program, nodes, "p2p --pairs 20 --qos 1", 1)
        last = nodes[0].api("messages?limit=1")["messages"][0]["id"]
        print(f"\nWith full rings, a message by its id: {ask(nodes[0], '/' + last):.0f} ms;", end=" ")
        print(f"a search through all records: {ask(nodes[0], '?topic=none/%2B'):.0f} ms")


if __name__ == "__main__":
    script.run(main)
