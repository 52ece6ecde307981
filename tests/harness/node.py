"""One FlockMQ node on loopback."""

import json
import os
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from tests.harness import TIMEOUT_S, web
from tests.harness.ports import free_port
from tests.harness.process import Process, scratch


class Node(Process):
    """Keeps its ports and files across restarts. `program`, `lines` and `seeds` may change between them.

    `lines` is top-level TOML, with dotted keys for node, http and cluster. `listener` has more keys for the MQTT
    listener. A durable node has a data directory, and one with seeds is a member of a cluster.
    """

    def __init__(
        self,
        stack: ExitStack,
        program: str,
        lines: str = "",
        listener: str = "",
        *,
        name: str = "node",
        directory: Path | None = None,
        durable: bool = False,
        logs: bool = False,
    ) -> None:
        directory = directory or scratch(stack)
        self.name, self.lines, self.listener, self.durable = name, lines, listener, durable
        self.data, self.config, log = (directory / f"{name}{suffix}" for suffix in ("", ".toml", ".log"))
        self.mqtt, self.http, self.mesh = free_port(), free_port(), free_port()
        self.seeds: list[int] = []
        env = {key: value for key, value in os.environ.items() if not key.startswith("FLOCKMQ")}
        super().__init__(stack, program, "serve", "--config", self.config, log=log if logs else None, env=env)

    def start(self) -> None:
        keys: dict[str, object] = {"node.name": self.name, "http.bind": f"127.0.0.1:{self.http}"}
        if self.durable:
            keys["data_dir"] = str(self.data)
        if self.seeds:
            keys["cluster.listen"] = f"127.0.0.1:{self.mesh}"
            keys["cluster.node_address"] = [f"127.0.0.1:{port}" for port in self.seeds]
        own = "".join(f"{key} = {json.dumps(value, ensure_ascii=False)}\n" for key, value in keys.items())
        self.config.write_text(f'{own}{self.lines}\n[[listener]]\nbind = "127.0.0.1:{self.mqtt}"\n{self.listener}\n')
        super().start()

    def wait_live(self) -> None:
        self.wait_until(lambda: self.get("/health/live"), goal=f"{self.name} is live")

    def wait_ready(self, timeout_s: float = TIMEOUT_S) -> float:
        return self.wait_until(lambda: self.get("/health/ready"), timeout_s, f"{self.name} is ready")

    def get(self, path: str) -> str:
        return web.request(self.http, path)

    def api(self, path: str, method: str = "GET", body: object = None) -> Any:
        return json.loads(web.request(self.http, f"/api/v1/{path}", method, body))

    def metric(self, name: str) -> float:
        """Takes the name without the prefix flockmq_."""
        return web.metric(self.get("/metrics"), name)

    def has_replicas(self, count: int = 2) -> bool:
        """Whether its sessions are complete on this many nodes, itself included, and no other standby is filling."""
        copies = self.api("cluster")["copies"]
        return bool(copies["present"] == count == 1 + len(copies["standbys"]))


def start_node(stack: ExitStack, program: str, lines: str = "", listener: str = "", **options: Any) -> Node:
    """Returns a single node that is ready."""
    node = Node(stack, program, lines, listener, **options)
    node.start()
    node.wait_ready()
    return node
