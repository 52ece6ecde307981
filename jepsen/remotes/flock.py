"""The flock's side of the bridges: the place of the workers, and the subscriber for messages that come in."""

# The linters run without the client libraries.
# mypy: disable-error-code="import-not-found, import-untyped"

import json
import threading
import time
import urllib.request
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from itertools import cycle
from typing import Any

import paho.mqtt.client as paho
import report
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

PATIENCE_S = 180
ID = "flockmq-id"


def wait(what: str, holds: Callable[[], object]) -> None:
    deadline, error = time.monotonic() + PATIENCE_S, None
    while time.monotonic() < deadline:
        try:
            if holds():
                return
        except OSError as failure:
            error = failure
        time.sleep(0.25)
    raise TimeoutError(f"waited in vain until {what}") from error


def gather(bridges: list[str], node: str, counter: str) -> None:
    """Moves all workers to a node and waits until each passes messages there, so that no fault hits an idle one."""

    def ask(path: str, body: bytes | None = None) -> str:
        url = f"http://{address(int(node[1:]))}:8080{path}"
        request = urllib.request.Request(url, body, {"Content-Type": "application/json"})
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=15) as answer:
            return str(answer.read().decode())

    def move(bridge: str) -> bool:
        return bool(json.loads(ask(f"/api/v1/bridges/{bridge}/move", json.dumps({"node": node}).encode()))["done"])

    def counts() -> dict[str, float]:
        samples = dict(line.rsplit(" ", 1) for line in ask("/metrics").splitlines() if " " in line)
        return {it: float(samples.get(f'flockmq_bridge_{counter}_total{{bridge="{it}"}}', 0)) for it in bridges}

    with ThreadPoolExecutor() as threads:
        list(threads.map(lambda it: wait(f"{it} is at {node}", lambda: move(it)), bridges))
    before = counts()
    wait(f"all bridges pass messages at {node}", lambda: all(before[it] < now for it, now in counts().items()))


def address(node: int) -> str:
    return f"10.77.0.{node}"


def mqtt_client(name: str) -> Any:
    return paho.Client(paho.CallbackAPIVersion.VERSION2, name, protocol=paho.MQTTv5)


class Subscriber:
    """A persistent session on `bridged/BRIDGE`, which goes to the next server when its connection breaks."""

    def __init__(self, hosts: list[str]) -> None:
        self.hosts, self.subscribed = hosts, threading.Event()
        self.client = mqtt_client("reader")
        self.client.on_connect, self.client.on_message = self.on_connect, self.on_message
        self.client.on_subscribe = lambda *_: self.subscribed.set()

    def start(self) -> None:
        threading.Thread(target=self.run, daemon=True).start()
        wait("the reader has subscribed", self.subscribed.is_set)

    def run(self) -> None:
        properties = Properties(PacketTypes.CONNECT)
        properties.SessionExpiryInterval, properties.ReceiveMaximum = 3600, 200
        for host in cycle(self.hosts):
            try:
                self.client.connect(host, 1883, keepalive=20, clean_start=False, properties=properties)
                while self.client.loop() == paho.MQTT_ERR_SUCCESS:
                    pass
            except OSError:
                pass
            time.sleep(0.2)

    def on_connect(self, client: Any, _data: None, flags: Any, reason: Any, _properties: Any) -> None:
        if reason.is_failure or flags.session_present:
            return
        if self.subscribed.is_set():
            report.broken(f"the reader's session is gone at {client.host}")
        client.subscribe("bridged/+", 1)

    def on_message(self, _client: Any, _data: None, message: Any) -> None:
        properties = dict(getattr(message.properties, "UserProperty", []))
        report.bridged(message.topic.split("/")[1], message.payload, properties.get(ID, ""))
