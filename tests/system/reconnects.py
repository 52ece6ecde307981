"""Client libraries come back by themselves after a kill, a pause, a rolling restart and an outage of the login service.

Each library runs a device in devices/, with automatic reconnect and otherwise default options, behind HAProxy. A device has
a retained Will, retains `online` after each CONNACK, and answers each message on `ping`. Needs scripts/setup-tests.
"""

import os
import subprocess
import threading
import time
from contextlib import ExitStack, closing
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from tests.harness import ROOT, script
from tests.harness.checks import Failure, wait
from tests.harness.client import connect
from tests.harness.cluster import Cluster
from tests.harness.mqtt import Message
from tests.harness.node import Node
from tests.harness.ports import free_port, is_listening
from tests.harness.process import scratch, spawn

DEVICES = ROOT / "tests/system/devices"
JAVA = ["java", "-cp", f"{ROOT}/target/devices:{ROOT}/target/devices/lib/*"]
MQTT_JS = ["node", str(DEVICES / "device.mjs")]
PAHO = [str(ROOT / "target/clients/venv/bin/python"), str(DEVICES / "device.py")]
LIBRARIES = {
    "mqtt-js-3": (MQTT_JS, "4"),
    "mqtt-js-5": (MQTT_JS, "5"),
    "paho-python-3": (PAHO, "4"),
    "paho-python-5": (PAHO, "5"),
    "paho-java": ([*JAVA, "PahoDevice"], "4"),
    "hivemq": ([*JAVA, "HiveDevice"], "5"),
}
# Longer than the failure detection, and than mqtt.max_connect_hold.
FAULT_S = 8
# The libraries double their pause after each attempt.
RETURN_S = 90


class Logins(BaseHTTPRequestHandler):
    status = 204

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        self.send_response(Logins.status)
        self.end_headers()

    def log_message(self, *_: object) -> None:
        pass


def missing_devices(port: int) -> list[str]:
    """Returns the devices that do not answer, or whose retained status is not `online`."""
    with closing(connect(port, "observer", login=("observer", "secret"))) as observer:
        for topic_filter in ("pong/+", "status/+"):
            observer.subscribe(topic_filter, 0)
        observer.publish(Message("ping", b"here"))
        time.sleep(0.5)
        observer.poll()
        last = {message.topic: message.payload for message in observer.inbox}
    return [it for it in LIBRARIES if (last.get(f"pong/{it}"), last.get(f"status/{it}")) != (b"here", b"online")]


def is_empty(node: Node) -> bool:
    return not node.is_running() or node.metric("connections") == 0


def main() -> None:
    parser = script.parser(__doc__)
    parser.add_argument("--when-unavailable", default="close", help="with `refuse`, MQTT.js fails the check")
    arguments = parser.parse_args()
    subprocess.run([DEVICES / "setup"], check=True)
    with ExitStack() as stack:
        directory, port = scratch(stack), free_port()
        service = stack.enter_context(ThreadingHTTPServer(("127.0.0.1", free_port()), Logins))
        threading.Thread(target=service.serve_forever, daemon=True).start()
        lines = f"""
            mqtt.when_unavailable = "{arguments.when_unavailable}"
            auth.allow_anonymous = false
            auth.source = [{{ type = "http", url = "http://127.0.0.1:{service.server_port}/login" }}]
        """
        cluster = Cluster(stack, arguments.program, lines, durable=True, logs=True)
        nodes = cluster.start(3, replicas=2)
        servers = (f"server {it.name} 127.0.0.1:{it.mqtt} check port {it.http} inter 1s" for it in nodes)
        settings = ["listen mqtt", f"bind 127.0.0.1:{port}", "option httpchk GET /health/ready", *servers]
        settings += ["timeout connect 5s", "timeout client 1h", "timeout server 1h", ""]
        (directory / "haproxy.cfg").write_text("\n".join(settings))
        balancer = spawn(stack, "haproxy", "-f", directory / "haproxy.cfg", log=directory / "haproxy.log")
        balancer.wait_until(lambda: is_listening(port))
        env = os.environ | {"NODE_PATH": str(ROOT / "target/clients/node/node_modules")}
        devices = {
            name: spawn(stack, *command, str(port), name, version, log=directory / name, env=env)
            for name, (command, version) in LIBRARIES.items()
        }

        def expect_all(after: str) -> None:
            cluster.wait_converged()
            try:
                seconds = wait(lambda: not missing_devices(nodes[0].mqtt), RETURN_S)
            except Failure:
                outputs = {name: devices[name].output()[-500:] for name in missing_devices(nodes[0].mqtt)}
                raise Failure(f"missing after {after}: {outputs}") from None
            print(f"All devices are online {seconds:.1f} s after {after}.")

        expect_all("the start")
        for node in nodes:
            node.kill()
            time.sleep(FAULT_S)
            node.start()
            expect_all(f"a kill of {node.name}")
        for node in nodes:
            with node.paused():
                time.sleep(FAULT_S)
            expect_all(f"a pause of {node.name}")
        for node in nodes:
            node.api("cluster/drain", "POST", {})
            wait(partial(is_empty, node))
            node.stop()
            node.start()
            node.wait_ready()
        expect_all("a rolling restart")
        Logins.status = 503
        balancer.kill()
        balancer.start()
        time.sleep(2 * FAULT_S)
        Logins.status = 204
        expect_all("an outage of the login service")


if __name__ == "__main__":
    script.run(main)
