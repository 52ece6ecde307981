"""The start script of the Home Assistant add-on, against a mock of the Supervisor on loopback."""

import json
import shutil
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread
from typing import Any

from sandbox import (
    PHONE,
    Package,
    attempt,
    check_messages,
    check_refused,
    overlay,
    read_yaml,
    run,
    start,
    stop,
    store_messages,
    wait_until,
)

TOKEN = "made-up-token"
LOGIN = {"username": "-lamp ü", "password": "a \"b\" \\ $(c) 'd'"}
# The last body that was posted to each path.
announced: dict[str, Any] = {}


class Supervisor(BaseHTTPRequestHandler):
    """Knows the user phone, and takes one provider of the service mqtt."""

    def do_POST(self) -> None:
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        if self.headers["X-Supervisor-Token"] != TOKEN or self.headers["Content-Type"] != "application/json":
            self.answer(401)
        elif self.path == "/auth":
            self.answer(200 if (body["username"], body["password"]) == PHONE[1::2] else 401)
        elif self.path in announced:
            self.answer(400)
        else:
            announced[self.path] = body
            self.answer(200)

    def do_DELETE(self) -> None:
        self.answer(200 if announced.pop(self.path, None) else 400)

    def answer(self, status: int) -> None:
        self.send_response_only(status)
        self.end_headers()


def install(package: Package) -> Path:
    run("tar", "-xf", package.file)
    root = overlay("add-on")
    for folder in ("data", "ssl", "config", "opt"):
        run("mount", "--mkdir", "-t", "tmpfs", folder, root / folder)
    shutil.copy("flockmq/start", root / "usr/bin")
    shutil.copy("flockmq/flockmq", root / "opt")
    # An existing file could be a link that leads out of the overlay.
    for file in ("usr/bin/flockmq", "etc/hosts"):
        (root / file).unlink(missing_ok=True)
    (root / "usr/bin/flockmq").write_text(f'#!/bin/sh\nexec {" ".join(package.emulator)} /opt/flockmq "$@"\n')
    (root / "usr/bin/flockmq").chmod(0o755)
    (root / "etc/hosts").write_text("127.0.0.1 localhost supervisor\n")
    return root


def publish_as(login: Any) -> None:
    run("mosquitto_pub", "-u", login["username"], "-P", login["password"], "-q", "1", "-t", "hello", "-n")


def try_add_on(package: Package) -> None:
    root = install(package)
    Thread(target=ThreadingHTTPServer(("127.0.0.1", 80), Supervisor).serve_forever, daemon=True).start()
    defaults = read_yaml(Path("flockmq/config.yaml"))["options"]

    def configured(**options: Any) -> list[str]:
        (root / "data/options.json").write_text(json.dumps(defaults | options))
        return ["env", f"SUPERVISOR_TOKEN={TOKEN}", "chroot", str(root), "/usr/bin/start"]

    assert "reserved" in attempt(*configured(logins=[{"username": "addons", "password": "x"}])).stderr
    node = start(*configured(logins=[LOGIN]))
    wait_until(node, lambda: "/discovery" in announced)
    discovered = announced.pop("/discovery")["config"]
    for login in (LOGIN, discovered, announced["/services/mqtt"]):
        publish_as(login)
    store_messages()
    stop(node)

    run("chroot", root, "flockmq", "cert", "demo", "/ssl")
    (root / "config/extra.toml").write_text("\ufeff[delayed]\r\nmax_seconds = 424242\r\n")
    node = start(*configured(ssl=True, certfile="server.crt", keyfile="server.key"))
    wait_until(node, lambda: "/discovery" in announced)
    publish_as(discovered)
    check_refused("-u", LOGIN["username"], "-P", LOGIN["password"])
    check_messages("-p", "8883", "--cafile", root / "ssl/ca.crt")
    assert "424242" in run("chroot", root, "flockmq", "config", "show")
    stop(node)
    log = Path("log").read_text()
    assert not any(text in log for text in (TOKEN, discovered["password"], LOGIN["password"], "will not find"))
