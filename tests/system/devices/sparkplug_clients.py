"""Usage: sparkplug_clients.py EVENTS GROUP CLIENTS. See sparkplug.py.

Runs the edge nodes and hosts in CLIENTS, a JSON list, and appends what they do and receive to the file EVENTS.
"""

import json
import os
import sys
import threading
import time
import traceback
from contextlib import suppress
from itertools import count, cycle
from typing import Any

import pysparkplug as psp  # type: ignore[import-not-found]

ADDRESS = "127.0.0.1"
SAMPLE_INTERVAL_S = 0.1

events_path, group, clients = sys.argv[1:]
events = os.open(events_path, os.O_WRONLY | os.O_APPEND)


def log(client: str, kind: str, **fields: object) -> None:
    os.write(events, json.dumps({"client": client, "kind": kind, **fields}).encode() + b"\n")


def metric(name: str, value: int) -> Any:
    return psp.Metric(timestamp=psp.get_current_timestamp(), name=name, datatype=psp.DataType.INT64, value=value)


class Client(psp.Client):  # type: ignore[misc]
    """Moves to the next server when a connection ends, as Sparkplug prescribes, and logs its births."""

    def __init__(self, name: str, ports: list[int], keep_alive: int) -> None:
        super().__init__(f"{group}-{name}", client_options=psp.ClientOptions(reconnection_delay_max=1))
        self.name, self.ports, self.keep_alive = name, cycle(ports), keep_alive
        self.port = next(self.ports)
        # The library sends births on its network thread. The lock keeps data from getting ahead of them.
        self.lock, self.is_online = threading.Lock(), False
        self.bd_seq = 0
        self._client.on_socket_close = self._client.on_connect_fail = self.move

    def connect(self, host: str, *, callback: Any, **_: object) -> None:
        def on_connect(client: Any) -> None:
            with self.lock:
                log(self.name, "connected", port=self.port)
                callback(client)
                self.is_online = True

        super().connect(host, port=self.port, keepalive=self.keep_alive, bind_address=ADDRESS, callback=on_connect)

    def move(self, *_: object) -> None:
        with self.lock:
            self.port, self.is_online = next(self.ports), False
            self._client.connect_async(ADDRESS, self.port, self.keep_alive, ADDRESS)

    def publish(self, message: Any, *, include_dtypes: bool = False) -> None:
        if isinstance(message.payload, psp.NBirth):
            self.bd_seq = next(it.value for it in message.payload.metrics if it.name == "bdSeq")
        if isinstance(message.payload, psp.NBirth | psp.DBirth):
            payload = message.payload.encode(include_dtypes=include_dtypes).hex()
            log(self.name, "born", topic=str(message.topic), bd_seq=self.bd_seq, payload=payload)
        super().publish(message, include_dtypes=include_dtypes)


def run_edge(client: Client) -> None:
    """Each data message carries the bdSeq of its session, so that a late one cannot pass for one of the next."""
    edge = psp.EdgeNode(group, client.name, [metric("session", 0), metric("sample", 0)], client)
    edge.register(psp.Device("pump", [metric("session", 0), metric("sample", 0)]))
    edge.connect(ADDRESS)
    for sample in count():
        time.sleep(SAMPLE_INTERVAL_S)
        # The library raises an error if the connection has just ended.
        with client.lock, suppress(psp.MQTTError):
            if client.is_online:
                log(client.name, "sent", sample=sample)
                metrics = [metric("session", client.bd_seq), metric("sample", sample)]
                if sample % 2:
                    edge.update(metrics)
                else:
                    edge.update_device("pump", metrics)


def start_host(client: Client) -> None:
    topic = psp.Topic(message_type=psp.MessageType.STATE, sparkplug_host_id=f"{group}-{client.name}")
    timestamp = psp.get_current_timestamp()

    def state(is_online: bool) -> Any:
        return psp.Message(topic, psp.State(timestamp, is_online), psp.QoS.AT_LEAST_ONCE, retain=True)

    def on_message(_: object, message: Any) -> None:
        kind, payload = str(message.topic.message_type), message.payload
        is_death = kind == "NDEATH"
        values = {it.name: it.value for it in ([payload.bd_seq_metric] if is_death else payload.metrics)}
        session = None if kind == "DBIRTH" else values.get("bdSeq", values.get("session"))
        seq, sample = None if is_death else payload.seq, values["sample"] if kind.endswith("DATA") else None
        log(client.name, kind, edge=message.topic.edge_node_id, bd_seq=session, seq=seq, sample=sample)

    client.set_will(state(False))
    client.subscribe(psp.Topic(group_id=group, message_type="#"), psp.QoS.AT_LEAST_ONCE, on_message)
    client.connect(ADDRESS, callback=lambda _: client.publish(state(True)))


def exit_on_error(error: threading.ExceptHookArgs) -> None:
    traceback.print_exception(error.exc_value)
    os._exit(1)


threading.excepthook = exit_on_error
for name, ports, keep_alive in json.loads(clients):
    role = start_host if name.startswith("host") else run_edge
    threading.Thread(target=role, args=[Client(name, ports, keep_alive)]).start()
threading.Event().wait()
