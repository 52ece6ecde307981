"""The systems at the far end: for each its server, its bridge, and its own client."""

# The linters run without the client libraries.
# mypy: disable-error-code="import-not-found, import-untyped"

import argparse
import base64
import contextlib
import json
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
from abc import ABC, abstractmethod
from collections import deque
from pathlib import Path
from typing import Any

import early_ack
import report
from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from flock import ID, PATIENCE_S, Subscriber, mqtt_client, wait
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

HERE = Path(__file__).resolve().parent
# The address of the clients' namespace, in which the servers run.
HOST = "10.77.0.254"
# Short waits let a silence outlast the timeout, and keep the faults close together. A small window keeps a debug
# build responsive while it works off a backlog.
COMMON = 'timeout = "5s"\nmax_retry_delay = "1s"\nmax_inflight = 200\n'
# A source gets no more messages while this many are unacknowledged.
UNACKED_MAX = 1000


class System(ABC):
    """A server that keeps its data through a restart."""

    name: str
    port: int
    stop_signal = signal.SIGKILL

    def __init__(self, options: argparse.Namespace, cleanup: contextlib.ExitStack) -> None:
        self.options, self.cleanup = options, cleanup
        self.directory: Path = options.directory / self.name
        self.directory.mkdir()
        self.log = cleanup.enter_context((options.directory / f"{self.name}.log").open("a"))
        self.process: subprocess.Popen[bytes] | None = None
        self.command = self.install()
        cleanup.callback(self.stop)

    @abstractmethod
    def install(self) -> list[str | Path]:
        """Creates the server's files. Returns its command, as arguments of setpriv."""

    @abstractmethod
    def prepare(self) -> None:
        """Creates the topics, tables and clients in the running server."""

    @abstractmethod
    def bridge(self) -> str:
        """Returns the nodes' configuration for this system."""

    @abstractmethod
    def read(self) -> None:
        """Reports the messages that have arrived since the last call."""

    def start(self) -> None:
        command = ["setpriv", "--pdeathsig", "KILL", *self.command]
        self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=self.log, stderr=self.log, cwd="/")

    def wait_ready(self) -> None:
        def answers() -> bool:
            assert self.process and self.process.poll() is None, f"{self.name} has ended: see {self.log.name}"
            return self.is_ready()

        wait(f"{self.name} is ready", answers)

    def is_ready(self) -> bool:
        with socket.create_connection((HOST, self.port), timeout=2):
            return True

    def stop(self) -> None:
        if self.process:
            self.process.send_signal(self.stop_signal)
            self.process.wait(PATIENCE_S)

    def section(self, kind: str, server: str) -> str:
        return f'[[bridge]]\nname = "{self.name}"\ntype = "{kind}"\nservers = ["{server}"]\n{COMMON}'


class Source(System):
    """A system from which messages can also come in."""

    @abstractmethod
    def offer(self, payload: bytes) -> None:
        """Publishes a message unless too many are unacknowledged, and reports the acknowledgements so far."""

    def wait_subscribed(self) -> None:
        """Waits until the system keeps messages for the bridge."""

    def rule(self, topic: str) -> str:
        if self.options.inward:
            return f'start_delay = "1s"\n[[bridge.in]]\nsource = "{topic}"\ntarget = "bridged/{self.name}"\n'
        return f'[[bridge.out]]\nsource = "t/#"\ntarget = "{topic}"\n'


class Webhook(System):
    name, port = "webhook", 8000

    def install(self) -> list[str | Path]:
        return [sys.executable, HERE / "webhook.py", HOST, str(self.port), self.directory]

    def prepare(self) -> None:
        self.seen: set[Path] = set()

    def bridge(self) -> str:
        url = f"http://{HOST}:{self.port}/"
        return f'[[webhook]]\nname = "{self.name}"\nurl = "{url}"\nsource = "t/#"\nbatch = 100\n{COMMON}'

    def read(self) -> None:
        for request in set(self.directory.glob("*.json")) - self.seen:
            self.seen.add(request)
            for event in json.loads(request.read_bytes()):
                payload = event["payload"].encode() if "payload" in event else base64.b64decode(event["payload_base64"])
                report.bridged(self.name, payload, event["id"])


class Mosquitto(Source):
    name, port, relay_port = "mosquitto", 1883, 1884
    topic = "bridged/mosquitto"
    # Under SIGKILL, mosquitto itself loses acknowledged messages.
    stop_signal = signal.SIGTERM

    def install(self) -> list[str | Path]:
        config = self.directory / "mosquitto.conf"
        config.write_text(
            f"listener {self.port} {HOST}\nallow_anonymous true\nuser root\npersistence true\n"
            f"persistence_location {self.directory}/\nmax_queued_messages 0\nmax_inflight_messages {UNACKED_MAX}\n"
            + "".join(f"log_type {kind}\n" for kind in ("error", "warning", "notice", "subscribe"))
        )
        return ["mosquitto", "-c", config]

    def prepare(self) -> None:
        if self.options.early_ack:
            threading.Thread(target=early_ack.serve, args=(HOST, self.relay_port, self.port), daemon=True).start()
        if not self.options.inward:
            return Subscriber([HOST]).start()
        self.unacked: dict[int, bytes] = {}
        self.answers: deque[tuple[int, Any]] = deque()
        self.client = mqtt_client("writer")
        self.client.on_publish = lambda _client, _data, mid, reason, _: self.answers.append((mid, reason))
        self.client.max_inflight_messages_set(UNACKED_MAX)
        self.client.reconnect_delay_set(1, 1)
        self.client.connect(HOST, self.port)
        self.client.loop_start()

    def bridge(self) -> str:
        port = self.relay_port if self.options.early_ack else self.port
        keys = 'client_id = "flock"\nkeep_alive = "10s"\n'
        return self.section("mqtt", f"mqtt://{HOST}:{port}") + keys + self.rule(self.topic)

    def wait_subscribed(self) -> None:
        wait("the bridge has subscribed", lambda: f"flock 1 {self.topic}" in Path(self.log.name).read_text())

    def offer(self, payload: bytes) -> None:
        while self.answers:
            mid, reason = self.answers.popleft()
            answered = self.unacked.pop(mid)
            if not reason.is_failure:
                report.sourced(self.name, answered)
        if len(self.unacked) < UNACKED_MAX:
            # MQTT has no name for a message, so a repeat keeps its id only if the publisher gives one.
            properties = Properties(PacketTypes.PUBLISH)
            properties.UserProperty = (ID, payload.hex())
            self.unacked[self.client.publish(self.topic, payload, 1, properties=properties).mid] = payload

    def read(self) -> None:
        """Does nothing, because the subscriber reports each message as it arrives."""


class Kafka(Source):
    name, port = "kafka", 9092
    topic, partitions = "bridged", 3

    def install(self) -> list[str | Path]:
        return [HERE.parents[1] / "tests/servers/kafka", self.directory, str(self.port), HOST]

    def prepare(self) -> None:
        settings = {"bootstrap.servers": f"{HOST}:{self.port}", "reconnect.backoff.max.ms": 1000, "log_level": 2}
        admin = AdminClient(settings)
        admin.create_topics([NewTopic(self.topic, self.partitions)])[self.topic].result(PATIENCE_S)
        if self.options.inward:
            self.producer = Producer({**settings, "enable.idempotence": True, "linger.ms": 20})
        else:
            self.consumer = Consumer({**settings, "group.id": "reader", "enable.auto.commit": False})

    def bridge(self) -> str:
        section = self.section("kafka", f"{HOST}:{self.port}")
        if self.options.inward:
            return f'{section}group = "flock"\n{self.rule(self.topic)}start = "earliest"\n'
        return section + self.rule(self.topic)

    def offer(self, payload: bytes) -> None:
        self.producer.poll(0)
        if len(self.producer) < UNACKED_MAX:
            self.producer.produce(self.topic, payload, payload.hex(), on_delivery=self.on_delivery)

    def on_delivery(self, error: object, record: Any) -> None:
        if error is None:
            report.sourced(self.name, record.value())

    def read(self) -> None:
        if not self.consumer.assignment():
            self.consumer.assign([TopicPartition(self.topic, it, OFFSET_BEGINNING) for it in range(self.partitions)])
        while records := self.consumer.consume(10_000, timeout=2):
            for record in records:
                assert not record.error(), record.error()
                report.bridged(self.name, record.value(), dict(record.headers() or []).get(ID, b"").decode())


class Postgres(System):
    name, port = "postgres", 5432
    # This is the immediate shutdown, after which the server recovers as from a crash.
    stop_signal = signal.SIGQUIT

    def install(self) -> list[str | Path]:
        self.programs = max(Path("/usr/lib/postgresql").glob("*/bin/initdb")).parent
        # The server refuses to run as root, and its user may be unable to enter the run's folder.
        data = Path(self.cleanup.enter_context(tempfile.TemporaryDirectory(prefix="jepsen-postgres")))
        shutil.chown(data, "postgres")
        user = ["--reuid=postgres", "--regid=postgres", "--clear-groups"]
        initdb = ["setpriv", *user, f"{self.programs}/initdb", "--no-sync", "--no-locale", "-EUTF8", str(data)]
        subprocess.run(initdb, stdout=self.log, stderr=self.log, cwd="/", check=True)
        (data / "pg_hba.conf").write_text("host all all samenet trust\n")
        return [*user, self.programs / "postgres", "-D", data, "-h", HOST, "-p", str(self.port), "-k", ""]

    def client(self, program: str) -> list[str]:
        return [str(self.programs / program), "-h", HOST, "-p", str(self.port), "-U", "postgres", "-d", "postgres"]

    def query(self, sql: str) -> list[str]:
        return subprocess.check_output([*self.client("psql"), "-XAtc", sql], text=True).splitlines()

    def is_ready(self) -> bool:
        return subprocess.call([*self.client("pg_isready"), "-q"]) == 0

    def prepare(self) -> None:
        self.query("CREATE TABLE bridged (id text PRIMARY KEY, payload bytea)")
        self.seen: set[str] = set()

    def bridge(self) -> str:
        sql = "INSERT INTO bridged VALUES (${id}, decode(${payload | base64}, 'base64')) ON CONFLICT DO NOTHING"
        section = self.section("postgres", f"postgres://{HOST}:{self.port}/postgres")
        return f'{section}user = "postgres"\n[[bridge.out]]\nsource = "t/#"\nsql = "{sql}"\n'

    def read(self) -> None:
        for row in set(self.query("SELECT encode(payload, 'hex'), id FROM bridged")) - self.seen:
            self.seen.add(row)
            payload, identifier = row.split("|", 1)
            report.bridged(self.name, bytes.fromhex(payload), identifier)
