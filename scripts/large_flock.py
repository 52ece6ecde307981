"""A flock on loopback for the benchmarks of large sizes, with the signs of trouble that its nodes log."""

import json
import os
import resource
import shutil
import signal
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

from loopback import Node, free_ports, spawn, wait

MEMORY_RESERVE = 2 << 30
SEEDS_MAX = 3


class Flock:
    """Nodes without data directories. They are killed when the stack closes."""

    def __init__(self, stack: ExitStack, program: str, nodes_max: int, lines: str = "", listener_lines: str = ""):
        self.stack, self.program, self.lines, self.listener_lines = stack, program, lines, listener_lines
        self.directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self.first_port = free_ports(nodes_max)
        self.nodes: list[Node] = []
        self.killed: list[str] = []

    def add(self) -> Node:
        """Starts a node, and waits until it has bound its ports."""
        number = len(self.nodes) + len(self.killed)
        config = self.directory / f"node{number:04}.toml"
        seeds = [f"127.0.0.1:{self.first_port + seed}" for seed in range(min(number + 1, SEEDS_MAX))]
        lines = (
            f'cluster.listen = "127.0.0.1:{self.first_port + number}"\ncluster.node_address = {seeds}\n'
            f'log.file = "{config.with_suffix(".log")}"\n{self.lines}'
        )
        node = spawn(self.stack, self.program, config, lines, self.listener_lines)
        wait(lambda: bool(node.get("/health/live")))
        self.nodes.append(node)
        return node

    def kill(self, index: int) -> None:
        """Kills a node. Call only once."""
        os.kill(self.nodes.pop(index).pid, signal.SIGKILL)
        self.killed.append(f"node{index:04}")

    def kill_all(self) -> None:
        """Kills the nodes together, so that none has time to adopt another."""
        for node in self.nodes:
            os.kill(node.pid, signal.SIGKILL)

    def settle(self, patience_s: float) -> None:
        """Waits until every node is ready, has all others as live peers, and has a full standby."""
        left = list(self.nodes)

        def is_settled() -> bool:
            while left and self.is_in_step(left[-1]):
                left.pop()
            return not left

        wait(is_settled, patience_s, 0.2)

    def is_in_step(self, node: Node) -> bool:
        copies = json.loads(node.get("/api/v1/cluster"))["copies"]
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
