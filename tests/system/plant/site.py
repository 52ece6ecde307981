"""Three nodes from the Debian package behind its HAProxy configuration, set up as in the production tutorial."""

import http.client
import json
import os
import secrets
import shutil
import ssl
import subprocess
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

from tests.harness import web
from tests.harness.certificates import P256, self_signed
from tests.harness.client import Client, Refused, dial
from tests.harness.ports import free_port, is_listening
from tests.harness.process import Process, spawn
from tests.system.plant import network, services
from tests.system.plant.network import GATEWAY, Machine
from tests.system.plant.session import PASSWORD, Endpoint

MQTT_PORT, HTTP_PORT = 1883, 8080
COMMAND_TIMEOUT_S = 300
# The default of `connections` in an auth source.
POOL_SIZE = 8
NODE = """
data_dir = "{data}"
node.name = "{name}"

[cluster]
listen = "0.0.0.0:7946"
advertise = "auto"
node_address = {seeds}
minority_wait = "60s"
secret_file = "{directory}/secret"

[[listener]]
bind = "0.0.0.0:1883"
proxy_protocol_from = ["{gateway}"]
max_connections = {max_connections}

[mqtt]
when_unavailable = "close"

[auth]
allow_anonymous = false
no_match = "deny"

[[auth.source]]
type = "postgres"
applies_to = "all"
url = "postgres://flockmq@{gateway}:{database_port}/postgres"
query = "SELECT password_hash, salt FROM mqtt_user WHERE username = ${{username}}"
acl_query = "SELECT permission, action, topic FROM mqtt_acl WHERE username = ${{username}}"
hash = "sha256"
salt_position = "suffix"

[http]
bind = "0.0.0.0:8080"
users_file = "{directory}/api-users"
tls = {{ cert = "{directory}/site.crt", key = "{directory}/site.key" }}
"""
CLUSTER = """
[[bridge]]
name = "hub"
type = "mqtt"
servers = ["mqtt://{gateway}:{hub_port}"]
client_id = "site"
out = [{{ source = "plant/+/data", target = "site/${{topic}}" }}]

[[webhook]]
name = "app"
url = "http://{gateway}:{webhook_port}/readings"
source = "plant/+/data"

[[stream]]
name = "history"
source = "plant/+/data"
max_age = "10m"
"""


class Member(Process):
    def __init__(self, stack: ExitStack, site: Site, machine: Machine) -> None:
        self.site, self.name, self.address = site, machine.name, machine.address
        self.data, self.config, log = (site.directory / f"{self.name}{it}" for it in ("", ".toml", ".log"))
        self.enter = machine.enter.split()
        super().__init__(stack, *self.enter, site.program, "serve", "--config", self.config, log=log)

    def write_config(self, max_connections: int = 100_000) -> None:
        site, seeds = self.site, json.dumps([f"{it.address}:7946" for it in self.site.nodes])
        own = {"data": self.data, "name": self.name, "max_connections": max_connections}
        shared = {"seeds": seeds, "directory": site.directory, "gateway": GATEWAY, "database_port": site.database.port}
        self.config.write_text(NODE.format_map(own | shared))

    def get(self, path: str) -> str:
        connection = http.client.HTTPSConnection(self.address, HTTP_PORT, timeout=10, context=self.site.tls)
        status, body = web.exchange(connection, "GET", path, {"Authorization": f"Bearer {self.site.token}"})
        if status != 200:
            raise ConnectionError(f"GET {path} at {self.name}: {status} {body[:300]!r}")
        return body.decode()

    def api(self, path: str) -> Any:
        return json.loads(self.get(f"/api/v1/{path}"))

    def command(self, *words: str) -> subprocess.CompletedProcess[str]:
        return self.site.run(*words, "--node", f"{self.address}:{HTTP_PORT}")

    def is_healthy(self) -> bool:
        """Whether it sees the whole cluster, with its routes in sync and its replication complete."""
        status = self.api("cluster")
        are_live = [it["state"] for it in status["nodes"]] == ["live"] * len(self.site.nodes)
        is_replicated = status["copies"]["present"] == 2 == 1 + len(status["copies"]["standbys"])
        return bool(are_live and is_replicated and status["ready"] and status["converged"])

    def incarnation(self) -> int:
        status = self.api("cluster")
        return int(next(it["incarnation"] for it in status["nodes"] if it["id"] == status["id"]))

    def surplus_database_connections(self) -> list[str]:
        port = f":{self.site.database.port}"
        command = [*self.enter, "ss", "--tcp", "--numeric", "--no-header", "state", "established", "dport", port]
        return subprocess.run(command, capture_output=True, text=True, check=True).stdout.splitlines()[POOL_SIZE:]

    def retained(self, topic_filter: str, count: int) -> dict[str, bytes]:
        """Returns what a new subscriber gets from this node. Raises TimeoutError if that is less than `count`."""
        with closing(Client(dial(MQTT_PORT, self.address, timeout_s=5))) as client:
            client.stream.sendall(f"PROXY TCP4 {GATEWAY} {self.address} 1 {MQTT_PORT}\r\n".encode())
            if code := client.connect(login=("app", PASSWORD)):
                raise Refused("CONNECT", code)
            client.subscribe(topic_filter, 0)
            return {it.topic: it.payload for it in client.receive(count)}


class Site:
    """Keeps its files and logs in `directory`, which it empties first."""

    def __init__(self, stack: ExitStack, package: Path, directory: Path, devices: int) -> None:
        shutil.rmtree(directory, ignore_errors=True)
        directory.mkdir(parents=True)
        self.directory, self.program = directory, directory / "package/usr/bin/flockmq"
        subprocess.run(["dpkg-deb", "--extract", package, directory / "package"], check=True)
        network.create_bridge()
        self.database = services.start_database(stack, devices)
        self.hub, self.webhook = services.Hub(stack), services.Webhook(stack)
        self.nodes = [Member(stack, self, Machine(stack, number)) for number in (1, 2, 3)]
        self.write_secrets()
        for node in self.nodes:
            node.write_config()
            node.start()
        self.wait_until_healthy()
        ports = {"hub_port": self.hub.port, "webhook_port": self.webhook.port}
        (directory / "cluster.toml").write_text(CLUSTER.format(gateway=GATEWAY, **ports))
        result = self.nodes[0].command("config", "apply", str(directory / "cluster.toml"))
        assert result.returncode == 0, result.stderr
        self.endpoint = Endpoint(free_port(), self.tls)
        self.start_haproxy(stack)

    def write_secrets(self) -> None:
        directory = self.directory
        (directory / "secret").write_text(secrets.token_hex(32))
        (directory / "secret").chmod(0o600)
        names = ",".join(f"IP:{it}" for it in ["127.0.0.1", *(node.address for node in self.nodes)])
        self_signed(directory / "site.key", directory / "site.crt", "site", names, P256, days=365)
        (directory / "site.pem").write_text((directory / "site.crt").read_text() + (directory / "site.key").read_text())
        self.tls = ssl.create_default_context(cafile=directory / "site.crt")
        self.token = self.run("passwd", f"{directory}/api-users", "cli", "--role", "operator", "--token").stdout.strip()
        (directory / "cli.token").write_text(self.token)

    def start_haproxy(self, stack: ExitStack) -> None:
        variables = [f"FLOCKMQ_PEM={self.directory}/site.pem", f"FLOCKMQ_TLS_BIND=127.0.0.1:{self.endpoint.port}"]
        for number, node in enumerate(self.nodes, 1):
            variables += [f"FLOCKMQ_NODE{number}={node.address}:{MQTT_PORT}", f"FLOCKMQ_HTTP{number}={HTTP_PORT}"]
        config, log = self.directory / "package/usr/share/flockmq/haproxy.cfg", self.directory / "haproxy.log"
        haproxy = spawn(stack, "env", *variables, "haproxy", "-db", "-n", "8000", "-f", config, log=log)
        haproxy.wait_until(lambda: is_listening(self.endpoint.port))

    def run(self, *words: str) -> subprocess.CompletedProcess[str]:
        login = {"FLOCKMQ_TOKEN_FILE": "cli.token", "FLOCKMQ_HTTP_CAFILE": "site.crt"}
        env = os.environ | {key: str(self.directory / file) for key, file in login.items()}
        line = [str(self.program), *words]
        return subprocess.run(line, env=env, capture_output=True, text=True, timeout=COMMAND_TIMEOUT_S, check=False)

    def wait_until_healthy(self) -> None:
        for node in self.nodes:
            node.wait_until(lambda: all(it.is_healthy() for it in self.nodes), 180, "the cluster has recovered")
