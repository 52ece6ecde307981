"""Nodes that form a cluster."""

from contextlib import ExitStack
from functools import partial
from typing import Any

from tests.harness import TIMEOUT_S
from tests.harness.checks import expect, wait
from tests.harness.node import Node

SEEDS_MAX = 3


class Cluster:
    """Takes the arguments of Node, which apply to every member. The first members are the seeds."""

    def __init__(self, stack: ExitStack, program: str, lines: str = "", listener: str = "", **options: Any) -> None:
        self.new_node = partial(Node, stack, program, lines, listener, **options)
        self.nodes: list[Node] = []
        self.seeds: list[int] = []

    def create(self, name: str = "") -> Node:
        """Returns a new member that is not started yet, so that it can get its own binary or settings."""
        node = self.new_node(name=name or f"node{len(self.nodes):03}")
        if len(self.seeds) < SEEDS_MAX:
            self.seeds.append(node.mesh)
        node.seeds = self.seeds
        self.nodes.append(node)
        return node

    def add(self, name: str = "") -> Node:
        """Starts a new member, and does not wait for it."""
        node = self.create(name)
        node.start()
        return node

    def start(self, count: int, replicas: int = 0) -> list[Node]:
        """Starts new members together. Returns when all are ready and, if given, have this many replicas."""
        nodes = [self.create() for _ in range(count)]
        for node in nodes:
            node.start()
        for node in nodes:
            node.wait_ready()
        wait(lambda: not replicas or all(node.has_replicas(replicas) for node in nodes), goal=f"{replicas} replicas")
        return nodes

    def wait_converged(self, timeout_s: float = TIMEOUT_S) -> None:
        wait(lambda: all(map(self.is_converged, self.nodes)), timeout_s, goal="the cluster converges")

    def is_converged(self, node: Node) -> bool:
        expect(f"{node.name} is running", node.is_running(), True)
        status = node.api("cluster")
        are_live = [it["state"] for it in status["nodes"]] == ["live"] * len(self.nodes)
        # In Raft mode, the health check also needs the node's lease.
        return bool(are_live and status["ready"] and status["converged"] and node.get("/health/ready"))
