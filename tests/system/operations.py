"""Operates a cluster by its commands, with persistent clients behind HAProxy.

    tests/system/run operations BINARY day       changes a webhook, adds a node, rebalances, and restarts all
    tests/system/run operations BINARY figures   times a change on ten nodes, and counts the reconnects of rebalances

Every client publishes at QoS 1 to its neighbour. The day fails unless each acknowledged message has arrived there and,
while the webhook was set, at its target. Needs haproxy.
"""

import http.server
import json
import socket
import statistics
import subprocess
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress

from tests.harness import script
from tests.harness.checks import expect, wait
from tests.harness.client import connect
from tests.harness.cluster import Cluster
from tests.harness.mqtt import Message
from tests.harness.node import Node
from tests.harness.ports import free_port
from tests.harness.process import scratch, spawn

LINES = f'auth.allow_anonymous = true\ncluster.secret = "{"s" * 32}"\ncluster.dead_after = "10s"\n'
OPTIONS = """ timeout connect 3s
 timeout client 5m
 timeout server 5m
 timeout check 10s
 retries 3
 option redispatch 1"""
COMMAND_S_MAX = 300
BALANCERS = {
    "least connections": "balance leastconn\n option httpchk GET /health/ready",
    "round robin, told": "balance roundrobin\n option httpchk GET /health/ready?rebalance=404\n"
    " http-check disable-on-404",
    "round robin": "balance roundrobin\n option httpchk GET /health/ready",
}


def command(node: Node, *words: str) -> str:
    line = [node.program, *words, "--node", f"127.0.0.1:{node.http}"]
    result = subprocess.run(line, capture_output=True, text=True, timeout=COMMAND_S_MAX, check=False)
    expect(f"the exit code of {words} with {result.stdout}{result.stderr}", result.returncode, 0)
    return result.stdout


class Fleet:
    """Persistent clients that reconnect. Each publishes numbered messages to the next one."""

    def __init__(self, stack: ExitStack, port: int, count: int, pause_s: float) -> None:
        self.port, self.count, self.pause_s = port, count, pause_s
        self.acknowledged: list[bytes] = []
        self.received: set[bytes] = set()
        self.connects: list[int] = []
        self.is_publishing, self.ended = False, threading.Event()
        stack.callback(self.ended.set)
        for number in range(count):
            threading.Thread(target=self.run, args=(number,), daemon=True).start()
            wait(lambda: len(set(self.connects)) > number, pause_s=0.002)  # noqa: B023 - It is called at once.
        self.is_publishing = True

    def run(self, number: int) -> None:
        sent = 0
        while not self.ended.is_set():
            with suppress(OSError), closing(connect(self.port, f"device{number}", clean=False)) as client:
                if number not in self.connects:
                    client.subscribe(f"to/{number}", 1)
                self.connects.append(number)
                try:
                    while not self.ended.wait(self.pause_s):
                        if self.is_publishing:
                            sent += 1
                            client.publish(Message(f"to/{(number + 1) % self.count}", b"%d-%d" % (number, sent), 1))
                            self.acknowledged.append(b"%d-%d" % (number, sent))
                        client.poll()
                        self.received.update(it.payload for it in client.receive(len(client.inbox)))
                finally:
                    self.received.update(it.payload for it in client.inbox)
            time.sleep(0.3)

    def wait_for_traffic(self) -> None:
        before = len(self.acknowledged)
        wait(lambda: before + 2 * self.count <= len(self.acknowledged), goal="the clients publish")


def is_open(port: int) -> bool:
    socket.create_connection(("127.0.0.1", port)).close()
    return True


def start_site(stack: ExitStack, program: str, balancer: str) -> tuple[Cluster, int]:
    """Starts three nodes and HAProxy, which also knows a fourth node. Returns its port."""
    cluster, port = Cluster(stack, program, LINES, durable=True, logs=True), free_port()
    cluster.start(3, replicas=2)
    cluster.create()
    servers = [
        f" server {it.name} 127.0.0.1:{it.mqtt} check port {it.http} inter 500 fall 1 rise 1" for it in cluster.nodes
    ]
    file = scratch(stack) / "haproxy.cfg"
    file.write_text(
        "\n".join([f"listen mqtt\n bind 127.0.0.1:{port}\n{OPTIONS}\n {BALANCERS[balancer]}", *servers, ""])
    )
    spawn(stack, "haproxy", "-db", "-q", "-n", "4000", "-f", file)
    wait(lambda: is_open(port))
    return cluster, port


def add_fourth(cluster: Cluster) -> None:
    cluster.nodes[3].start()
    cluster.nodes[3].wait_ready()
    command(cluster.nodes[0], "cluster", "wait", "--converged", "--nodes", "4")
    wait(lambda: all(node.has_replicas() for node in cluster.nodes), goal="replication is complete")


def clients_at(cluster: Cluster) -> list[int]:
    return [
        node["connections"] for node in cluster.nodes[0].api("cluster/rebalance", "POST", {"dry_run": True})["nodes"]
    ]


def expect_even(cluster: Cluster, clients: int) -> list[int]:
    wait(lambda: sum(clients_at(cluster)) == clients, goal="all clients are connected")
    counts, mean = clients_at(cluster), clients / len(cluster.nodes)
    expect(f"whether {counts} are within 10 % of the mean", all(abs(it - mean) <= mean / 10 for it in counts), True)
    return counts


def start_target(stack: ExitStack, taken: set[bytes]) -> int:
    class Target(http.server.BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_POST(self) -> None:
            taken.add(json.loads(self.rfile.read(int(self.headers["Content-Length"])))["payload"].encode())
            self.do_HEAD()

        def do_HEAD(self) -> None:
            self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")

    server = stack.enter_context(http.server.ThreadingHTTPServer(("127.0.0.1", 0), Target))
    server.handle_error = lambda *_: None  # type: ignore[method-assign]
    threading.Thread(target=server.serve_forever, daemon=True).start()
    stack.callback(server.shutdown)
    return server.server_port


def day(stack: ExitStack, program: str, clients: int) -> None:
    cluster, port = start_site(stack, program, "least connections")
    first, second, third, _ = cluster.nodes
    taken: set[bytes] = set()
    file = scratch(stack) / "webhook.toml"
    url = f"http://127.0.0.1:{start_target(stack, taken)}"
    file.write_text(f'[[webhook]]\nname = "app"\nurl = "{url}"\nsource = "to/#"\nworkers = 4\n')
    fleet = Fleet(stack, port, clients, 0.5)
    command(first, "config", "apply", str(file))
    fleet.wait_for_traffic()
    # The messages before these may have been accepted before the webhook was.
    without_webhook = len(fleet.acknowledged)
    steps: dict[str, Callable[[], object]] = {
        "change": lambda: command(second, "config", "set", "webhook.app.timeout", "20s"),
        "rollback": lambda: command(third, "config", "rollback"),
        "fourth node": lambda: add_fourth(cluster),
        "rebalance": lambda: (command(first, "cluster", "rebalance"), expect_even(cluster, clients))[1],
        "restart": lambda: (command(first, "cluster", "restart"), expect_even(cluster, clients))[1],
    }
    for name, step in steps.items():
        print(f"{name}: {step()}".strip(), flush=True)
        fleet.wait_for_traffic()
    fleet.is_publishing = False
    acknowledged = list(fleet.acknowledged)
    with suppress(AssertionError):
        wait(lambda: set(acknowledged) <= fleet.received and set(acknowledged[without_webhook:]) <= taken)
    expect("messages that no subscriber has", set(acknowledged) - fleet.received, set())
    expect("messages that the webhook lacks", set(acknowledged[without_webhook:]) - taken, set())
    print(f"all {len(acknowledged)} acknowledged messages have arrived")


def figures(program: str, clients: int) -> None:
    with ExitStack() as stack:
        cluster = Cluster(stack, program, LINES, durable=True, logs=True)
        cluster.start(10, replicas=2)
        cluster.wait_converged()
        times = []
        for number in range(20):
            began = time.monotonic()
            command(cluster.nodes[number % 10], "config", "set", "mqtt.max_inflight", str(100 + number))
            times.append(1000 * (time.monotonic() - began))
        print(f"a change on ten nodes: median {statistics.median(times):.0f} ms, most {max(times):.0f} ms", flush=True)
    for balancer in BALANCERS:
        with ExitStack() as stack:
            cluster, port = start_site(stack, program, balancer)
            fleet = Fleet(stack, port, clients, 1)
            add_fourth(cluster)
            before, began = len(fleet.connects), time.monotonic()
            command(cluster.nodes[0], "cluster", "rebalance")
            seconds, counts = time.monotonic() - began, expect_even(cluster, clients)
            ratio = (len(fleet.connects) - before) / (clients / 4)
            print(f"{balancer}: {counts} after {seconds:.0f} s, {ratio:.2f} times the necessary reconnects", flush=True)


def main() -> None:
    parser = script.parser(__doc__)
    parser.add_argument("part", choices=["day", "figures"])
    parser.add_argument("--clients", type=int, default=600)
    options = parser.parse_args()
    if options.part == "figures":
        figures(options.program, options.clients)
    else:
        with ExitStack() as stack:
            day(stack, options.program, options.clients)


if __name__ == "__main__":
    script.run(main)
