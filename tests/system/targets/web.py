"""A webhook's service and InfluxDB. The link answers with each status that a proxy or the server can send."""

import re
import threading
from collections import defaultdict
from collections.abc import Sequence
from contextlib import ExitStack
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import quote

from tests.harness import web
from tests.harness.ports import free_port, is_listening
from tests.harness.process import scratch, spawn
from tests.system.targets.base import Fault, Mark, Target, marks
from tests.system.targets.link import HOST, Answer, Link, Read, unframed

ENDS = dict.fromkeys((408, 429, 502, 503, 504), "queue") | dict.fromkeys((400, 404, 409, 413, 422, 500), "dead letters")


def http_request(read: Read) -> bytes:
    head = b""
    while not head.endswith(b"\r\n\r\n"):
        head += read(1)
    length = int(found[1]) if (found := re.search(rb"(?i)content-length: *(\d+)", head)) else 0
    return head + (read(length) if length else b"")


class HttpTarget(Target):
    faults = (
        *(Fault(str(it.value), ENDS.get(it, "either")) for it in HTTPStatus if 300 <= it),
        Fault("close", "queue"),
    )

    def __init__(self, stack: ExitStack) -> None:
        super().__init__()
        self.port = free_port(2)
        self.link = Link(stack, self.port, (http_request, unframed), self.intercept)

    def intercept(self, request: bytes) -> Answer | None:
        if (status := self.fault_of(request)) == "close":
            return Answer(b"", True)
        return Answer(f"HTTP/1.1 {status} X\r\nContent-Length: 0\r\n\r\n".encode()) if status else None

    def create(self, place: str) -> None:
        """The server needs no preparation."""


class Webhook(HttpTarget):
    kind = "webhook"

    def __init__(self, stack: ExitStack) -> None:
        super().__init__(stack)
        self.stored: defaultdict[str, list[Mark]] = defaultdict(list)
        stored = self.stored

        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"

            def do_POST(self) -> None:
                stored[self.path[1:]] += marks(self.rfile.read(int(self.headers["Content-Length"])))
                self.do_HEAD()

            def do_HEAD(self) -> None:
                self.send_response_only(204)
                self.end_headers()

        ThreadingHTTPServer.request_queue_size = 1_024
        server = stack.enter_context(ThreadingHTTPServer(("127.0.0.1", self.port), Handler))
        stack.callback(server.shutdown)
        threading.Thread(target=server.serve_forever, daemon=True).start()

    def connection(self, name: str) -> str:
        return f"name = '{name}'\nurl = 'http://{HOST}:{self.port}/${{levels[1]}}'"

    def bridge(self, name: str, places: Sequence[str]) -> str:
        """A webhook has one rule, so a further place widens it."""
        source = places[0] if len(places) == 1 else "+"
        return f"[[webhook]]\n{self.connection(name)}\nsource = '{name}/{source}'\n"

    def read(self, place: str) -> list[Mark]:
        return list(self.stored[place])


class InfluxDb(HttpTarget):
    kind = "influxdb"

    def __init__(self, stack: ExitStack) -> None:
        super().__init__(stack)
        directory = scratch(stack)
        (directory / "config").write_text(
            f"reporting-disabled=true\nreporting-enabled=false\nbind-address='127.0.0.1:{self.port + 1}'\n"
            "[meta]\ndir='meta'\n[data]\ndir='data'\nwal-dir='wal'\n[monitor]\nstore-enabled=false\n"
            f"[http]\nbind-address='127.0.0.1:{self.port}'\n"
        )
        server = spawn(stack, "influxd", "run", "-config", "config", cwd=directory, log=directory / "log")
        server.wait_until(lambda: is_listening(self.port) and self.query("CREATE DATABASE iot"))

    def query(self, statement: str) -> str:
        return web.request(self.port, f"/query?db=iot&q={quote(statement)}", "POST")

    def connection(self, name: str) -> str:
        return f"servers = ['http://{HOST}:{self.port}/write?db=iot']"

    def rule(self, place: str) -> str:
        return f"target = '{place}'\nfields = {{ text = '${{payload}}' }}"

    def read(self, place: str) -> list[Mark]:
        answer = self.query(f"SELECT text FROM {place}")
        return marks(answer.replace("\\u003c", "<").replace("\\u003e", ">").encode())
