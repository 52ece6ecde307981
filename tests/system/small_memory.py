"""Three nodes with 256 MiB each survive two of the largest messages and a template that is too expensive for them.

Needs root, for the control groups, and an optimised binary, because a debug build has another allocator.
"""

import os
import shlex
from contextlib import ExitStack, closing
from pathlib import Path

from tests.harness import script
from tests.harness.checks import expect, wait
from tests.harness.client import connect
from tests.harness.cluster import Cluster
from tests.harness.mqtt import Message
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


def run_round(program: str) -> None:
    with ExitStack() as stack:
        # The groups must outlast the nodes.
        programs = [limited(stack, program, str(number)) for number in range(3)]
        cluster = Cluster(stack, program, BRIDGE, durable=True, logs=True)
        for wrapper in programs:
            node = cluster.create()
            node.program = wrapper
        for node in cluster.nodes:
            node.start()
        for node in cluster.nodes:
            node.wait_ready()
        wait(lambda: all(node.has_replicas() for node in cluster.nodes), goal="2 replicas")
        first = cluster.nodes[0]
        wait(lambda: first.api("bridges")["bridges"][0]["workers"], goal="the bridge has a worker")
        cluster.wait_converged()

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
    for _ in range(ROUNDS):
        run_round(arguments.program)
    print(f"ok: no node was killed in {ROUNDS} rounds")
    return 0


if __name__ == "__main__":
    script.run(main)
