"""No reply to a viewer contains a payload or a credential.

FLOCKMQ=target/debug/flockmq python3 -m unittest tests.api.test_viewers
"""

import base64
import http.client
import itertools
import re
import unittest
from collections.abc import Iterator
from contextlib import ExitStack, closing
from typing import Any

from tests.api.fixture import PAYLOAD, SECRET, Fixture
from tests.harness import TIMEOUT_S

EMQX_RULES = "authorization/sources/built_in_database/rules"
# The OpenAPI document does not describe EMQX's API.
EMQX_PATHS = (
    "clients",
    "clients/meter-7",
    "clients/panel/subscriptions",
    "subscriptions",
    "banned",
    "authentication/password_based:built_in_database/users",
    "authentication/password_based:built_in_database/users/fin",
    f"{EMQX_RULES}/users",
    f"{EMQX_RULES}/all",
)
# The operations that show the marked payload to an operator. They prove that the requests reach it.
SHOW_PAYLOADS = {
    "/api/v1/black-box",
    "/api/v1/bridges/{name}/failed",
    "/api/v1/clients/{id}/details",
    "/api/v1/messages",
    "/api/v1/messages/{id}",
    "/api/v1/retained",
    "/api/v1/retained/tree",
    "/api/v1/stream-messages",
    "/api/v1/topics",
    "/api/v1/topics/history",
}


def encodings(text: str) -> list[str]:
    """The text itself, in hexadecimal, and in Base64 at each of the three alignments."""
    data = text.encode()
    aligned = (data[start : start + (len(data) - start) // 3 * 3] for start in range(3))
    return [text, data.hex(), *(base64.b64encode(part).decode() for part in aligned)]


def contains(reply: str, text: str) -> bool:
    return any(encoding in reply for encoding in encodings(text))


class Viewers(unittest.TestCase):
    def setUp(self) -> None:
        self.fixture = Fixture(self.enterContext(ExitStack()))
        ids = self.fixture.ids
        # The values to try for each parameter. A new path parameter or required parameter needs an entry.
        self.values = {
            "id": ["meter-7", "panel", "intruder", ids["message"], ids["trace"]],
            "ids": [ids["message"]],
            "name": ["cloud", "shared", "climate"],
            "owner": [ids["own"], ids["peer"]],
            "file": ["main.js"],
            "topic": ["lights/hall", "shed/door", "sensors/hall", "cloud/1"],
            "under": ["lights", "shed"],
            "payload": ["999", PAYLOAD[:6]],
            "scope": ["node"],
            "files": ["true"],
            "state": ["refused"],
        }

    def targets(self, path: str, operation: Any) -> Iterator[str]:
        """Yields requests with every combination of the values above, with and without each optional parameter."""
        choices = []
        for parameter in operation.get("parameters", []):
            name = parameter["name"]
            values = self.values[name] if parameter["required"] else [None, *self.values.get(name, [])]
            choices.append([(name, value) for value in values])
        for combination in itertools.product(*choices):
            given = {name: value for name, value in combination if value is not None}
            target = path.format_map(given)
            query = "&".join(f"{name}={value}" for name, value in given.items() if f"{{{name}}}" not in path)
            yield f"{target}?{query}"

    def read(self, role: str, target: str) -> str:
        """Returns the reply, or the first event of a stream."""
        with closing(http.client.HTTPConnection("127.0.0.1", self.fixture.first.http, TIMEOUT_S)) as connection:
            connection.request("GET", target, headers=self.fixture.headers(role))
            response = connection.getresponse()
            if response.headers.get_content_type() == "text/event-stream":
                return next(line for line in response if line.startswith(b"data:")).decode()
            return response.read().decode(errors="replace")

    def test_no_reply_to_a_viewer_has_a_payload_or_a_secret(self) -> None:
        ids = self.fixture.ids
        hidden = [PAYLOAD, SECRET, ids["key"], ids["invitation"], self.fixture.tokens["operator"]]
        paths = self.fixture.change("GET /api/v1/openapi.json")["paths"]
        reads = {path: item["get"] for path, item in paths.items() if "get" in item and "/at/" not in path}
        reads |= {f"/api/v5/{path}": {} for path in EMQX_PATHS}
        shown_to_operators: set[str] = set()
        for path, operation in reads.items():
            for direct in self.targets(path, operation):
                for target in {direct, re.sub("^/api/v1/", f"/api/v1/at/{ids['peer']}/", direct)}:
                    reply = self.read("viewer", target)
                    leaked = [text for text in hidden if contains(reply, text)]
                    self.assertEqual(leaked, [], f"GET {target}: {reply[:2000]}")
                if path in SHOW_PAYLOADS - shown_to_operators and contains(self.read("operator", direct), PAYLOAD):
                    shown_to_operators.add(path)
        self.assertEqual(shown_to_operators, SHOW_PAYLOADS)

    def test_a_viewer_is_refused_every_change(self) -> None:
        paths = self.fixture.change("GET /api/v1/openapi.json")["paths"]
        for path, item in paths.items():
            target = re.sub(r"\{\w+\}", "pause", path)
            for method in item.keys() - {"get"}:
                reply = self.fixture.send("viewer", f"{method.upper()} {target}", {})
                self.assertEqual(reply.status, 403, f"{method} {target}: {reply.text}")
