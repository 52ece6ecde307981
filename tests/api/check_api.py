"""Compares the OpenAPI document of running nodes with their answers. tests/flock/http_api/openapi.rs starts them.

Written requests come first and last; every operation must answer one of them with success. Between them,
schemathesis sends generated requests, valid and invalid. A field that the document lacks is a failure in both.
"""

import argparse
import base64
import http.client
import importlib
import json
import re
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import jsonschema_rs  # type: ignore[import-not-found]
import schemathesis  # type: ignore[import-not-found]
import schemathesis.cli  # type: ignore[import-not-found]

Json = Any

PATIENCE_S = 60
STREAM = "text/event-stream"

# Paths whose changes get generated input. None of them takes an address to contact, or stops a node.
GENERATED_CHANGES = {
    "/api/v1/auth/refresh",
    "/api/v1/auth/try",
    "/api/v1/bans",
    "/api/v1/bridges/{name}/{action}",
    "/api/v1/clients/{id}",
    "/api/v1/clients/{id}/subscriptions",
    "/api/v1/cluster/invitations",
    "/api/v1/cluster/raft/{command}",
    "/api/v1/cluster/reload",
    "/api/v1/config/unset",
    "/api/v1/keys",
    "/api/v1/log",
    "/api/v1/publish",
    "/api/v1/reload",
    "/api/v1/retained",
    "/api/v1/retained/tree",
    "/api/v1/rules",
    "/api/v1/rules/preview",
    "/api/v1/streams/{name}/purge",
    "/api/v1/traces",
    "/api/v1/traces/{id}",
    "/api/v1/users",
    "/api/v1/users/file",
    "/api/v1/users/import",
    "/api/v1/users/password",
}
# Paths that get written requests only, as event streams do: they contact, remove or stop a node.
WRITTEN_ONLY = {
    "/api/v1/archives",
    "/api/v1/at/{node}/{path}",
    "/api/v1/backups",
    "/api/v1/backups/{id}",
    "/api/v1/backups/{id}/{node}",
    "/api/v1/cluster/drain",
    "/api/v1/cluster/drain/{node}",
    "/api/v1/cluster/forget",
    "/api/v1/cluster/join",
    "/api/v1/cluster/leave",
    "/api/v1/cluster/rebalance",
    "/api/v1/cluster/remove",
    "/api/v1/cluster/restart",
    "/api/v1/cluster/serve-alone",
    "/api/v1/config/apply",
    "/api/v1/config/rollback",
    "/api/v1/config/set",
    "/api/v1/config/test",
}


def parts(schema: Json) -> Iterator[Json]:
    """Yields a schema and the schemas that are combined into it."""
    yield schema
    for word in ("allOf", "oneOf", "anyOf"):
        for part in schema.get(word, []):
            yield from parts(part)


def close(schema: Json, is_whole: bool) -> None:
    """Forbids undescribed fields in every object below the schema, and in its own if it describes a whole value."""
    if not isinstance(schema, dict):
        return
    if is_whole and any("$ref" in part or "properties" in part for part in parts(schema)):
        schema["unevaluatedProperties"] = False
    for part in parts(schema):
        for value in [*part.get("properties", {}).values(), part.get("items"), part.get("additionalProperties")]:
            close(value, is_whole=True)


class Document:
    """The OpenAPI document, and a strict check of answers against it."""

    def __init__(self, text: bytes) -> None:
        self.open = json.loads(text)
        self.closed = json.loads(text)
        self.validators: dict[tuple[str, str, str, str], Any] = {}
        for schema in self.closed["components"]["schemas"].values():
            close(schema, is_whole=False)

    def operations(self) -> Iterator[tuple[str, str, Json]]:
        for path, item in self.open["paths"].items():
            for method, operation in item.items():
                yield method.upper(), path, operation

    def template(self, method: str, target: str) -> str:
        """Returns the document's path for a request. A literal segment goes before a parameter."""
        path = target.partition("?")[0]
        for template in sorted(self.open["paths"], key=lambda template: template.count("{")):
            pattern = re.sub(r"\{\w+\}", "[^/]+", re.sub(r"\{(path|file)\}$", ".+", template))
            if re.fullmatch(pattern, path) and method.lower() in self.open["paths"][template]:
                return str(template)
        raise AssertionError(f"the document lacks {method} {path}")

    def check(self, method: str, path: str, status: int, kind: str, value: Json) -> None:
        responses = self.closed["paths"][path][method.lower()]["responses"]
        name = str(status) if str(status) in responses else "default"
        assert name in responses, f"{method} {path}: the document lacks status {status}"
        content = responses[name].get("content", {})
        assert kind in content, f"{method} {path}: the document lacks {kind} for status {status}"
        key = (method, path, name, kind)
        if key not in self.validators:
            schema = content[kind]["schema"]
            close(schema, is_whole=True)
            self.validators[key] = jsonschema_rs.Draft202012Validator(
                schema | {"components": self.closed["components"]}
            )
        errors = [f"{error.instance_path}: {error.message}"[:600] for error in self.validators[key].iter_errors(value)]
        assert not errors, f"{method} {path}, status {status}: " + "\n".join(errors[:5])

    def undescribed(self) -> Iterator[str]:
        """Yields the operations, parameters and fields that have no words for a reader."""
        for method, path, operation in self.operations():
            if not operation.get("summary"):
                yield f"{method} {path}"
            for parameter in operation.get("parameters", []):
                if not parameter.get("description"):
                    yield f"{method} {path}: {parameter['name']}"
        for name, schema in self.open["components"]["schemas"].items():
            for whole in parts(schema):
                for field, value in whole.get("properties", {}).items():
                    if "enum" not in value and not any(part.get("description") for part in parts(value)):
                        yield f"{name}.{field}"

    def for_generation(self) -> Json:
        """Returns the document without the paths that generated input must not reach."""
        paths = dict(self.open["paths"])
        for method, path, operation in self.operations():
            if path in WRITTEN_ONLY or STREAM in operation["responses"].get("200", {}).get("content", {}):
                paths.pop(path, None)
            else:
                assert method == "GET" or path in GENERATED_CHANGES, (
                    f"add {path} to WRITTEN_ONLY if it can make a node contact anything, else to GENERATED_CHANGES"
                )
        return self.open | {"paths": paths}


class Api:
    """Sends written requests, checks their answers, and notes the operations that have succeeded."""

    def __init__(self, address: str) -> None:
        self.address = address
        self.succeeded: set[tuple[str, str]] = set()
        answer = self.send(address, "GET", "/api/v1/openapi.json", None, {})
        text = answer.read()
        assert answer.status == 200, text
        self.document = Document(text)

    @staticmethod
    def send(address: str, method: str, target: str, body: Json, headers: dict[str, str]) -> http.client.HTTPResponse:
        connection = http.client.HTTPConnection(address, timeout=PATIENCE_S)
        headers = {"Content-Type": "application/json", "Connection": "close"} | headers
        connection.request(method, target, None if body is None else json.dumps(body), headers)
        return connection.getresponse()

    def ask(
        self, request: str, body: Json = None, status: int | None = 200, at: str = "", headers: Json = None
    ) -> Json:
        """Sends `METHOD TARGET`, and expects this status; `None` accepts any that the document has."""
        method, target = request.split(" ")
        path = self.document.template(method, target)
        with self.send(at or self.address, method, target, body, headers or {}) as answer:
            kind, text = answer.headers.get_content_type(), answer.read()
        assert status in (None, answer.status), f"{request}: {answer.status} in place of {status}: {text!r}"
        value = json.loads(text) if kind == "application/json" else text.decode(errors="replace")
        self.document.check(method, path, answer.status, kind, value)
        if answer.status < 300:
            self.succeeded.add((method, path))
        return value

    def until(self, request: str, is_done: Callable[[Json], Any], at: str = "") -> Json:
        deadline = time.monotonic() + PATIENCE_S
        while not is_done(value := self.ask(request, status=None, at=at)):
            assert time.monotonic() < deadline, f"{request} stays at {value}"
            time.sleep(0.1)
        return value

    def events(self, target: str, wanted: set[str], provoke: Callable[[], Any] = lambda: None) -> None:
        """Checks the events of a stream until each wanted kind has come. Calls `provoke` after each event."""
        path, kind = self.document.template("GET", target), ""
        with self.send(self.address, "GET", target, None, {}) as answer:
            assert (answer.status, answer.headers.get_content_type()) == (200, STREAM), target
            while wanted:
                line = answer.readline().decode()
                assert line, f"{target} ended without {wanted}"
                field, _, value = line.partition(":")
                if field == "event":
                    kind = value.strip()
                elif field == "data":
                    self.document.check("GET", path, 200, STREAM, json.loads(value))
                    wanted = wanted - {kind}
                    provoke()
        self.succeeded.add(("GET", path))


def read_everything(api: Api) -> None:
    """Sends each GET that needs no parameter."""
    for method, path, operation in api.document.operations():
        is_stream = STREAM in operation["responses"].get("200", {}).get("content", {})
        if method == "GET" and not is_stream and not any(it["required"] for it in operation.get("parameters", [])):
            api.ask(f"GET {path}", status=None)


def use_the_flock(api: Api) -> None:
    """Reads and changes the clients, sessions, retained messages and bans that the test has made."""
    api.ask("POST /api/v1/bans", {"who": "client:intruder", "seconds": 600, "reason": "a test"})
    api.ask("POST /api/v1/publish", {"topic": "lights/hall", "payload": "on", "qos": 1, "retain": True})
    api.ask("POST /api/v1/publish", {"topic": "$delayed/600/x", "properties": {"user": [["a", "b"]]}})
    api.ask("POST /api/v1/publish", {"topic": "$SYS/x"}, 403)
    api.ask("POST /api/v1/reload", {})
    api.ask("POST /api/v1/cluster/invitations", {"seconds": 60})
    read_everything(api)
    api.ask("GET /metrics", headers={"Accept": "text/plain"})
    peer = api.ask("GET /api/v1/cluster")["nodes"][1]["id"]
    assert api.ask(f"GET /api/v1/cluster/beliefs/{peer}")["routes"]
    assert api.ask("GET /api/v1/cluster/routes?limit=1")["next"]
    assert not any(seed["error"] for seed in api.ask("GET /api/v1/cluster/seeds")["seeds"])
    assert api.ask(f"GET /api/v1/at/{peer}/cluster/beliefs")["id"] == peer
    assert api.ask("GET /api/v1/sessions?limit=1")["next"]
    assert api.ask("GET /api/v1/clients/meter-7")["clients"]
    assert api.ask("GET /api/v1/clients/refused", status=404)["troubles"]
    assert api.ask("GET /api/v1/explain?topic=lights/hall&client=meter-7&qos=1")["groups"]
    for scope in ("flock", "node"):
        assert api.ask(f"GET /api/v1/retained?payload=1&scope={scope}")["retained"]
    message = api.until("GET /api/v1/messages?topic=lights/hall", lambda page: page["messages"])["messages"][0]
    api.ask(f"GET /api/v1/messages/{message['id']}")
    api.ask("DELETE /api/v1/retained?topic=binary")
    api.ask("DELETE /api/v1/clients/away?session=true")
    api.ask("DELETE /api/v1/bans?who=client:intruder")
    assert api.ask("GET /api/v1/bridges/cloud")["bridges"][0]["workers"]
    assert api.ask("GET /api/v1/bridges/cloud/failed")["messages"] == []
    assert api.ask("POST /api/v1/bridges/cloud/pause", {})["done"]
    api.ask("POST /api/v1/bridges/cloud/move", {"node": "node2"})
    api.ask("POST /api/v1/publish", {"topic": "sensors/hall", "payload": "21", "qos": 1})
    api.until("GET /api/v1/stream-messages?topic=sensors/hall", lambda page: page["messages"])
    assert api.ask("GET /api/v1/streams/climate")["streams"][0]["source"] == "sensors/#"
    api.ask("POST /api/v1/streams/climate/purge", {})


def watch_the_flock(api: Api) -> None:
    """Sends the dashboard's requests."""
    api.ask("GET /assets/main.js")
    api.ask("GET /api/v1/history?step=minute")
    assert api.ask("GET /api/v1/clients/refused/history")["last_refusal"]
    assert api.ask("GET /api/v1/clients/meter-7/history")["events"]
    assert api.ask("GET /api/v1/search/clients?state=refused")["clients"]
    assert api.ask("GET /api/v1/retained/tree?under=lights&payload=1")["children"]
    assert api.ask("GET /api/v1/retained/tree?limit=1")["rest"]
    api.events("/api/v1/events", {"history", "alarms"})
    api.events("/api/v1/live", {"rate", "message"}, lambda: api.ask("POST /api/v1/publish", {"topic": "live"}))


def browse_the_flock(api: Api) -> None:
    """Sends the requests of the dashboard's pages Topics, Clients and Nodes."""
    api.ask("GET /api/v1/topics")
    properties = {"user": [["a", "b"]], "correlation_data": "7"}
    api.ask("POST /api/v1/publish", {"topic": "shed/door", "payload": "x", "retain": True, "properties": properties})
    api.ask("POST /api/v1/publish", {"topic": "shed/bell"})
    assert api.ask("GET /api/v1/topics?under=shed&payload=99&limit=1&scope=node")["rest"]
    assert api.ask("GET /api/v1/topics/history?topic=shed/door&payload=99")["messages"]
    assert api.ask("DELETE /api/v1/retained/tree?under=shed")["removed"]
    assert api.ask("GET /api/v1/clients/meter-7/details?payload=9")["nodes"]
    api.ask("POST /api/v1/clients/meter-7/subscriptions", {"filter": "shed/#", "qos": 1})
    api.ask("DELETE /api/v1/clients/meter-7/subscriptions?filter=shed/%23")
    archive = "/api/v1/archives/" + api.ask("POST /api/v1/archives", {"kind": "backup"}, 202)["id"]
    api.until(f"GET {archive}", lambda state: state["bytes"])
    assert api.ask(f"GET {archive}/file?offset=8").startswith("backup")
    api.ask("GET /logout", headers={"Authorization": "Basic " + base64.b64encode(b"logged-out:-").decode()})


def manage_access(api: Api) -> None:
    api.ask("POST /api/v1/users", {"name": "fin", "password": "a first password"})
    api.ask("POST /api/v1/users/password", {"name": "fin", "password": "a second password"})
    rule_set = {"client_id": "gate", "rules": [{"permission": "allow", "topic": ["gate/#"]}]}
    api.ask("POST /api/v1/users/import", {"users": [], "rule_sets": [rule_set]})
    rule = api.ask("POST /api/v1/rules", {"permission": "allow", "user": ["fin"], "qos": [1]})["rule"]
    api.ask("POST /api/v1/rules/preview", {"permission": "deny"})
    api.ask("POST /api/v1/keys", {"name": "grafana", "role": "viewer", "seconds": 600})
    for name in ("users", "rules", "keys"):
        assert api.ask(f"GET /api/v1/{name}")[name]
    assert api.ask("POST /api/v1/auth/try", {"topic": "lights/#"})["access"]["action"] == "subscribe"
    assert api.ask("POST /api/v1/auth/refresh", {"user": "fin"})["nodes"]
    assert api.ask("GET /api/v1/auth/status")["nodes"]
    api.ask("DELETE /api/v1/users?name=fin")
    api.ask(f"DELETE /api/v1/rules?id={rule}")
    api.ask("DELETE /api/v1/rules?id=client:gate")
    api.ask("DELETE /api/v1/keys?name=grafana")


def operate_the_cluster(api: Api) -> None:
    hook = f"{{ url = 'http://{api.address}/health/live', source = 't' }}"
    assert api.ask("POST /api/v1/config/test", {"key": "webhook.app", "value": hook, "topic": "t"})["steps"]
    assert api.ask("POST /api/v1/config/apply", {"toml": "mqtt.max_inflight = 70"})["revision"] == 1
    assert api.ask("GET /api/v1/config/export")["entries"]
    api.ask("POST /api/v1/config/set", {"key": "mqtt.max_inflight", "value": "71"})
    api.ask("POST /api/v1/config/rollback", {})
    api.ask("POST /api/v1/config/unset", {"key": "mqtt.max_inflight"})
    assert api.ask("GET /api/v1/config/history")["revisions"][0]["changes"]
    api.ask("POST /api/v1/cluster/reload", {})
    api.ask("POST /api/v1/cluster/rebalance", {"dry_run": True})
    api.until("GET /api/v1/cluster", lambda status: status["copies"]["present"] == 2)
    assert len(api.ask("POST /api/v1/cluster/restart", {})["nodes"]) == 2
    assert api.ask("GET /api/v1/clients?sort=rate")["clients"][0]["traffic"]
    file = {"name": "users.csv", "base64": base64.b64encode(b"username,password\nfern,green").decode()}
    api.ask("POST /api/v1/users/import", api.ask("PUT /api/v1/users/file", file)["batches"][0])
    api.ask("DELETE /api/v1/users?name=fern")


def use_a_generated_client(api: Api) -> None:
    """Has openapi-python-client generate a client, without any warning, and applies a change with that."""
    Path("whole.json").write_text(json.dumps(api.document.open))
    Path("generator.json").write_text('{"post_hooks": []}')
    words = "generate --path whole.json --config generator.json --meta none --output-path client --fail-on-warning"
    subprocess.run([sys.executable, "-m", "openapi_python_client", *words.split()], check=True)
    sys.path.insert(0, ".")
    client = importlib.import_module("client").Client(f"http://{api.address}")
    order = importlib.import_module("client.models").ApplyOrder(toml="mqtt.max_inflight = 72")
    outcome = importlib.import_module("client.api.config.post_config_apply").sync(client=client, body=order)
    assert sorted(node.name for node in outcome.applied) == ["node1", "node2"], outcome
    assert "max_inflight = 72" in api.ask("GET /api/v1/config/export")["toml"]
    api.ask("POST /api/v1/config/rollback", {})


def open_a_backup(api: Api) -> None:
    job, keep_alive = api.ask("POST /api/v1/backups", {"action": "create"}), {"step": "AQA="}
    api.ask("POST /api/v1/backups", {"action": "restore"}, 409)
    steps = [f"PUT /api/v1/backups/{job['id']}/{node['id']}" for node in job["nodes"]]
    for step in steps:
        api.ask(step, keep_alive)
        api.ask(step, keep_alive, 403, headers={"Origin": "http://elsewhere.example"})
        api.ask(step, {"step": "Af8="}, 409)
    api.ask(f"DELETE /api/v1/backups/{job['id']}")
    api.ask(steps[1], keep_alive, 409)


def trace_and_log(api: Api) -> None:
    assert api.ask("POST /api/v1/log", {"level": "warn", "module": "tls", "seconds": 60})["nodes"][1]["overrides"]
    api.ask("DELETE /api/v1/log")
    trace = "/api/v1/traces/" + api.ask("POST /api/v1/traces", {"topic": "lights/#"})["trace"]["id"]
    api.ask("POST /api/v1/publish", {"topic": "lights/hall", "qos": 1})
    api.until(f"GET {trace}", lambda page: any("packet" in step for step in page["steps"]))
    api.events(f"{trace}/events", {"steps"})
    assert api.ask("GET /api/v1/traces")["traces"]
    api.ask(f"DELETE {trace}")


def provoke_errors(api: Api, options: argparse.Namespace) -> None:
    api.ask("GET /api/v1/ledger", status=401, at=options.spare, headers={"Authorization": "Bearer not-the-token"})
    api.ask("GET /api/v1/ledger", status=403, headers={"Host": "elsewhere.example"})
    api.ask("GET /api/v1/clients?scope=node&node=node2", status=421)
    api.ask("GET /api/v1/cluster/beliefs/%FF", status=400)
    api.ask(f"GET /api/v1/cluster/beliefs/{'0' * 32}?after=x", status=400)
    api.ask("POST /api/v1/cluster/raft/%FF", {}, 400)
    api.ask("POST /api/v1/reload", {}, 415, headers={"Content-Type": "text/plain"})
    api.ask("POST /api/v1/reload", {"more": 1}, 422)
    api.ask("POST /api/v1/bans", ["client:unnamed-in-the-audit-log"], 422)
    api.ask("POST /api/v1/cluster/forget", {"node": "nobody"}, 404)
    api.ask("POST /api/v1/cluster/forget", {"node": "node2"}, 409)
    api.ask("POST /api/v1/cluster/remove", {"node": "nobody"}, 404)
    api.ask("POST /api/v1/cluster/remove", {"node": "node2"}, 409)
    api.ask("POST /api/v1/cluster/serve-alone", {}, 409)


def change_the_members(api: Api, options: argparse.Namespace) -> None:
    """Joins, drains and forgets the spare node, drains node2, and lets the Raft node leave after a command."""

    def state_of_spare(status: Json) -> str:
        return next((node["state"] for node in status["nodes"] if node["name"] == "spare"), "")

    spare = api.ask("POST /api/v1/cluster/join", {"address": options.spare_mesh})["joined"]["id"]
    api.until("GET /api/v1/cluster", lambda status: state_of_spare(status) == "live")
    api.until("GET /api/v1/cluster", lambda status: status["converged"], at=options.spare)
    api.ask(f"POST /api/v1/cluster/drain/{spare}", {}, 202)
    api.until("GET /api/v1/cluster", lambda status: state_of_spare(status) in ("left", "down"))
    read_everything(api)
    api.ask("POST /api/v1/cluster/forget", {"node": "spare"})
    api.ask("POST /api/v1/cluster/remove", {"node": spare})
    api.ask("POST /api/v1/cluster/drain", {}, 202, at=options.second)
    api.until("GET /api/v1/cluster/raft", lambda group: group["has_lease"], at=options.raft)
    api.ask("POST /api/v1/cluster/serve-alone", {}, at=options.survivor)
    api.ask("POST /api/v1/cluster/raft/disable", {}, at=options.raft)
    api.ask("POST /api/v1/cluster/leave", {}, 202, at=options.raft)


def generate(api: Api, options: argparse.Namespace) -> None:
    def described_fields_only(_context: Any, response: Any, case: Any) -> None:
        is_json = response.headers.get("content-type", [""])[0] == "application/json"
        if is_json and case.method.upper() == case.operation.method.upper():
            api.document.check(
                case.method.upper(), case.path, response.status_code, "application/json", response.json()
            )

    schemathesis.check(described_fields_only)
    Path("openapi.json").write_text(json.dumps(api.document.for_generation()))
    # Statuses such as 421 refuse a request too, before all of its parameters are checked.
    refusals = '[checks.negative_data_rejection]\nexpected-statuses = ["4xx", "502", "503", "507"]'
    Path("schemathesis.toml").write_text(refusals)
    arguments = [
        *("--config-file", "schemathesis.toml"),
        *("run", "openapi.json", "--url", f"http://{api.address}", "--max-redirects", "0", "--no-color"),
        *("--phases", options.phases, "--max-examples", options.examples, "--seed", options.seed),
        *("--generation-database", "none", "--generation-with-security-parameters", "false"),
        *("--request-timeout", str(PATIENCE_S), "--suppress-health-check", "all", "--warnings", "off"),
        # A schema cannot state every rule, such as those for topics, so a request that fits it may be refused.
        # A kicked client keeps its session, and the anonymous caller is allowed here.
        *("--checks", "all", "--exclude-checks", "positive_data_acceptance,use_after_free,ignored_auth"),
    ]
    try:
        schemathesis.cli.schemathesis.main(arguments)
    except SystemExit as end:
        assert not end.code, "schemathesis found failures"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    for name in ("first", "second", "spare", "spare-mesh", "raft", "survivor", "examples", "seed", "phases"):
        parser.add_argument(f"--{name}", required=True)
    options = parser.parse_args()
    api = Api(options.first)
    schemathesis.openapi.from_dict(api.document.open).validate()
    undescribed = list(api.document.undescribed())
    assert not undescribed, f"these have no description: {undescribed}"
    use_the_flock(api)
    watch_the_flock(api)
    browse_the_flock(api)
    manage_access(api)
    operate_the_cluster(api)
    use_a_generated_client(api)
    open_a_backup(api)
    trace_and_log(api)
    provoke_errors(api, options)
    generate(api, options)
    change_the_members(api, options)
    untried = {(method, path) for method, path, _ in api.document.operations()} - api.succeeded
    assert not untried, f"no written request has succeeded for {sorted(untried)}: add one to {sys.argv[0]}"


if __name__ == "__main__":
    main()
