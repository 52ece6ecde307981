"""Makes the fault of each alert in config/prometheus/alerts.yml, and sees a real Prometheus fire the alert.

    tests/system/run alerts PROGRAM [FAULT...]

Each fault has its own nodes on loopback, and all run side by side under the unchanged rules, for about 7 minutes.
No alert may fire before the faults, and none at all for a healthy cluster with traffic. At the end, each query of
config/grafana/flockmq.json must return data. Needs prometheus and openssl, which scripts/setup-tests installs.
"""

import http.server
import json
import re
import resource
import signal
import socket
import socketserver
import sys
import threading
import time
import urllib.parse
from collections.abc import Callable
from contextlib import ExitStack, suppress
from itertools import count
from pathlib import Path
from typing import Any

from tests.harness import ROOT, certificates, mqtt, script, web
from tests.harness.checks import wait
from tests.harness.client import Client, connect, dial
from tests.harness.mqtt import Message
from tests.harness.node import Node
from tests.harness.ports import free_port
from tests.harness.process import scratch, spawn

RULES = ROOT / "config/prometheus/alerts.yml"
QUIET_S = 75
FIRING_S = 420
NUMBERS = count()

Action = Callable[[], object]


def publish(node: Node, topic: str, retain: bool = False) -> None:
    node.api("publish", "POST", {"topic": topic, "payload": "x", "qos": 1, "retain": retain})


def send_connect(port: int, **options: Any) -> socket.socket:
    """Sends the CONNECT of a new client."""
    stream = dial(port, timeout_s=15)
    stream.sendall(mqtt.connect(f"c{next(NUMBERS)}", **options))
    return stream


def visit(port: int, **options: Any) -> None:
    with send_connect(port, **options) as stream:
        stream.recv(4)


def in_background(action: Action) -> None:
    def run() -> None:
        with suppress(OSError):
            action()

    threading.Thread(target=run, daemon=True).start()


class Relay:
    """Passes TCP and UDP on to a cluster port, until they are blocked."""

    def __init__(self, target: int) -> None:
        self.port, self.passes_tcp, self.passes_udp = free_port(), True, True
        address, relay = ("127.0.0.1", target), self

        def pump(source: socket.socket, sink: socket.socket) -> None:
            while (data := source.recv(65536)) and relay.passes_tcp:
                sink.sendall(data)
            sink.shutdown(socket.SHUT_RDWR)

        class Streams(socketserver.BaseRequestHandler):
            def handle(self) -> None:
                with suppress(OSError), socket.create_connection(address) as onward:
                    in_background(lambda: pump(onward, self.request))
                    pump(self.request, onward)

        outer = socket.socket(type=socket.SOCK_DGRAM)
        outer.bind(("127.0.0.1", self.port))
        inner: dict[Any, socket.socket] = {}

        def back(onward: socket.socket, sender: Any) -> None:
            while True:
                with suppress(ConnectionError):
                    data = onward.recv(65536)
                    if relay.passes_udp:
                        outer.sendto(data, sender)

        def forth() -> None:
            while True:
                data, sender = outer.recvfrom(65536)
                if sender not in inner:
                    inner[sender] = socket.socket(type=socket.SOCK_DGRAM)
                    inner[sender].connect(address)
                    threading.Thread(target=back, args=(inner[sender], sender), daemon=True).start()
                if relay.passes_udp:
                    with suppress(ConnectionError):
                        inner[sender].send(data)

        streams = socketserver.ThreadingTCPServer(("127.0.0.1", self.port), Streams)
        streams.daemon_threads = True
        in_background(streams.serve_forever)
        in_background(forth)


class Stage:
    """The nodes of one fault."""

    def __init__(self, stack: ExitStack, program: str, directory: Path) -> None:
        self.stack, self.program, self.directory = stack, program, directory
        self.targets: list[int] = []
        self.seeds: list[int] = []
        self.relays: list[Relay] = []
        directory.mkdir()

    def create(self, lines: str) -> Node:
        return Node(self.stack, self.program, lines, name=f"node{next(NUMBERS)}", directory=self.directory)

    def start(self, node: Node, is_scraped: bool = True) -> Node:
        node.seeds = self.seeds
        node.start()
        node.wait_live()
        self.targets += [node.http] * is_scraped
        return node

    def node(self, lines: str = "", is_scraped: bool = True) -> Node:
        return self.start(self.create(lines), is_scraped)

    def pair(self, both: str = "", first: str = "", second: str = "", is_relayed: bool = False) -> tuple[Node, Node]:
        """Starts a cluster of two nodes, and waits until they see each other. They are the seeds of later nodes."""
        one, two = (self.create(f'cluster.secret = "{"s" * 32}"\n{both}\n{own}\n') for own in (first, second))
        self.relays = [Relay(node.mesh) for node in (one, two) if is_relayed]
        self.seeds = [relay.port for relay in self.relays] or [one.mesh, two.mesh]
        for node, seed in zip((one, two), self.seeds, strict=True):
            node.lines += f'cluster.advertise = "127.0.0.1:{seed}"'
            self.start(node)
        wait(lambda: all(node.metric('cluster_peers{state="live"}') == 1 for node in (one, two)))
        return one, two

    def block(self, tcp: bool, udp: bool) -> None:
        for relay in self.relays:
            relay.passes_tcp, relay.passes_udp = not tcp, not udp

    def repeat(self, action: Action) -> None:
        """Runs the action every second until the script ends. Refusals are its purpose, and are ignored."""

        def run() -> None:
            while True:
                with suppress(OSError):
                    action()
                time.sleep(1)

        in_background(run)

    def subscriber(self, node: Node, topic: str) -> Client:
        client = connect(node.mqtt, f"c{next(NUMBERS)}", clean=False)
        client.subscribe(topic, 1)
        return client

    def certificate(self, days: int) -> None:
        key, certificate = self.directory / "key.pem", self.directory / "cert.pem"
        certificates.self_signed(key, certificate, "localhost", "DNS:localhost", certificates.P256, days)

    def tls_node(self) -> None:
        self.certificate(365)
        files = f'tls.cert = "{self.directory}/cert.pem"\ntls.key = "{self.directory}/key.pem"'
        self.node(f'[[listener]]\ntype = "tls"\nbind = "127.0.0.1:{free_port()}"\n{files}')


# Each function starts healthy nodes, and returns the action that makes the fault.


def healthy(stage: Stage) -> Action:
    one, two = stage.pair()
    reader = stage.subscriber(two, "t")

    def traffic() -> None:
        visit(one.mqtt)
        publish(one, "t", retain=True)
        reader.receive(1)

    stage.repeat(traffic)
    return lambda: None


def killed_node(stage: Stage) -> Action:
    one, two = stage.pair()
    stage.subscriber(two, "t").stream.close()

    def fault() -> None:
        two.send_signal(signal.SIGKILL)
        publish(one, "t")

    return fault


def partition(stage: Stage) -> Action:
    stage.pair(is_relayed=True)
    return lambda: stage.block(tcp=True, udp=True)


def blocked_tcp(stage: Stage) -> Action:
    _, two = stage.pair(is_relayed=True)

    def fault() -> None:
        stage.block(tcp=True, udp=False)
        # Gossip carries small route changes, so only a long filter lags.
        stage.stack.enter_context(send_connect(two.mqtt)).sendall(mqtt.subscribe(["x" * 200], 0))

    return fault


def forgotten_node(stage: Stage) -> Action:
    one, two = stage.pair()
    return lambda: one.api("cluster/forget", "POST", {"node": two.api("ledger")["id"], "force": True})


def wrong_secret(stage: Stage) -> Action:
    stage.pair()
    return lambda: stage.node(f'cluster.secret = "{"w" * 32}"', is_scraped=False)


def stalled_peer(stage: Stage) -> Action:
    one, two = stage.pair('cluster.dead_after = "30s"')

    def stall() -> None:
        with two.paused():
            visit(one.mqtt, clean=False)
        time.sleep(5)

    return lambda: stage.repeat(stall)


def small_peer(stage: Stage) -> Action:
    one, _ = stage.pair(second='retained.max_messages = 1\ncluster.max_held_will_bytes = "1KiB"')

    def fill() -> None:
        publish(one, f"retained/{next(NUMBERS)}", retain=True)
        stage.stack.enter_context(send_connect(one.mqtt, will=Message("will", b"w" * 80)))

    return lambda: stage.repeat(fill)


def lost_quorum(stage: Stage) -> Action:
    first, second = (f'data_dir = "{stage.directory}/{name}"' for name in ("one", "two"))
    one, two = stage.pair('cluster.consistency = "raft"', first, second)
    wait(lambda: one.metric("raft_lease") == two.metric("raft_lease") == 1)
    leader = one if one.metric("raft_leader") else two
    return lambda: leader.send_signal(signal.SIGKILL)


def failing_disk(stage: Stage) -> Action:
    # With the signal blocked, which the node inherits, a write beyond the limit fails with an error.
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGXFSZ])
    node = stage.node(f'data_dir = "{stage.directory}/data"')

    def fault() -> None:
        resource.prlimit(node.pid, resource.RLIMIT_FSIZE, (0, 0))
        stage.repeat(lambda: publish(node, "t", retain=True))

    return fault


def full_queue(stage: Stage) -> Action:
    node = stage.node("mqtt.max_queue = 5")
    stage.subscriber(node, "t").stream.close()
    return lambda: stage.repeat(lambda: publish(node, "t"))


def bad_message(stage: Stage) -> Action:
    hook = f"name = 'journal', url = 'file://{scratch(stage.stack)}/journal', body = '${{json.missing}}'"
    node = stage.node(f"webhook = [{{ {hook}, source = 't', dead_letter = 'dead' }}]")
    return lambda: publish(node, "t")


def dead_bridge(stage: Stage) -> Action:
    hook = f"{{ url = 'http://127.0.0.1:{free_port()}', source = 't' }}"
    node = stage.node()
    return lambda: node.api("config/set", "POST", {"key": "webhook.app", "value": hook})


def stopped_node(stage: Stage) -> Action:
    return stage.pair()[1].stop


def fast_publisher(stage: Stage) -> Action:
    stream = stage.stack.enter_context(send_connect(stage.node("mqtt.max_message_rate = 5").mqtt))
    return lambda: stage.repeat(lambda: stream.sendall(mqtt.publish("t") * 20))


def full_listener(stage: Stage) -> Action:
    port = free_port()
    stage.node(f'[[listener]]\nbind = "127.0.0.1:{port}"\nmax_connections = 1')
    wait(lambda: bool(stage.stack.enter_context(send_connect(port)).recv(4)))
    return lambda: stage.repeat(lambda: visit(port))


def wrong_passwords(stage: Stage) -> Action:
    passwords, token = stage.directory / "passwords", stage.directory / "token"
    passwords.touch(0o600)
    token.touch(0o600)
    token.write_text("t" * 32)
    node = stage.node(f'auth.password_file = "{passwords}"\nhttp.token_file = "{token}"')

    def fault() -> None:
        stage.repeat(lambda: visit(node.mqtt, login=("ann", "wrong")))
        stage.repeat(lambda: web.request(node.http, "/api/v1/ledger", token="wrong"))

    return fault


def absent_source(stage: Stage) -> Action:
    node = stage.node(f'auth.source = [{{ type = "http", url = "http://127.0.0.1:{free_port()}" }}]')

    def fault() -> None:
        for _ in range(5):
            visit(node.mqtt, login=("fin", "feather"))

    return fault


def old_certificate(stage: Stage) -> Action:
    stage.tls_node()
    return lambda: stage.certificate(3)


def broken_certificate(stage: Stage) -> Action:
    stage.tls_node()
    return lambda: (stage.directory / "cert.pem").write_text("not a certificate")


def feigned_bugs(stage: Stage) -> Action:
    """No fault causes these two alerts, only a bug does. A proxy changes their values in a real node's metrics."""
    node, has_bugs = stage.node(is_scraped=False), threading.Event()

    class Proxy(http.server.BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            page = node.get("/metrics").removesuffix("# EOF\n")
            if has_bugs.is_set():
                page = re.sub(r"(?m)^(flockmq_ledger_difference\S*) 0$", r"\1 1", page, count=1)
                page += 'flockmq_cluster_repairs_total{reason="digest"} 1\n'
            self.wfile.write(f"HTTP/1.0 200 OK\r\nContent-Type: text/plain; version=0.0.4\r\n\r\n{page}".encode())

    proxy = http.server.HTTPServer(("127.0.0.1", 0), Proxy)
    in_background(proxy.serve_forever)
    stage.targets.append(proxy.server_port)
    return has_bugs.set


FAULTS: dict[Callable[[Stage], Action], list[str]] = {
    healthy: [],
    killed_node: ["FlockmqNodeDown", "FlockmqPeerMissing", "FlockmqCopiesMissing"],
    partition: ["FlockmqPartition"],
    blocked_tcp: ["FlockmqLinkBlocked", "FlockmqRoutesLag"],
    forgotten_node: ["FlockmqNodeForgotten"],
    wrong_secret: ["FlockmqPeersRejected"],
    stalled_peer: ["FlockmqTakeoversTimeOut"],
    small_peer: ["FlockmqRetainedRefused", "FlockmqWillsUnprotected"],
    lost_quorum: ["FlockmqRaftNoLease"],
    failing_disk: ["FlockmqStorageFailing"],
    full_queue: ["FlockmqMessagesLost"],
    bad_message: ["FlockmqDeadLetters"],
    dead_bridge: ["FlockmqCriticalAlarm"],
    stopped_node: ["FlockmqWarningAlarm"],
    fast_publisher: ["FlockmqPublishersThrottled"],
    full_listener: ["FlockmqClientsTurnedAway"],
    wrong_passwords: ["FlockmqLoginsRefused", "FlockmqHttpLoginsRefused"],
    absent_source: ["FlockmqAuthSourceDown"],
    old_certificate: ["FlockmqCertificateExpiring"],
    broken_certificate: ["FlockmqTlsFilesBroken"],
    feigned_bugs: ["FlockmqLedgerUnbalanced", "FlockmqRouteTablesDiffered"],
}


def start_prometheus(stack: ExitStack, directory: Path, stages: dict[str, Stage]) -> int:
    port = free_port()
    targets = [
        {"targets": [f"127.0.0.1:{target}" for target in stage.targets], "labels": {"cluster": name}}
        for name, stage in stages.items()
    ]
    config = {
        "global": {"scrape_interval": "10s", "evaluation_interval": "10s"},
        "rule_files": [str(RULES)],
        "scrape_configs": [{"job_name": "flockmq", "static_configs": targets}],
    }
    (directory / "prometheus.yml").write_text(json.dumps(config))
    command = ["prometheus", "--config.file=prometheus.yml", "--storage.tsdb.path=series", "--log.level=warn"]
    spawn(stack, *command, f"--web.listen-address=127.0.0.1:{port}", cwd=directory)
    wait(lambda: len(query(port, "up == 1")) == sum(len(stage.targets) for stage in stages.values()))
    return port


def ask(port: int, path: str) -> Any:
    return json.loads(web.request(port, path))


def query(port: int, expression: str) -> Any:
    return ask(port, "/api/v1/query?" + urllib.parse.urlencode({"query": expression}))["data"]["result"]


def alerts(port: int, state: str) -> dict[tuple[str, str], str]:
    """Returns the summaries of the alerts in this state, by fault and alert."""
    found = [alert for alert in ask(port, "/api/v1/alerts")["data"]["alerts"] if alert["state"] == state]
    return {(it["labels"]["cluster"], it["labels"]["alertname"]): it["annotations"]["summary"] for it in found}


def empty_panels(port: int) -> list[str]:
    empty = []
    panels = json.loads((ROOT / "config/grafana/flockmq.json").read_text())["panels"]
    queries = [(panel["title"], target["expr"]) for panel in panels for target in panel.get("targets", [])]
    for title, expression in queries:
        for name, value in {"$job": "flockmq", "$instance": ".+", "$__rate_interval": "1m", "$__range": "1h"}.items():
            expression = expression.replace(name, value)
        if all(row["value"][1] == "NaN" for row in query(port, expression)):
            empty.append(f"the panel {title!r} has no data: {expression}")
    print(f"{len(queries) - len(empty)} of the dashboard's {len(queries)} queries return data")
    return empty


def run(stack: ExitStack, program: str, chosen: list[str]) -> list[str]:
    """Returns the failures."""
    directory = scratch(stack)
    faults = [fault for fault in FAULTS if not chosen or fault.__name__ in chosen]
    stages = {fault.__name__: Stage(stack, program, directory / fault.__name__) for fault in faults}
    actions = [fault(stages[fault.__name__]) for fault in faults]
    port = start_prometheus(stack, directory, stages)
    time.sleep(QUIET_S)
    if early := alerts(port, "firing") | alerts(port, "pending"):
        return [f"{alert} is raised before the fault {fault}" for fault, alert in early]
    print(f"no alert is pending or firing after {QUIET_S} s; making {len(faults)} faults")
    began = time.monotonic()
    for action in actions:
        action()
    expected = {(fault.__name__, alert) for fault in faults for alert in FAULTS[fault]}
    fired: set[tuple[str, str]] = set()
    while expected - fired and time.monotonic() < began + FIRING_S:
        time.sleep(2)
        for (name, alert), summary in alerts(port, "firing").items():
            if (name, alert) not in fired:
                fired.add((name, alert))
                also = "" if (name, alert) in expected else " (also)"
                print(f"{time.monotonic() - began:4.0f} s  {name:18}  {alert}{also}: {summary}", flush=True)
    failures = [f"{name} did not fire {alert}" for name, alert in sorted(expected - fired)]
    failures += [f"{alert} fired for a healthy cluster" for name, alert in fired if name == "healthy"]
    if ("killed_node", "FlockmqPartition") in fired:
        failures.append("a dead node was taken for a partition")
    return failures + ([] if chosen else empty_panels(port))


def main() -> None:
    known = [fault.__name__ for fault in FAULTS]
    parser = script.parser(__doc__)
    parser.add_argument("faults", nargs="*", default=[], help=f"by default all: {', '.join(known)}")
    options = parser.parse_args()
    if not set(options.faults) <= set(known):
        parser.error(f"the faults are {', '.join(known)}")
    with ExitStack() as stack:
        failures = run(stack, options.program, options.faults)
    sys.exit("\n".join(failures) or None)


if __name__ == "__main__":
    script.run(main)
