"""Runs the scripts and configurations of docs/recipes.md, with certbot, Pebble as the CA, nginx and oauth2-proxy.

    tests/system/run recipes target/debug/flockmq

It needs root, installs the servers that are missing, and runs in namespaces of its own.
"""

import json
import os
import re
import secrets
import ssl
import subprocess
import urllib.error
import urllib.request
from contextlib import ExitStack
from pathlib import Path

from tests.harness import ROOT, TIMEOUT_S, mqtt, script, tools
from tests.harness.certificates import self_signed
from tests.harness.checks import expect, wait
from tests.harness.client import dial, expect_bytes
from tests.harness.node import start_node
from tests.harness.ports import is_listening
from tests.harness.process import scratch, spawn
from tests.system import oidc

PAGE = (ROOT / "docs/recipes.md").read_text()
BROKER, DASHBOARD, NODE = "mqtt.example.org", "flock.example.org", "10.0.0.1"


class Machine:
    """Runs the page's text with its absolute paths moved into a scratch directory."""

    def __init__(self, stack: ExitStack, program: str) -> None:
        self.stack, self.root = stack, scratch(stack)
        for path in ("etc/haproxy", "etc/flockmq", "etc/nginx", "usr/local/sbin"):
            (self.root / path).mkdir(parents=True)
        self.env = os.environ | {"PATH": f"{self.root}/usr/local/sbin:{Path(program).parent}:{os.environ['PATH']}"}

    def local(self, text: str) -> str:
        return re.sub(r"/(etc|usr/local)/", rf"{self.root}/\1/", text).replace("-g flockmq", "-g root")

    def save(self, path: str, text: str) -> Path:
        (file := self.root / path).write_text(self.local(text))
        return file

    def run(self, commands: str) -> str:
        line = ["sh", "-ec", self.local(commands)]
        result = subprocess.run(line, cwd=self.root, env=self.env, capture_output=True, text=True, check=False)
        expect(f"the exit code of {commands} with {result.stdout}{result.stderr}", result.returncode, 0)
        return result.stdout

    def serve(self, command: str, port: int) -> None:
        log = self.root / f"{port}.log"
        server = spawn(self.stack, *self.local(command).split(), cwd=self.root, env=self.env, log=log)
        server.wait_until(lambda: is_listening(port))

    def certify(self, key: str, certificate: str, name: str, alternative: str) -> None:
        self_signed(self.root / self.local(key), self.root / self.local(certificate), name, alternative)


def fenced(language: str) -> list[str]:
    return re.findall(rf"(?s)```{language}\n(.*?)```", PAGE)


def commands(beginning: str) -> str:
    """Returns the indented block that begins with this text."""
    return next(it for it in PAGE.split("\n\n") if it.startswith(f"    {beginning}"))


def served_certificate(port: int, roots: ssl.SSLContext) -> bytes | None:
    with roots.wrap_socket(dial(port), server_hostname=BROKER) as client:
        client.sendall(mqtt.connect())
        expect_bytes(client, mqtt.connack())
        return client.getpeercert(binary_form=True)


def check_certbot(machine: Machine, program: str) -> None:
    machine.certify("ca.key", "ca.crt", "pebble", "IP:127.0.0.1")
    addresses = {"listenAddress": "127.0.0.1:14000", "managementListenAddress": "127.0.0.1:15000", "httpPort": 80}
    machine.save("pebble.json", json.dumps({"pebble": addresses | {"certificate": "ca.crt", "privateKey": "ca.key"}}))
    machine.serve("env PEBBLE_VA_NOSLEEP=1 PEBBLE_WFE_NONCEREJECT=0 pebble -config pebble.json", 15000)
    roots = ssl.create_default_context(cadata=machine.run("curl -sS --cacert ca.crt https://127.0.0.1:15000/roots/0"))
    machine.env["REQUESTS_CA_BUNDLE"] = str(machine.root / "ca.crt")
    options = " -n --server https://127.0.0.1:14000/dir --config-dir certbot --work-dir work --logs-dir logs"
    renew = "certbot renew --force-renewal --no-random-sleep-on-renew" + options
    for_haproxy, for_node = fenced("sh")

    machine.save("usr/local/sbin/systemctl", f'#!/bin/sh\necho "$@" >> {machine.root}/systemctl.log\n').chmod(0o755)
    machine.save("usr/local/sbin/deploy-mqtt-certificate", for_haproxy)
    machine.run(commands("chmod") + " --agree-tos --register-unsafely-without-email" + options)
    expect("the reload", machine.run("cat systemctl.log"), "reload-or-restart haproxy\n")
    expect("the key's mode", machine.run("stat -c %a /etc/haproxy/flockmq.pem"), "600\n")
    node = start_node(machine.stack, program, "auth.allow_anonymous = true", 'proxy_protocol_from = ["127.0.0.1"]')
    variables = f"FLOCKMQ_PEM=/etc/haproxy/flockmq.pem FLOCKMQ_NODE1=127.0.0.1:{node.mqtt} FLOCKMQ_HTTP1={node.http}"
    machine.serve(f"env {variables} haproxy -db -n 100 -f {ROOT}/config/haproxy.cfg", 8883)
    wait(lambda: served_certificate(8883, roots), goal="a client trusts HAProxy")

    machine.save("usr/local/sbin/deploy-mqtt-certificate", for_node)
    machine.run(renew)
    files = machine.local(
        'type = "tls"\ntls = { cert = "/etc/flockmq/fullchain.pem", key = "/etc/flockmq/privkey.pem" }'
    )
    node = start_node(machine.stack, program, "auth.allow_anonymous = true", files)
    before = served_certificate(node.mqtt, roots)
    machine.run(renew)
    wait(lambda: served_certificate(node.mqtt, roots) != before, goal="the node serves the renewed certificate")
    print("certbot: HAProxy and a node serve its certificates, and the node loads a renewed one")


class Browser:
    """Follows redirects and keeps cookies."""

    def __init__(self, machine: Machine) -> None:
        tls = ssl.create_default_context(cafile=machine.root / "etc/nginx/fullchain.pem")
        self.opener = urllib.request.build_opener(
            urllib.request.HTTPSHandler(context=tls), urllib.request.HTTPCookieProcessor()
        )

    def first_line(self, path: str, body: object = None, headers: dict[str, str] | None = None) -> tuple[int, bytes]:
        own = {"Content-Type": "application/json", "Origin": f"https://{DASHBOARD}"} if body else {}
        data = json.dumps(body).encode() if body else None
        request = urllib.request.Request(f"https://{DASHBOARD}{path}", data, own | (headers or {}))
        try:
            with self.opener.open(request, timeout=TIMEOUT_S) as response:
                return response.status, response.readline()
        except urllib.error.HTTPError as error:
            return error.code, error.readline()


def check_single_sign_on(machine: Machine, program: str) -> None:
    machine.certify("http.key", "/etc/nginx/flockmq-http.crt", "flockmq", f"IP:127.0.0.1,IP:{NODE}")
    machine.certify("/etc/nginx/privkey.pem", "/etc/nginx/fullchain.pem", DASHBOARD, f"DNS:{DASHBOARD}")
    machine.run("umask 077; flockmq passwd api-users cli --role operator --token > cli.token")
    http = f'bind = "0.0.0.0:8080"\nusers_file = "api-users"\nhost_names = ["{DASHBOARD}"]\n'
    tls = 'tls = { cert = "/etc/nginx/flockmq-http.crt", key = "http.key" }\n'
    machine.save("node.toml", f'[[listener]]\nbind = "127.0.0.1:1999"\n[http]\n{http}{tls}')
    machine.serve(f"{program} serve --config node.toml", 8080)
    machine.env |= {"FLOCKMQ_TOKEN_FILE": "cli.token", "FLOCKMQ_HTTP_CAFILE": "etc/nginx/flockmq-http.crt"}
    machine.run("flockmq cluster wait --ready\n" + commands("umask"))

    provider, server = oidc.Provider(machine.stack), fenced("nginx")[0]
    flags = " ".join(re.findall(r"`(--[\w=-]+)`", PAGE[PAGE.index("Run oauth2-proxy") :]))
    own = f"--provider=oidc --oidc-issuer-url={provider.issuer} --client-id={oidc.CLIENT_ID} --client-secret=secret"
    machine.serve(f"oauth2-proxy {own} --email-domain=* --cookie-secret={secrets.token_hex(16)} {flags}", 4180)
    for role in ("viewer", "operator"):
        server = server.replace(f"{role.upper()}_TOKEN", machine.run(f"cat {role}.token").strip())
    temporary = "".join(f"{it}_temp_path {it};" for it in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    top = "daemon off; master_process off; pid nginx.pid; events {}"
    machine.save("nginx.conf", f"{top} http {{ access_log off; {temporary}\n{server}}}")
    machine.serve(f"nginx -e stderr -p {machine.root} -c nginx.conf", 443)

    status = "curl -s -o /dev/null -w '%{http_code}' --cacert /etc/nginx/"
    expect("without a login", machine.run(f"{status}fullchain.pem https://{DASHBOARD}/api/v1/cluster"), "302")
    expect("past the proxy", machine.run(f"{status}flockmq-http.crt https://{NODE}:8080/api/v1/cluster"), "401")
    message = {"topic": "lamp", "payload": "on"}
    for groups, code in [([], 403), (["staff", "not-mqtt-admins"], 403), (["staff", "mqtt-admins"], 200)]:
        provider.groups, browser = groups, Browser(machine)
        expect(f"the dashboard for {groups}", browser.first_line("/"), (200, b"<!doctype html>\n"))
        expect(f"the status for {groups}", browser.first_line("/api/v1/cluster")[0], 200)
        expect(f"the event stream for {groups}", browser.first_line("/api/v1/events")[0], 200)
        claimed = {"X-Auth-Request-Groups": "mqtt-admins"}
        expect(f"a publish by {groups}", browser.first_line("/api/v1/publish", message, claimed)[0], code)
        foreign = {"Origin": "https://other.example.org"}
        expect("a publish from another site", browser.first_line("/api/v1/publish", message, foreign)[0], 403)
    print("single sign-on: a login is required, and the group decides the role")


def main() -> None:
    program = script.parser(__doc__).parse_args().program
    for name in ("pebble", "certbot", "haproxy", "nginx", "curl"):
        tools.need_debian(name, name)
    tools.need_conda("oauth2-proxy", "oauth2-proxy=7.15")
    tools.isolate("--net", "--mount")
    with ExitStack() as stack:
        machine = Machine(stack, program)
        subprocess.run(["ip", "address", "add", NODE, "dev", "lo"], check=True)
        hosts = machine.save("hosts", f"127.0.0.1 localhost {BROKER} {DASHBOARD}\n")
        subprocess.run(["mount", "--bind", hosts, "/etc/hosts"], check=True)
        check_certbot(machine, program)
        check_single_sign_on(machine, program)


if __name__ == "__main__":
    script.run(main)
