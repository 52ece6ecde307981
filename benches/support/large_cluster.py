"""A cluster on loopback for the benchmarks of large sizes, with the signs of trouble that its nodes log."""

import json
import resource
import shutil
import signal
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

from tests.harness.checks import wait
from tests.harness.cluster import Cluster
from tests.harness.node import Node
from tests.harness.process import scratch

MEMORY_RESERVE = 2 << 30


class LargeCluster(Cluster):
    """Nodes without data directories."""

    def __init__(self, stack: ExitStack, program: str, lines: str = "", listener: str = "") -> None:
        self.directory = scratch(stack)
        self.killed: list[str] = []
        super().__init__(stack, program, lines, listener, directory=self.directory)

    def add(self, name: str = "") -> Node:
        """Starts a node, and waits until it has bound its ports."""
        node = self.create(name)
        node.lines = f'log.file = "{node.data}.log"\n{node.lines}'
        node.start()
        node.wait_live()
        return node

    def kill(self, index: int) -> None:
        """No node may be added afterwards."""
        node = self.nodes.pop(index)
        node.send_signal(signal.SIGKILL)
        self.killed.append(node.name)

    def kill_all(self) -> None:
        """Kills the nodes together, so that none has time to adopt another."""
        for node in self.nodes:
            node.send_signal(signal.SIGKILL)

    def settle(self, timeout_s: float) -> None:
        """Waits until every node is ready, has all others as live peers, and has a full standby."""
        left = list(self.nodes)

        def is_settled() -> bool:
            while left and self.is_in_step(left[-1]):
                left.pop()
            return not left

        wait(is_settled, timeout_s, 0.2)

    def is_in_step(self, node: Node) -> bool:
        copies = node.api("cluster")["copies"]
        return (
            copies["present"] == copies["wanted"] == 1 + len(copies["standbys"])
            and node.metric('cluster_peers{state="live"}') == len(self.nodes) - 1
            and bool(node.get("/health/ready"))
        )

    def logged(self, words: str) -> int:
        """Counts the log lines with these words, except those about a killed node."""
        return sum(words in line and not any(name in line for name in self.killed) for line in self.log_lines())

    def log_lines(self) -> list[str]:
        return [line for log in self.directory.glob("*.log*") for line in log.read_text().splitlines()]

    def keep_logs(self) -> str:
        """Copies the logs to a directory that outlasts the run, and returns its path."""
        kept = tempfile.mkdtemp(prefix="flockmq-logs-")
        for log in self.directory.glob("*.log*"):
            shutil.copy(log, kept)
        return kept

    def cpu_seconds(self) -> float:
        return sum(node.cpu_seconds() for node in self.nodes)

    def resident_bytes(self) -> int:
        return sum(node.resident_bytes() for node in self.nodes)


class Figures:
    """Measurements by label. Each is shown as it is made, on the standard error if JSON follows."""

    def __init__(self, as_json: bool):
        self.as_json = as_json
        self.by_label: dict[str, str] = {}

    def add(self, label: str, figure: str) -> None:
        self.by_label[label] = figure
        print(f"{label}: {figure}", file=sys.stderr if self.as_json else sys.stdout, flush=True)

    def finish(self) -> None:
        if self.as_json:
            print(json.dumps(self.by_label))


def available_bytes() -> int:
    return int(Path("/proc/meminfo").read_text().partition("MemAvailable:")[2].split()[0]) << 10


def descriptors_max() -> int:
    return resource.getrlimit(resource.RLIMIT_NOFILE)[0]
