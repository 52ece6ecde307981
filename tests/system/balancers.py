"""Checks that HAProxy and nginx, as config/ sets them up, close the clients of a machine that has vanished.

    tests/system/run balancers target/debug/flockmq

Each balancer runs with one node in a network namespace of its own, which needs root. The check takes about a minute.
"""

import socket
import ssl
import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path

from tests.harness import ROOT, certificates, mqtt, script, tools
from tests.harness.checks import wait
from tests.harness.client import dial, expect_bytes
from tests.harness.node import Node, start_node
from tests.harness.process import scratch, spawn

CONFIG = ROOT / "config"
BALANCERS = ["haproxy", "nginx"]
TLS_PORT = 8883
# The kernel's timers decide this time, so a busy machine does not lengthen it.
CLOSED_WITHIN_S = 45
# The time from which each client publishes. Data stops the keep-alive probes, so a late start is the worst case.
PUBLISHES_FROM_S = {"publisher": 0, "late-publisher": 14, "listener": float("inf")}


def main() -> None:
    parser = script.parser(__doc__)
    parser.add_argument("--only", choices=BALANCERS, help="check this load balancer only")
    options = parser.parse_args()
    tools.need_debian("nft", "nftables")
    if options.only:
        tools.isolate("--net")
        with ExitStack() as stack:
            check(stack, options.program, options.only)
    else:
        checks = [subprocess.Popen([*sys.orig_argv, "--only", balancer]) for balancer in BALANCERS]
        sys.exit(sum(process.wait() != 0 for process in checks))


def check(stack: ExitStack, program: str, balancer: str) -> None:
    directory = scratch(stack)
    lines = 'auth.allow_anonymous = true\nlog.level = "error"'
    node = start_node(stack, program, lines, 'proxy_protocol_from = ["127.0.0.1"]')
    certificates.self_signed(directory / "server.key", directory / "server.crt", "localhost", "DNS:localhost")
    command = set_up_haproxy(directory, node) if balancer == "haproxy" else set_up_nginx(directory, node)
    spawn(stack, *command)
    wait(lambda: bool(stack.enter_context(connect(directory, "first"))))
    clients = {name: stack.enter_context(connect(directory, name)) for name in PUBLISHES_FROM_S}

    ports = f"{{ {node.mqtt}, {node.http} }}"
    chain = f"type filter hook input priority 0; tcp dport {ports} drop; tcp sport {ports} drop;"
    subprocess.run(["nft", f"table ip vanished {{ chain input {{ {chain} }}; }}"], check=True)
    began, elapsed = time.monotonic(), 0.0
    while clients and elapsed < CLOSED_WITHIN_S:
        elapsed = time.monotonic() - began
        for name, client in list(clients.items()):
            if is_closed(client, publishes=PUBLISHES_FROM_S[name] <= elapsed):
                print(f"{balancer} closed the {name} after {elapsed:.0f} s", flush=True)
                del clients[name]
    if clients:
        sys.exit(f"{balancer} has not closed these clients after {CLOSED_WITHIN_S} s: {', '.join(clients)}")


def set_up_haproxy(directory: Path, node: Node) -> list[str]:
    pem = directory / "server.pem"
    pem.write_text((directory / "server.crt").read_text() + (directory / "server.key").read_text())
    variables = [f"FLOCKMQ_PEM={pem}"]
    for number in (1, 2, 3):
        variables += [f"FLOCKMQ_NODE{number}=127.0.0.1:{node.mqtt}", f"FLOCKMQ_HTTP{number}={node.http}"]
    return ["env", *variables, "haproxy", "-db", "-q", "-n", "100", "-f", str(CONFIG / "haproxy.cfg")]


def set_up_nginx(directory: Path, node: Node) -> list[str]:
    subprocess.run(["sysctl", "-q", "-p", CONFIG / "nginx-sysctl.conf"], check=True)
    config = (CONFIG / "nginx.conf").read_text()
    for port in (1883, 1884, 1885):
        config = config.replace(f":{port} ", f":{node.mqtt} ")
    file = directory / "nginx.conf"
    file.write_text(config.replace("/run", str(directory)).replace("/etc/flockmq/certs", str(directory)))
    return ["nginx", "-e", "stderr", "-c", str(file), "-g", "daemon off; master_process off;"]


def connect(directory: Path, name: str) -> socket.socket:
    """Connects through the balancer, without an MQTT Keep Alive."""
    tls = ssl.create_default_context(cafile=directory / "server.crt")
    client = tls.wrap_socket(dial(TLS_PORT), server_hostname="localhost")
    client.sendall(mqtt.connect(name))
    expect_bytes(client, mqtt.connack())
    client.settimeout(0.2)
    return client


def is_closed(client: socket.socket, publishes: bool) -> bool:
    try:
        if publishes:
            client.sendall(mqtt.publish("readings", b"21.5"))
        return not client.recv(1)
    except TimeoutError:
        return False
    except OSError:
        return True


if __name__ == "__main__":
    script.run(main)
