"""Two nodes on which every feature of the HTTP API has something to show.

Each payload contains PAYLOAD and each credential contains SECRET, so that a test can look for them in replies.
"""

import http.client
import json
import os
import subprocess
import threading
from collections.abc import Callable
from contextlib import ExitStack, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, NamedTuple

from tests.harness import TIMEOUT_S, web
from tests.harness.checks import expect, wait
from tests.harness.client import Refused, connect
from tests.harness.cluster import Cluster
from tests.harness.mqtt import Message
from tests.harness.process import scratch

PAYLOAD = "marked-payload"
SECRET = "marked-secret"
ROLES = ("anonymous", "viewer", "operator")

SETTINGS = """
http.users_file = "{directory}/http-users"
cluster.dead_after = "10m"
cluster.secret = "{secret}-of-the-cluster"
emqx.api = true
auth.allow_anonymous = true
log.level = "warn"

[[stream]]
name = "climate"
source = "sensors/#"

[[webhook]]
name = "cloud"
url = "http://127.0.0.1:{service}/reject?key={secret}"
source = "cloud/#"
headers = {{ x-key = "{secret}" }}

[[auth.source]]
name = "directory"
type = "http"
url = "http://127.0.0.1:{service}/ignore?key={secret}"
headers = {{ x-key = "{secret}" }}
"""


class Reply(NamedTuple):
    status: int
    text: str

    def json(self) -> Any:
        return json.loads(self.text)


class Service(BaseHTTPRequestHandler):
    """The target of the webhook, which rejects every message, and the auth source, which knows no user."""

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.respond(400 if self.path.startswith("/reject") else 404)

    def do_HEAD(self) -> None:
        self.respond(200)

    def respond(self, status: int) -> None:
        self.send_response(status)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def log_message(self, *_: object) -> None:
        pass


class Fixture:
    """The running cluster. `ids` has the values for placeholders such as `{peer}` in requests and commands."""

    def __init__(self, stack: ExitStack) -> None:
        self.program = os.path.abspath(os.environ["FLOCKMQ"])
        self.directory = scratch(stack)
        self.tokens = {role: self.add_http_user(role) for role in ROLES[1:]}
        service = ThreadingHTTPServer(("127.0.0.1", 0), Service)
        threading.Thread(target=service.serve_forever, daemon=True).start()
        stack.callback(service.server_close)
        stack.callback(service.shutdown)
        settings = SETTINGS.format(directory=self.directory, secret=SECRET, service=service.server_port)
        cluster = Cluster(stack, self.program, settings, directory=self.directory, durable=True, logs=True)
        self.first = cluster.create("node1")
        self.second = cluster.create("node2")
        for node in cluster.nodes:
            node.start()
        for node in cluster.nodes:
            node.wait_ready()
        self.ids = {"secret": SECRET, "payload": PAYLOAD, "service": str(service.server_port)}
        status = self.settle()
        self.ids["own"] = status["id"]
        self.ids["peer"] = status["nodes"][1]["id"]
        self.ids["trace"] = self.change("POST /api/v1/traces", {"topic": "lights/#", "seconds": 3600})["trace"]["id"]
        self.add_access()
        self.connect_clients(stack)
        self.publish_messages()
        self.settle()

    def add_http_user(self, role: str) -> str:
        users = self.directory / "http-users"
        command = [str(self.program), "passwd", str(users), role, "--role", role, "--token"]
        token = subprocess.run(command, check=True, capture_output=True, text=True).stdout.strip()
        (self.directory / role).write_text(token)
        return token

    def add_access(self) -> None:
        self.change("POST /api/v1/users", {"name": "fin", "password": f"{SECRET}-of-fin"})
        self.change("POST /api/v1/bans", {"who": "client:intruder", "reason": "a test"})
        self.ids["rule"] = self.change("POST /api/v1/rules", {"permission": "deny", "topic": ["vault/#"]})["rule"]
        self.ids["key"] = self.change("POST /api/v1/keys", {"name": "grafana", "role": "viewer"})["token"]
        self.ids["invitation"] = self.change("POST /api/v1/cluster/invitations", {})["arguments"][-1]
        source = f"{{ url = 'http://127.0.0.1:{self.ids['service']}/{SECRET}', source = 'unused/#' }}"
        self.change("POST /api/v1/config/set", {"key": "webhook.shared", "value": source})

    def connect_clients(self, stack: ExitStack) -> None:
        will = Message("status/meter-7", PAYLOAD.encode(), qos=1)
        self.meter = connect(self.first.mqtt, "meter-7", clean=False, login=("fin", f"{SECRET}-of-fin"), will=will)
        stack.callback(self.meter.stream.close)
        self.meter.subscribe("meters/7", 1)
        self.panel = connect(self.second.mqtt, "panel", version=5, will=will._replace(topic="status/panel"))
        stack.callback(self.panel.stream.close)
        self.panel.subscribe("lights/hall", 1)
        self.panel.subscribe("$share/g/pumps/#", 1)
        offline = connect(self.second.mqtt, "offline", clean=False)
        offline.subscribe("lights/#", 1)
        offline.close()
        with suppress(Refused):
            connect(self.first.mqtt, "intruder", login=("stranger", SECRET))

    def publish_messages(self) -> None:
        # The nodes count topics, and keep their latest messages, only after a first request.
        self.change("GET /api/v1/topics")
        self.change("GET /api/v1/topics/history?topic=lights/hall")
        self.meter.publish(Message("lights/hall", PAYLOAD.encode(), qos=1, retain=True))
        self.panel.receive(1)
        self.panel.publish(Message("shed/door", PAYLOAD.encode() + b"\xff", qos=1, retain=True))
        for topic in ("sensors/hall", "cloud/1", "$delayed/3600/later"):
            self.meter.publish(Message(topic, PAYLOAD.encode(), qos=1))
        self.until("GET /api/v1/stream-messages?topic=sensors/hall", lambda reply: reply["messages"])
        self.until("GET /api/v1/retained?filter=shed/door&scope=node", lambda reply: reply["retained"])
        self.until("GET /api/v1/bridges/cloud", self.has_dead_letter)
        listing = self.until("GET /api/v1/messages?topic=lights/hall", lambda reply: reply["messages"])
        self.ids["message"] = listing["messages"][0]["id"]

    def has_dead_letter(self, reply: Any) -> bool:
        self.change("POST /api/v1/bridges/cloud/skip", {})
        return bool(reply["bridges"][0]["failed"])

    def settle(self) -> Any:
        """Waits until both nodes have each other's routes and replicas, and returns the first node's status."""

        def is_settled(status: Any) -> bool:
            return bool(len(status["nodes"]) == 2 and status["converged"] and status["copies"]["present"] == 2)

        peer = self.until("GET /api/v1/cluster", is_settled)["nodes"][1]["id"]
        self.until(f"GET /api/v1/at/{peer}/cluster", is_settled)
        return self.change("GET /api/v1/cluster")

    def send(self, role: str, request: str, body: object = None, headers: dict[str, str] | None = None) -> Reply:
        """Sends `METHOD TARGET` to the first node."""
        method, target = request.split(" ")
        connection = http.client.HTTPConnection("127.0.0.1", self.first.http, TIMEOUT_S)
        status, data = web.exchange(connection, method, target, self.headers(role) | (headers or {}), body)
        return Reply(status, data.decode(errors="replace"))

    def headers(self, role: str) -> dict[str, str]:
        login = {"Authorization": f"Bearer {self.tokens[role]}"} if role in self.tokens else {}
        return {"Content-Type": "application/json"} | login

    def change(self, request: str, body: object = None) -> Any:
        """Sends a request as the operator, and expects success."""
        reply = self.send("operator", request, body)
        expect(f"status of {request} ({reply.text})", reply.status // 100, 2)
        return reply.json()

    def until(self, request: str, is_done: Callable[[Any], object]) -> Any:
        wait(lambda: is_done(self.change(request)), goal=request)
        return self.change(request)

    def command(self, role: str, arguments: list[str], stdin: str = "") -> subprocess.CompletedProcess[str]:
        """Runs the CLI against the first node."""
        environment = {key: value for key, value in os.environ.items() if not key.startswith("FLOCKMQ")}
        target = ["--node", f"127.0.0.1:{self.first.http}", "--token-file", role]
        return subprocess.run(
            [self.program, *arguments, *target],
            input=stdin,
            capture_output=True,
            text=True,
            check=False,
            cwd=self.directory,
            env=environment,
            timeout=TIMEOUT_S,
        )
