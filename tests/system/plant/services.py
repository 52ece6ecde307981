"""The neighbours of the cluster: the auth database, and the targets of its two bridges."""

import hashlib
import http.server
import json
import threading
from contextlib import ExitStack, suppress

from tests.harness.client import connect
from tests.harness.ports import free_port, is_listening
from tests.harness.process import scratch, spawn
from tests.system.plant.network import GATEWAY
from tests.system.plant.session import PASSWORD
from tests.system.plant.tally import Tally
from tests.system.targets import postgres

SCHEMA = """
CREATE TABLE mqtt_user (username text PRIMARY KEY, password_hash text, salt text);
CREATE TABLE mqtt_acl (username text, permission text, action text, topic text);
INSERT INTO mqtt_user SELECT 'd' || number, '{hash}', 'salt' FROM generate_series(0, {devices}) number;
INSERT INTO mqtt_acl SELECT username, 'allow', 'publish', 'plant/${{username}}/#' FROM mqtt_user;
INSERT INTO mqtt_acl SELECT username, 'allow', 'subscribe', 'plant/+/data' FROM mqtt_user;
INSERT INTO mqtt_user VALUES ('app', '{hash}', 'salt'), ('visitor', '{hash}', 'salt');
INSERT INTO mqtt_acl VALUES ('app', 'allow', 'subscribe', 'plant/#'), ('visitor', 'allow', 'all', 'visits/#');
CREATE INDEX ON mqtt_acl (username);
"""


def start_database(stack: ExitStack, devices: int) -> postgres.Server:
    server = postgres.Server(stack, GATEWAY)
    server.run(SCHEMA.format(hash=hashlib.sha256(f"{PASSWORD}salt".encode()).hexdigest(), devices=devices))
    return server


class Hub:
    """mosquitto, and a subscriber that sees what the MQTT bridge sends."""

    def __init__(self, stack: ExitStack) -> None:
        self.port, self.tally, config = free_port(), Tally(), scratch(stack) / "config"
        config.write_text(f"listener {self.port}\nallow_anonymous true\nmax_queued_messages 0\n")
        server = spawn(stack, "mosquitto", "-c", config, log=config.with_name("log"))
        server.wait_until(lambda: is_listening(self.port))
        self.client = connect(self.port, "subscriber")
        self.client.subscribe("site/#", 1)
        self.client.stream.settimeout(None)  # type: ignore[attr-defined]
        threading.Thread(target=self.read, daemon=True).start()

    def read(self) -> None:
        with suppress(OSError):
            while True:
                self.tally.add(self.client.receive(1)[0].payload)


class Webhook:
    """Responds with `status`, and takes the message only if that is 200."""

    def __init__(self, stack: ExitStack) -> None:
        self.tally, self.status, lock, webhook = Tally(), 200, threading.Lock(), self

        class Handler(http.server.BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"
            # The connections of a machine that has lost power are never closed.
            timeout = 120

            def do_POST(self) -> None:
                body, status = json.loads(self.rfile.read(int(self.headers["Content-Length"]))), webhook.status
                if status == 200:
                    with lock:
                        webhook.tally.add(body["payload"].encode())
                self.respond(status)

            def do_HEAD(self) -> None:
                self.respond(webhook.status)

            def respond(self, status: int) -> None:
                self.wfile.write(b"HTTP/1.1 %d Status\r\nContent-Length: 0\r\n\r\n" % status)

            def log_message(self, format: str, *args: object) -> None:
                pass

        class Server(http.server.ThreadingHTTPServer):
            request_queue_size = 256

            def handle_error(self, request: object, client_address: object) -> None:
                """A node that is killed leaves incomplete requests."""

        server = stack.enter_context(Server((GATEWAY, 0), Handler))
        self.port = server.server_port
        threading.Thread(target=server.serve_forever, daemon=True).start()
        stack.callback(server.shutdown)
