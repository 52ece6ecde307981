"""Uses an installed binary as a new user does: the demo, then mosquitto's clients on a cluster of three nodes."""

import subprocess
from contextlib import ExitStack

from tests.harness import TIMEOUT_S, script
from tests.harness.checks import expect
from tests.harness.cluster import Cluster
from tests.harness.node import Node
from tests.harness.process import scratch


def mosquitto(client: str, node: Node, *arguments: str) -> str:
    command = [f"mosquitto_{client}", "-h", "127.0.0.1", "-p", str(node.mqtt), "-t", "weather", "-q", "1", *arguments]
    return subprocess.check_output(command, text=True, timeout=TIMEOUT_S)


def main() -> None:
    program = script.parser(__doc__).parse_args().program
    with ExitStack() as stack:
        subprocess.run([program, "demo", "--once"], cwd=scratch(stack), check=True, timeout=TIMEOUT_S)
        cluster = Cluster(stack, program)
        first, second, third = cluster.start(3)
        cluster.wait_converged()
        mosquitto("sub", second, "-i", "display", "-c", "-E")
        mosquitto("pub", first, "-m", "sunny")
        expect("the message", mosquitto("sub", third, "-i", "display", "-c", "-C", "1"), "sunny\n")
        print("A message was published at node 1, queued at node 2 and received at node 3.")


if __name__ == "__main__":
    script.run(main)
