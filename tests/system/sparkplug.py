"""A Sparkplug library keeps its sequence numbers, births and deaths through a kill, a pause and a rolling restart.

Three nodes run the configuration of docs/sparkplug.md. Each fault gets a new Sparkplug group, with two edge nodes and two
hosts of pysparkplug on each node. On each connection of a host, every session of an edge node must have consecutive `seq`
numbers, and one NDEATH with its bdSeq before the next NBIRTH. All nodes must end with the latest births as certificates,
which no client can forge. The library is installed below target/sparkplug, pinned by hash.
"""

import json
import re
import shutil
import subprocess
import sys
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from itertools import pairwise, product
from pathlib import Path
from typing import Any, NamedTuple

from tests.harness import ROOT, script
from tests.harness.checks import Failure, expect, wait
from tests.harness.client import connect
from tests.harness.cluster import Cluster
from tests.harness.mqtt import Message
from tests.harness.node import Node
from tests.harness.process import scratch, spawn

BRIDGE, DENY_RULE = re.findall(r"```toml\n(.*?)```", (ROOT / "docs/sparkplug.md").read_text(), re.DOTALL)
DEVICES = ROOT / "tests/system/devices"
CERTIFICATES = "$sparkplug/certificates/"
SEQ_LIMIT = 256
# Clients with the short Keep Alive leave a paused node. Those with the long one are still there when it resumes.
SHORT_KEEP_ALIVE_S, LONG_KEEP_ALIVE_S = 3, 600

Event = dict[str, Any]


class Member(NamedTuple):
    """An edge node or a host. It tries its ports in turn."""

    name: str
    ports: list[int]
    keep_alive: int


def install_library() -> Path:
    """Returns the interpreter that has it."""
    directory, requirements = ROOT / "target/sparkplug", DEVICES / "sparkplug-requirements.txt"
    python, installed = directory / "bin/python", directory / "installed.txt"
    if not installed.exists() or installed.read_text() != requirements.read_text():
        subprocess.run([sys.executable, "-m", "venv", "--clear", directory], check=True)
        options = ["--quiet", "--disable-pip-version-check", "--require-hashes"]
        subprocess.run([python, "-m", "pip", "install", *options, "-r", requirements], check=True)
        shutil.copy(requirements, installed)
    return python


def describe(message: Event) -> str:
    return "{kind}(bdSeq {bd_seq}, seq {seq})".format(**message)


def violation(previous: Event, message: Event, sessions: list[int]) -> str:
    """Says why a host must not get `message` right after `previous`. `sessions` has each bdSeq of their edge node."""
    if previous["kind"] == "NDEATH":
        if message["kind"] != "NBIRTH":
            return "only an NBIRTH may follow an NDEATH"
        is_next = (previous["bd_seq"], message["bd_seq"]) in pairwise(sessions)
        return "" if is_next else "the NBIRTH is not that of the next session"
    if message["kind"] == "NBIRTH":
        return "the NDEATH is missing"
    if None not in (previous["bd_seq"], message["bd_seq"]) and previous["bd_seq"] != message["bd_seq"]:
        return "the message belongs to another session"
    if message["kind"] != "NDEATH" and message["seq"] != (previous["seq"] + 1) % SEQ_LIMIT:
        return "seq has a gap or is out of order"
    return ""


class Group:
    """The edge nodes and hosts of one Sparkplug group, and what they have logged."""

    def __init__(self, stack: ExitStack, python: Path, name: str, nodes: list[Node]) -> None:
        self.name, self.members = name, list[Member]()
        # Half of the clients move to the next node and half to the previous one, so they never all share a node.
        styles = [("short", 1, SHORT_KEEP_ALIVE_S), ("long", -1, LONG_KEEP_ALIVE_S)]
        for role, first, (style, step, keep_alive) in product(("host", "edge"), range(len(nodes)), styles):
            ports = [nodes[(first + step * offset) % len(nodes)].mqtt for offset in range(len(nodes))]
            self.members.append(Member(f"{role}{first}-{style}", ports, keep_alive))
        self.hosts = [member.name for member in self.members if member.name.startswith("host")]
        self.edges = [member.name for member in self.members if member.name.startswith("edge")]
        self.events: dict[str, list[Event]] = defaultdict(list)
        directory = scratch(stack)
        (directory / "events").touch()
        self.file = stack.enter_context((directory / "events").open())
        self.unread = ""
        arguments = (str(directory / "events"), name, json.dumps(self.members))
        self.process = spawn(stack, python, DEVICES / "sparkplug_clients.py", *arguments, log=directory / "log")

    def wait_until(self, is_done: Callable[[], object], goal: str) -> None:
        def read_and_test() -> object:
            *lines, self.unread = (self.unread + self.file.read()).split("\n")
            for event in map(json.loads, lines):
                self.events[event["client"]].append(event)
            return is_done()

        self.process.wait_until(read_and_test, goal=goal)

    def logged(self, client: str, kind: str) -> list[Event]:
        return [event for event in self.events[client] if event["kind"] == kind]

    def received(self, host: str) -> list[dict[str, list[Event]]]:
        """Returns, for each connection of the host, the messages of each edge node."""
        connections: list[dict[str, list[Event]]] = []
        for event in self.events[host]:
            if event["kind"] == "connected":
                connections.append(defaultdict(list))
            else:
                connections[-1][event["edge"]].append(event)
        return connections

    def wait_moved(self, node: Node, keep_alive_max: int) -> None:
        names = [member.name for member in self.members if member.keep_alive <= keep_alive_max]
        self.wait_until(
            lambda: all(self.logged(name, "connected")[-1]["port"] != node.mqtt for name in names),
            f"the clients leave {node.name}",
        )

    def wait_flowing(self) -> None:
        """Waits until each host has data from each edge node that was sent after this call."""
        self.wait_until(lambda: all(self.logged(edge, "sent") for edge in self.edges), "all edge nodes send")
        sent = {edge: self.logged(edge, "sent")[-1]["sample"] for edge in self.edges}

        def is_current(host: str) -> bool:
            connections = self.received(host)
            latest = {edge: messages[-1] for edge, messages in connections[-1].items()} if connections else {}
            return all((latest.get(edge, {}).get("sample") or 0) > sent[edge] for edge in self.edges)

        self.wait_until(lambda: all(map(is_current, self.hosts)), "all hosts get new data from all edge nodes")

    def certificates(self) -> dict[str, bytes]:
        births = (birth for edge in self.edges for birth in self.logged(edge, "born"))
        return {CERTIFICATES + birth["topic"]: bytes.fromhex(birth["payload"]) for birth in births}

    def online_hosts(self, node: Node) -> set[str]:
        states = retained(node, "spBv1.0/STATE/+")
        prefix = f"spBv1.0/STATE/{self.name}-"
        return {host for host in self.hosts if json.loads(states.get(prefix + host, b"{}")).get("online")}

    def check_messages(self) -> int:
        """Returns the number of times that a host has seen one session end and the next begin."""
        problems, rebirths = [], 0
        for host, edge in product(self.hosts, self.edges):
            sessions = [birth["bd_seq"] for birth in self.logged(edge, "born") if "/NBIRTH/" in birth["topic"]]
            for number, connection in enumerate(self.received(host), 1):
                for previous, message in pairwise(connection[edge]):
                    rebirths += message["kind"] == "NBIRTH"
                    if problem := violation(previous, message, sessions):
                        pair = f"{describe(previous)} then {describe(message)}"
                        problems.append(f"{host}, connection {number}, {edge}: {problem}: {pair}")
        if problems:
            raise Failure("\n".join([f"{len(problems)} violations", *problems[:40]]))
        return rebirths

    def check_bystanders(self, faulty: Node) -> None:
        # A short Keep Alive can also expire because the machine is busy.
        for name, ports, keep_alive in self.members:
            if ports[0] != faulty.mqtt and keep_alive == LONG_KEEP_ALIVE_S:
                expect(f"connections of {name}", len(self.logged(name, "connected")), 1)


def retained(node: Node, topic_filter: str) -> dict[str, bytes]:
    with closing(connect(node.mqtt)) as client:
        client.subscribe(topic_filter, 0)
        client.poll()
        return {message.topic: message.payload for message in client.inbox if message.retain}


def wait_certificates(nodes: list[Node], expected: dict[str, bytes]) -> None:
    def differences() -> list[tuple[str, str]]:
        found = {node.name: retained(node, CERTIFICATES + "#") for node in nodes}
        return sorted({(name, topic) for name in found for topic, _ in found[name].items() ^ expected.items()})

    try:
        wait(lambda: not differences(), pause_s=0.5)
    except Failure:
        expect("wrong or missing certificates", differences(), [])


def bridge_node(cluster: Cluster) -> Node:
    """Returns the node with the bridge's worker, whose fault also puts the certificates at risk."""

    def names() -> list[str]:
        return [worker["node"] for worker in cluster.nodes[0].api("bridges")["bridges"][0]["workers"]]

    wait(lambda: len(names()) == 1, goal="the bridge has a worker")
    name = names()[0]
    return next(node for node in cluster.nodes if node.name == name)


def kill(cluster: Cluster, group: Group) -> Node:
    node = bridge_node(cluster)
    node.kill()
    group.wait_moved(node, LONG_KEEP_ALIVE_S)
    group.wait_flowing()
    node.start()
    return node


def pause(cluster: Cluster, group: Group) -> Node:
    node = bridge_node(cluster)
    peers = [peer for peer in cluster.nodes if peer is not node]

    def is_down(peer: Node) -> bool:
        return any(it["name"] == node.name and it["state"] == "down" for it in peer.api("cluster")["nodes"])

    with node.paused():
        wait(lambda: all(map(is_down, peers)), goal=f"{node.name} is declared down")
        group.wait_moved(node, SHORT_KEEP_ALIVE_S)
    group.wait_moved(node, LONG_KEEP_ALIVE_S)
    return node


def rolling_restart(cluster: Cluster, _: Group) -> None:
    node = cluster.nodes[0]
    command = [node.program, "cluster", "restart", "--node", f"127.0.0.1:{node.http}"]
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)


def wait_healthy(cluster: Cluster) -> None:
    cluster.wait_converged()
    wait(lambda: all(node.has_replicas() for node in cluster.nodes), goal="2 replicas")


def check_fault(cluster: Cluster, group: Group, fault: Callable[[Cluster, Group], Node | None]) -> None:
    group.wait_flowing()
    try:
        faulty = fault(cluster, group)
        wait_healthy(cluster)
        group.wait_flowing()
        group.wait_until(
            lambda: all(group.online_hosts(node) == set(group.hosts) for node in cluster.nodes),
            "the STATE of each host is online on all nodes",
        )
    finally:
        # A violation explains more than a timeout that it causes.
        rebirths = group.check_messages()
    if faulty:
        group.check_bystanders(faulty)
    expect("a host has seen a session end and the next begin", rebirths > 0, True)


def check_forgeries(nodes: list[Node]) -> None:
    with closing(connect(nodes[0].mqtt, "watcher")) as watcher:
        for topic_filter in (CERTIFICATES + "spBv1.0/forged/#", "marker"):
            watcher.subscribe(topic_filter, 1)
        for node, version, delay in product(nodes, (4, 5), ("", "$delayed/0/")):
            topic = f"{delay}{CERTIFICATES}spBv1.0/forged/NBIRTH/{node.name}-v{version}{'-delayed' if delay else ''}"
            # MQTT 3 has no code for a refusal, so only the deliveries show the result.
            with suppress(ConnectionError), closing(connect(node.mqtt, version=version)) as client:
                client.publish(Message(f"{topic}-publish", b"forged", 1, retain=True))
            with suppress(ConnectionError):
                connect(node.mqtt, version=version, will=Message(f"{topic}-will", b"forged", 1, True)).stream.close()
        # These Wills are due after all forgeries of their nodes.
        for node in nodes:
            connect(node.mqtt, will=Message("$delayed/1/marker", b"", 1)).stream.close()
        marker = Message("marker", b"", 1)
        wait(lambda: watcher.poll() and watcher.inbox.count(marker) == len(nodes), goal="the markers arrive")
        forged = sorted(message.topic.rpartition("/")[2] for message in watcher.inbox if message.topic != "marker")
        expect("forged certificates", forged, [])


def restart_all(cluster: Cluster, lines: str) -> None:
    for node in cluster.nodes:
        node.kill()
    for node in cluster.nodes:
        node.lines = lines
        node.start()
    wait_healthy(cluster)


def main() -> int:
    arguments = script.parser(__doc__).parse_args()
    python = install_library()
    failures = []

    @contextmanager
    def part(name: str) -> Iterator[None]:
        """Reports the result, and lets the other parts run after a failure."""
        try:
            yield
            print(f"ok: {name}")
        except Failure as failure:
            failures.append(name)
            print(f"FAILED: {name}: {failure}")

    with ExitStack() as stack:
        cluster = Cluster(stack, arguments.program, BRIDGE, durable=True, logs=True)
        nodes = cluster.start(3, replicas=2)
        wait_healthy(cluster)
        topic, every_byte = "spBv1.0/binary/NBIRTH/edge", bytes(range(256))
        with closing(connect(nodes[0].mqtt)) as client:
            client.publish(Message(topic, every_byte))
        certificates = {CERTIFICATES + topic: every_byte}
        for name, fault in {"kill": kill, "pause": pause, "restart": rolling_restart}.items():
            with ExitStack() as clients:
                group = Group(clients, python, name, nodes)
                with part(f"sequence numbers, births, deaths and STATE through a {name}"):
                    check_fault(cluster, group, fault)
                certificates |= group.certificates()
            with part(f"certificates after a {name}"):
                wait_certificates(nodes, certificates)
        configurations = {
            "sys.client_topics and the rule": f'sys.client_topics = true\nauth.no_match = "allow"\n{DENY_RULE}{BRIDGE}',
            "the bridge alone": BRIDGE,
        }
        for name, lines in configurations.items():
            restart_all(cluster, lines)
            with part(f"certificates after a kill of all nodes, with {name}"):
                wait_certificates(nodes, certificates)
            with part(f"no forgery, with {name}"):
                check_forgeries(nodes)
    return int(bool(failures))


if __name__ == "__main__":
    script.run(main)
