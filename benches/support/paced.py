"""The scenarios of a paced load, the deployments that serve them, and a single run."""

import json
import os
import subprocess
from contextlib import ExitStack
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any
from unittest.mock import patch

from benches.support.brokers import Broker, Running
from tests.harness import TARGET
from tests.harness.process import scratch

# The time for connecting and for ending the sessions.
SETUP_S = 300

Result = dict[str, Any]


@dataclass(frozen=True)
class Deployment:
    title: str
    nodes: int = 1
    is_persistent: bool = False
    has_disk: bool = False


DEPLOYMENTS = {
    "clean": Deployment("1 node"),
    "disk": Deployment("1 node, durable", is_persistent=True, has_disk=True),
    "cluster": Deployment("3 nodes", 3),
    "replicated": Deployment("3 nodes, replicated", 3, is_persistent=True),
    "durable": Deployment("3 nodes, durable", 3, is_persistent=True, has_disk=True),
}


@dataclass(frozen=True)
class Scenario:
    title: str
    bench: str
    # Publishes or connects a second.
    rate: int
    deployments: tuple[str, ...] = ("clean", "durable")
    # The smallest payload of `flockmq bench`. The Open MQTT Benchmark Suite has 16 bytes.
    size: int = 20
    has_tls: bool = False
    has_slow_disk: bool = False


PAIRS = Scenario("5,000 pairs, one message a second each", "p2p --pairs 5000", 5_000, size=128)
SCENARIOS = {
    "pairs": replace(PAIRS, deployments=tuple(DEPLOYMENTS)),
    "fanout": Scenario(
        "5 publishers to 1,000 subscribers, 10 messages a second", "fanout --publishers 5 --subscribers 1000", 10
    ),
    "fanin": Scenario(
        "5,000 publishers to a shared group of 50, one message a second each",
        "share --publishers 5000 --members 50",
        5_000,
    ),
    "connections": Scenario("10,000 connections, 500 a second", "conn --clients 10000", 500),
    "tls": replace(PAIRS, title="5,000 pairs over TLS, with an ACL", has_tls=True),
    "large": Scenario("20 pairs, 500 messages of 64 KB a second", "p2p --pairs 20", 500, size=65_536),
    "slow-disk": replace(
        PAIRS, title="5,000 pairs, with 5 ms for a sync", deployments=("disk", "durable"), has_slow_disk=True
    ),
    "few": Scenario("200 pairs, one message a second each", "p2p --pairs 200", 200, ("durable",), size=128),
}


def security_files(stack: ExitStack, program: str) -> Path:
    """Returns a directory with certificates, and with an ACL in mosquitto's format whose last rule allows the load."""
    directory = scratch(stack)
    subprocess.run([program, "cert", "demo", directory], check=True, capture_output=True)
    rules = "".join(f"topic readwrite site/{it}/#\n" for it in range(100))
    (directory / "acl").write_text(f"{rules}topic readwrite bench/#\n")
    for path in (directory, *directory.iterdir()):
        path.chmod(0o755)  # mosquitto gives up its rights before it reads.
    return directory


class Trial:
    """A fresh broker for a scenario. `program` is the build of FlockMQ that generates the load."""

    def __init__(self, stack: ExitStack, program: str, broker: Broker, deployment: Deployment, scenario: Scenario):
        security, environment = security_files(stack, program) if scenario.has_tls else None, {}
        if scenario.has_slow_disk:
            library = environment["LD_PRELOAD"] = str(scratch(stack) / "slow_sync.so")
            source = Path(__file__).with_name("slow_sync.c")
            subprocess.run(["cc", "-shared", "-fPIC", "-o", library, source], check=True)
        with patch.dict(os.environ, environment):
            # The data is kept below target, because /tmp may be in memory.
            disk = TARGET if deployment.has_disk else None
            self.nodes: Running = broker.start(stack, deployment.nodes, disk, security)
        addresses = [f"127.0.0.1:{node.mqtt}" for node in self.nodes]
        self.pids = ",".join(str(node.pid) for node in self.nodes)
        self.publishes = not scenario.bench.startswith("conn")
        self.command = [program, "bench", *scenario.bench.split(), "--json", "-V", "3.1.1", "--name", "bench"]
        self.command += ["--nodes", ",".join(addresses), "--pid", self.pids, "--timeout", "60"]
        if self.publishes:
            self.command += ["-q", "1", "--size", str(scenario.size)]
            self.command += ["--subscribers-at", ",".join(addresses[1:] + addresses[:1])]
        if deployment.is_persistent:
            self.command.append("--persistent")
        if security:
            self.command += ["--cafile", str(security / "ca.crt")]

    def load(self, rate: int, seconds: float, wrapper: tuple[str, ...] = ()) -> Result:
        # A second thread would take CPU from the brokers for its wake-ups.
        command = [*wrapper, "env", "TOKIO_WORKER_THREADS=1", *self.command, "--rate", str(rate)]
        if self.publishes:
            command += ["--duration", str(seconds)]
        try:
            done = subprocess.run(command, capture_output=True, text=True, timeout=seconds + SETUP_S, check=False)
        except subprocess.TimeoutExpired as error:
            raise OSError(f"no result within {error.timeout:.0f} s") from None
        if not done.stdout:
            raise OSError((done.stderr.strip().splitlines() or ["no result"])[-1].removeprefix("flockmq: "))
        result: Result = json.loads(done.stdout)
        result.setdefault("latency", result.get("connack"))
        return result
