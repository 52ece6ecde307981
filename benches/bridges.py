"""Measures the cost of bridges, with messages of 1 KB at QoS 1: scripts/benchmarks bridges BINARY [--only PART]

kafka     CPU seconds for a million messages into Kafka, on one node with a synced disk
standby   the same on two nodes together, of which one is the standby
mqtt      CPU seconds of a bridge to mosquitto, beside those of mosquitto's own bridge
backlog   peak memory of one node while a web-hook's queue fills, and while it empties

Kafka needs tests/servers/setup. The data is kept below target, because /tmp may be in memory.
"""

import json
import subprocess
import threading
from collections.abc import Callable
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from tests.harness import ROOT, TIMEOUT_S, script
from tests.harness.checks import wait
from tests.harness.cluster import Cluster
from tests.harness.node import Node, start_node
from tests.harness.ports import free_port, is_listening
from tests.harness.process import Process, scratch, spawn

PARTS = ("kafka", "standby", "mqtt", "backlog")
PAYLOAD_BYTES = 1_000
SYNC = "durability = 'sync'\n"
QUEUE = "max_queue = 100000000\nmax_queue_bytes = '100GiB'\nmax_retry_delay = '1s'"


class Run:
    """The processes and files of one measurement."""

    def __init__(self, stack: ExitStack, program: str) -> None:
        self.stack, self.program = stack, program
        self.directory = scratch(stack, ROOT / "target")

    def server(self, port: int, *command: str | Path) -> Process:
        process = spawn(self.stack, *command, stderr=subprocess.DEVNULL)
        process.wait_until(lambda: is_listening(port), 4 * TIMEOUT_S)
        return process

    def mosquitto(self, lines: str = "") -> tuple[Process, int]:
        port = free_port()
        config = self.directory / f"{port}.conf"
        limits = "max_queued_messages 0\nmax_inflight_messages 1000\nset_tcp_nodelay true"
        config.write_text(f"listener {port} 127.0.0.1\nallow_anonymous true\n{limits}\n{lines}\n")
        return self.server(port, "mosquitto", "-c", config), port

    def node(self, name: str, lines: str, has_disk: bool = True) -> Node:
        lines = SYNC + lines if has_disk else lines
        return start_node(self.stack, self.program, lines, name=name, directory=self.directory, durable=has_disk)

    def load(self, messages: int, scenario: str, port: int) -> int:
        """Publishes at least this many messages, a second at a time. Returns their number."""
        sent = 0
        while sent < messages:
            arguments = f"bench {scenario} --nodes 127.0.0.1:{port} -q 1 --size {PAYLOAD_BYTES} --duration 1 --json"
            sent += json.loads(subprocess.check_output([self.program, *arguments.split()]))["sent"]
        return sent


class Receiver(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        self.send_response_only(204)
        self.end_headers()


def wait_for_count(count: Callable[[], float], expected: int) -> None:
    """Waits as long as the count grows, so a dropped message ends the run with an error."""

    def wait_above(before: float) -> None:
        wait(lambda: before < count(), pause_s=0.5)

    while (reached := count()) < expected:
        wait_above(reached)


def into_kafka(run: Run, messages: int, copies: int) -> str:
    port = free_port(3)
    run.server(port, ROOT / "tests/servers/kafka", run.directory / "kafka", str(port))
    bridge = f"[[bridge]]\nname = 'b'\ntype = 'kafka'\nservers = ['127.0.0.1:{port}']\n{QUEUE}\n"
    bridge += "[[bridge.out]]\nsource = '#'\ntarget = 'telemetry'"
    cluster = Cluster(run.stack, run.program, SYNC + bridge, directory=run.directory, durable=True)
    nodes = cluster.start(copies, replicas=copies) if 1 < copies else [run.node("node", bridge)]
    wait(lambda: any(it.metric("bridge_connected") for it in nodes))
    worker = max(nodes, key=lambda node: node.metric("bridge_connected"))
    before = sum(node.cpu_seconds() for node in nodes)
    sent = run.load(messages, "pub", worker.mqtt)
    wait_for_count(lambda: worker.metric("bridge_sent_total"), sent)
    used = sum(node.cpu_seconds() for node in nodes) - before
    return f"{used * 1e6 / sent:.1f} CPU s per million, over {sent:,} messages"


def beside_mosquitto(run: Run, messages: int) -> str:
    """Subscribers at the remote broker get every message. mosquitto keeps its queue in memory."""
    address, figures = f"127.0.0.1:{run.mosquitto()[1]}", []
    theirs = f"connection b\naddress {address}\nbridge_protocol_version mqttv50\ntopic # out 1"
    brokers = {"mosquitto": run.mosquitto(theirs)}
    for name, has_disk in (("memory", False), ("disk", True)):
        bridge = f"[[bridge]]\nname = 'b'\ntype = 'mqtt'\nservers = ['{address}']\nclient_id = '{name}'\n"
        node = run.node(name, f"{bridge}[[bridge.out]]\nsource = '#'", has_disk)
        brokers[f"FlockMQ ({name})"] = node, node.mqtt
    wait(lambda: all(it.metric("bridge_connected") for it, _ in brokers.values() if isinstance(it, Node)))
    for name, (broker, port) in brokers.items():
        before = broker.cpu_seconds()
        sent = run.load(messages, f"p2p --pairs 10 --subscribers-at {address}", port)
        figures.append(f"CPU s per million over MQTT, {name}: {(broker.cpu_seconds() - before) * 1e6 / sent:.1f}")
    return "\n".join(figures)


def with_backlog(run: Run, megabytes: int) -> str:
    # The port is bound, and refuses connections until the backlog is complete.
    receiver = run.stack.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Receiver, bind_and_activate=False))
    receiver.server_bind()
    url = f"http://127.0.0.1:{receiver.server_port}/"
    node = run.node("node", f"[[webhook]]\nname = 'b'\nurl = '{url}'\nbatch = 250\nmax_inflight = 4\n{QUEUE}")
    sent = run.load(megabytes * 1_000_000 // PAYLOAD_BYTES, "pub", node.mqtt)
    wait_for_count(lambda: node.metric("bridge_queued_messages"), sent)
    filled = node.peak_mib()
    receiver.server_activate()
    threading.Thread(target=receiver.serve_forever, daemon=True).start()
    run.stack.callback(receiver.shutdown)
    wait_for_count(lambda: node.metric("bridge_sent_total"), sent)
    return (
        f"peak memory while {sent * PAYLOAD_BYTES / 1e6:,.0f} MB queue for a webhook: {filled} MiB\n"
        f"peak memory until they are sent: {node.peak_mib()} MiB"
    )


def main() -> None:
    parser = script.parser(__doc__)
    parser.add_argument("--only", action="append", choices=PARTS, help="run this part; may be repeated")
    parser.add_argument("--messages", type=int, default=1_000_000, help="the least number for each figure of CPU")
    parser.add_argument("--backlog-mb", type=int, default=5_000, help="the least size of the backlog's payloads")
    arguments = parser.parse_args()
    for part in arguments.only or PARTS:
        with ExitStack() as stack:
            run = Run(stack, arguments.program)
            if part == "backlog":
                result = with_backlog(run, arguments.backlog_mb)
            elif part == "mqtt":
                result = beside_mosquitto(run, arguments.messages)
            else:
                result = f"{part}: " + into_kafka(run, arguments.messages, 2 if part == "standby" else 1)
            print(result, flush=True)


if __name__ == "__main__":
    script.run(main)
