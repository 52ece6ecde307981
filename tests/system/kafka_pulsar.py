"""Tests the bridges to Kafka and Pulsar against the real servers, with each system's own client.

    tests/system/run kafka-pulsar PROGRAM [FILTER...]

A filter is a part of a test's name, such as `kafka` or `pulsar.compression`. One server runs at a time.
"""

import base64
import hmac
import json
import logging
import os
import socket
import subprocess
import sys
import time
import traceback
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from itertools import count
from pathlib import Path
from typing import Any, NamedTuple

import confluent_kafka  # type: ignore[import-not-found]
import confluent_kafka.admin  # type: ignore[import-not-found]
import paho.mqtt.client as mqtt  # type: ignore[import-not-found, import-untyped]
import pulsar  # type: ignore[import-not-found]

from tests.harness import ROOT, TIMEOUT_S, certificates, script, web
from tests.harness.checks import wait
from tests.harness.cluster import Cluster
from tests.harness.node import Node, start_node
from tests.harness.ports import free_port
from tests.harness.process import Process, scratch

TOKEN_KEY = b"a key of thirty-two bytes or more"
SILENT = logging.getLogger("clients")
SILENT.disabled = True
NAMES = (f"t{number}" for number in count())


class Item(NamedTuple):
    """A record, or an MQTT message with its topic as the key."""

    key: str
    value: bytes
    headers: dict[str, str]
    partition: int = 0


def numbered(first: int, end: int) -> list[bytes]:
    return [b"%d" % number for number in range(first, end)]


def values(items: Sequence[Item]) -> list[bytes]:
    return [item.value for item in items]


def same(found: object, expected: object) -> None:
    assert found == expected, f"{found!r:.600} in place of {expected!r:.600}"


def check_repeats(items: Sequence[Item], expected: list[bytes]) -> None:
    """Asserts that the values first arrive in order, each with one id of its own."""
    same(list(dict.fromkeys(values(items))), expected)
    same(len({(item.value, item.headers["flockmq-id"]) for item in items}), len(expected))
    same(len({item.headers["flockmq-id"] for item in items}), len(expected))


def jwt(seconds: int, algorithm: str) -> str:
    def encode(data: bytes) -> str:
        return base64.urlsafe_b64encode(data).decode().rstrip("=")

    claims = {"sub": "flock", "exp": int(time.time()) + seconds}
    signed = ".".join(encode(json.dumps(part).encode()) for part in ({"alg": algorithm}, claims))
    return f"{signed}.{'' if algorithm == 'none' else encode(hmac.digest(TOKEN_KEY, signed.encode(), 'sha256'))}"


class Server(ABC):
    """A real server, and its own client."""

    kind: str
    compressions: tuple[str, ...]
    token_algorithm: str
    token_keys: str

    def __init__(self, stack: ExitStack, directory: Path) -> None:
        self.directory, self.port = directory, free_port(4)
        self.plain = f"127.0.0.1:{self.port}"
        self.secure = f"localhost:{self.port + (1 if self.kind == 'kafka' else 2)}"
        self.cafile = directory / "cert.pem"
        command = ROOT / "tests/servers" / self.kind
        self.process = Process(stack, command, directory, str(self.port), log=directory / "log")

    def make_certificate(self, cert: str, key: str) -> None:
        certificates.self_signed(self.directory / key, self.directory / cert, "localhost", "DNS:localhost,IP:127.0.0.1")

    def start(self, lines: str = "") -> None:
        (self.directory / "extra.conf").write_text(self.settings() + lines)
        (self.directory / "log").unlink(missing_ok=True)
        self.process.start()
        self.process.wait_until(self.is_ready, 4 * TIMEOUT_S)

    def read(self, topic: str, distinct: int) -> list[Item]:
        """Reads until this many different values have come, and nothing follows for a second."""
        items: list[Item] = []
        deadline = time.monotonic() + TIMEOUT_S
        with ExitStack() as stack:
            for item in self.consume(stack, topic):
                if item:
                    items.append(item)
                elif distinct <= len(set(values(items))):
                    break
                assert time.monotonic() < deadline, f"{topic} has {len(items)} records in place of {distinct}"
        return items

    @abstractmethod
    def settings(self) -> str: ...

    @abstractmethod
    def is_ready(self) -> bool: ...

    @abstractmethod
    def create(self, topic: str = "", partitions: int = 3, bytes_max: int = 0) -> str: ...

    @abstractmethod
    def grow(self, topic: str, partitions: int) -> None: ...

    @abstractmethod
    def write(self, topic: str, payloads: Sequence[bytes], key: str = "oven", compression: str = "none") -> None:
        """Writes batches with the header `unit`. With an empty key, each value is its own."""

    @abstractmethod
    def consume(self, stack: ExitStack, topic: str) -> Iterator[Item | None]: ...

    @abstractmethod
    def stored_bytes(self, topic: str) -> int: ...

    @abstractmethod
    def backlog(self, topic: str, group: str) -> int: ...


class Kafka(Server):
    kind, compressions = "kafka", ("gzip", "snappy", "lz4", "zstd")
    token_algorithm, token_keys = "none", "sasl = 'oauthbearer'"

    def __init__(self, stack: ExitStack, directory: Path) -> None:
        super().__init__(stack, directory)
        self.make_certificate("other.pem", "other.key")
        self.common = {"bootstrap.servers": self.plain, "logger": SILENT, "reconnect.backoff.max.ms": 500}
        self.admin = confluent_kafka.admin.AdminClient(self.common)

    def settings(self) -> str:
        names = ("PLAINTEXT", "SASL_SSL", "CONTROLLER", "SSL")
        sasl, modules = "listener.name.sasl_ssl", "sasl.jaas.config=org.apache.kafka.common.security"
        return f"""
            listeners={",".join(f"{name}://127.0.0.1:{self.port + index}" for index, name in enumerate(names))}
            listener.security.protocol.map=PLAINTEXT:PLAINTEXT,SASL_SSL:SASL_SSL,CONTROLLER:PLAINTEXT,SSL:SSL
            listener.name.ssl.ssl.client.auth=required
            ssl.truststore.type=PEM
            ssl.truststore.location={self.directory}/other.pem
            sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256,SCRAM-SHA-512,OAUTHBEARER
            {sasl}.plain.{modules}.plain.PlainLoginModule required user_flock="secret";
            {sasl}.scram-sha-256.{modules}.scram.ScramLoginModule required;
            {sasl}.oauthbearer.{modules}.oauthbearer.OAuthBearerLoginModule required unsecuredLoginStringClaim_sub="x";
            connections.max.reauth.ms=3600000
            transaction.state.log.num.partitions=1
            auto.create.topics.enable=false
        """

    def is_ready(self) -> bool:
        return "Kafka Server started" in self.process.output()

    def create(self, topic: str = "", partitions: int = 3, bytes_max: int = 0) -> str:
        return self.create_with({"max.message.bytes": bytes_max} if bytes_max else {}, topic, partitions)

    def create_with(self, config: dict[str, Any], topic: str = "", partitions: int = 3) -> str:
        topic = topic or next(NAMES)
        self.admin.create_topics([confluent_kafka.admin.NewTopic(topic, partitions, config=config)])[topic].result()
        wait((self.directory / f"data/{topic}-{partitions - 1}").exists)
        return topic

    def grow(self, topic: str, partitions: int) -> None:
        self.admin.create_partitions([confluent_kafka.admin.NewPartitions(topic, partitions)])[topic].result()
        wait(lambda: len(self.partitions(topic)) == partitions)

    def partitions(self, topic: str) -> list[Any]:
        numbers = self.admin.list_topics(timeout=TIMEOUT_S).topics[topic].partitions
        return [confluent_kafka.TopicPartition(topic, number, 0) for number in numbers]

    def write(self, topic: str, payloads: Sequence[bytes], key: str = "oven", compression: str = "none") -> None:
        own = {"compression.type": compression, "enable.idempotence": True, "partitioner": "murmur2"}
        producer = confluent_kafka.Producer(self.common | own)
        for payload in payloads:
            producer.produce(topic, payload, key or payload, headers={"unit": "°C"})
        same(producer.flush(TIMEOUT_S), 0)

    def consume(self, stack: ExitStack, topic: str) -> Iterator[Item | None]:
        own = {"group.id": "reader", "enable.auto.commit": False, "check.crcs": True}
        consumer = confluent_kafka.Consumer(self.common | own)
        stack.callback(consumer.close)
        consumer.assign(self.partitions(topic))
        while True:
            if (record := consumer.poll(1)) is None:
                yield None
                continue
            same(record.error(), None)
            headers = {name: value.decode() for name, value in record.headers()}
            yield Item((record.key() or b"").decode(), record.value(), headers, record.partition())

    def stored_bytes(self, topic: str) -> int:
        return sum(path.stat().st_size for path in self.directory.glob(f"data/{topic}-*/*.log"))

    def backlog(self, topic: str, group: str) -> int:
        with confluent_kafka.Consumer(self.common | {"group.id": group}) as consumer:
            committed = consumer.committed(self.partitions(topic), TIMEOUT_S)
            return sum(consumer.get_watermark_offsets(it)[1] - max(it.offset, 0) for it in committed)


class Pulsar(Server):
    kind, compressions = "pulsar", ("zlib", "lz4", "zstd")
    token_algorithm, token_keys = "HS256", ""

    def __init__(self, stack: ExitStack, directory: Path) -> None:
        super().__init__(stack, directory)
        self.make_certificate("cert.pem", "key.pem")
        self.make_certificate("other.pem", "other.key")
        self.client = pulsar.Client(
            f"pulsar://{self.plain}", logger=pulsar.FileLogger(pulsar.LoggerLevel.Error, os.devnull)
        )

    def settings(self) -> str:
        provider = "org.apache.pulsar.broker.authentication.AuthenticationProvider"
        account = b"flock:" + subprocess.check_output(["openssl", "passwd", "-apr1", "secret"])
        return f"""
            brokerServicePortTls={self.port + 2}
            tlsCertificateFilePath={self.cafile}
            tlsKeyFilePath={self.directory}/key.pem
            authenticationEnabled=true
            authenticationProviders={provider}Token,{provider}Basic
            authenticationRefreshCheckSeconds=1
            anonymousUserRole=anonymous
            tokenSecretKey=data:;base64,{base64.b64encode(TOKEN_KEY).decode()}
            basicAuthConf=data:;base64,{base64.b64encode(account).decode()}
            allowAutoTopicCreation=false
            brokerDeduplicationEnabled=true
            maxMessageSize=1048576
            # A silent consumer outlasts the timeout of the tests.
            keepAliveIntervalSeconds=600
        """

    def ask(self, method: str, path: str, body: object = None) -> Any:
        path = path if path.startswith("/") else f"/persistent/public/default/{path}"
        return json.loads(web.request(self.port + 1, f"/admin/v2{path}", method, body) or "null")

    def is_ready(self) -> bool:
        return "public/default" in self.ask("GET", "/namespaces/public")

    def create(self, topic: str = "", partitions: int = 3, bytes_max: int = 0) -> str:
        topic = topic or next(NAMES)
        if partitions == 1:
            self.ask("PUT", topic)
        else:
            self.ask("PUT", f"{topic}/partitions", partitions)
        self.client.subscribe(topic, "reader", initial_position=pulsar.InitialPosition.Earliest).close()
        if bytes_max:
            self.ask("POST", f"{topic}/maxMessageSize", bytes_max)
            wait(lambda: self.ask("GET", f"{topic}/maxMessageSize") == bytes_max)
        return topic

    def grow(self, topic: str, partitions: int) -> None:
        self.ask("POST", f"{topic}/partitions", partitions)

    def write(self, topic: str, payloads: Sequence[bytes], key: str = "oven", compression: str = "none") -> None:
        codec = {name.lower(): it for name, it in pulsar.CompressionType.__members__.items()}[compression]
        producer = self.client.create_producer(
            topic, compression_type=codec, batching_enabled=True, block_if_queue_full=True
        )
        results = []
        for payload in payloads:
            producer.send_async(payload, lambda it, _: results.append(it), {"unit": "°C"}, key or payload.decode())
        wait(lambda: len(results) == len(payloads))
        same(set(results), {pulsar.Result.Ok})
        producer.close()

    def consume(self, stack: ExitStack, topic: str) -> Iterator[Item | None]:
        consumer = self.client.subscribe(topic, "reader")
        stack.callback(consumer.close)
        while True:
            try:
                it = consumer.receive(1_000)
                yield Item(it.partition_key(), it.data(), it.properties(), it.message_id().partition())
            except pulsar.Timeout:
                yield None

    def stored_bytes(self, topic: str) -> int:
        return int(self.ask("GET", f"{topic}/partitioned-stats")["bytesInCounter"])

    def backlog(self, topic: str, group: str) -> int:
        return int(self.ask("GET", f"{topic}/partitioned-stats")["subscriptions"][group]["msgBacklog"])


class Client:
    """A client of MQTT 5 with a persistent session."""

    def __init__(self, stack: ExitStack, node: Node, name: str, topic: str) -> None:
        self.items: list[Item] = []
        self.paho = mqtt.Client(
            mqtt.CallbackAPIVersion.VERSION2, name, protocol=mqtt.MQTTv5, reconnect_on_failure=False
        )
        granted = []
        self.paho.on_subscribe = lambda *_: granted.append(True)
        self.paho.on_message = lambda _, __, it: self.items.append(
            Item(it.topic, it.payload, dict(getattr(it.properties, "UserProperty", [])))
        )
        properties = mqtt.Properties(mqtt.PacketTypes.CONNECT)
        properties.SessionExpiryInterval = 3_600
        self.paho.connect("127.0.0.1", node.mqtt, clean_start=False, properties=properties)
        self.paho.socket().setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.paho.loop_start()
        stack.callback(self.paho.disconnect)
        self.paho.subscribe(topic, 1)
        wait(lambda: bool(granted))

    def publish(self, topic: str, payloads: Sequence[bytes]) -> None:
        properties = mqtt.Properties(mqtt.PacketTypes.PUBLISH)
        properties.UserProperty = ("unit", "°C")
        sent = [self.paho.publish(topic, payload, 1, properties=properties) for payload in payloads]
        wait(lambda: all(it.is_published() for it in sent))

    def read(self, distinct: int) -> list[Item]:
        """Waits for this many different payloads, and a little for any that should not come."""
        wait(lambda: distinct <= len(set(values(self.items))))
        time.sleep(0.5)
        return self.items


class Site:
    """The nodes, clients and files of one test."""

    def __init__(self, stack: ExitStack, program: str, server: Server) -> None:
        self.stack, self.program, self.server, self.group = stack, program, server, next(NAMES)
        self.directory = scratch(stack)

    def bridge(self, target: str = "", source: str = "", keys: str = "", name: str = "b", address: str = "") -> str:
        """A bridge from `out/#` to the target, and from the source to `in/KEY`. Appended lines join its last rule."""
        lines = f"\n[[bridge]]\nname = '{name}'\ntype = '{self.server.kind}'\ngroup = '{self.group}{name}'\n{keys}\n"
        lines += f"servers = ['{address or self.server.plain}']\nmax_retry_delay = '1s'\ndead_letter = 'dead'\n"
        lines += "" if "start_delay" in keys else "start_delay = '0s'\n"
        lines += f"[[bridge.out]]\nsource = 'out/#'\ntarget = '{target}'\n" if target else ""
        return lines + (f"[[bridge.in]]\nsource = '{source}'\ntarget = 'in/${{key}}'\n" if source else "")

    def secret(self, name: str, content: str) -> Path:
        """Replaces a file, which is saved as an editor of Windows does."""
        draft = self.directory / "draft"
        draft.write_text(f"\ufeff{content}\n", newline="\r\n")
        draft.chmod(0o600)
        return draft.replace(self.directory / name)

    def node(self, lines: str, connected: int = 1) -> Node:
        node = start_node(self.stack, self.program, lines, directory=self.directory, durable=True, logs=True)
        wait(lambda: connected <= node.metric("bridge_connected"))
        return node

    def cluster(self, lines: str, connected: int = 1) -> list[Node]:
        """Three nodes, beginning with one that runs a worker."""
        cluster = Cluster(self.stack, self.program, lines, directory=self.directory, durable=True, logs=True)
        nodes = cluster.start(3, replicas=2)
        wait(lambda: sum(node.metric("bridge_connected") for node in nodes) == connected)
        return sorted(nodes, key=lambda node: -node.metric("bridge_connected"))

    def client(self, node: Node, topic: str = "in/#", name: str = "oven") -> Client:
        return Client(self.stack, node, name, topic)

    def command(self, node: Node, verb: str) -> None:
        subprocess.check_output([self.program, "bridges", verb, "b", "--node", f"127.0.0.1:{node.http}"])

    def probe(self, lines: str) -> tuple[int, str]:
        command = [self.program, "bridges", "test", "b", "--config", str(self.secret("probe.toml", lines))]
        done = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)
        return done.returncode, done.stdout

    def check_probes(self, right: str, cases: Sequence[tuple[str, str, str]]) -> None:
        """Each case is a configuration, the step or key that is blamed, and words of the cause."""
        code, output = self.probe(right)
        assert code == 0, output
        unnamed = []
        for lines, place, words in cases:
            code, output = self.probe(lines)
            if code == 0 or place not in output or words not in output or "s3cret" in output:
                unnamed.append(f"expected {place} and {words}: {output}")
        assert not unnamed, "\n".join(unnamed)

    def log(self) -> str:
        return "".join(path.read_text() for path in self.directory.glob("*.log"))


def wait_error(node: Node, words: str = "") -> None:
    wait(lambda: "retrying" in (listing := node.get("/api/v1/bridges")) and words in listing)


Test = Callable[[Site, Any], None]
TESTS: list[Test] = []


def test(function: Test) -> Test:
    """Registers a test for the servers that the type of its second parameter allows."""
    TESTS.append(function)
    return function


@test
def the_example_of_the_manual_works(site: Site, server: Server) -> None:
    blocks = (ROOT / "docs/bridges.md").read_text().split("```")[1::2]
    lines = next(block for block in blocks if f'type = "{server.kind}"' in block).removeprefix("toml")
    lines = lines.replace("kafka1:9093", server.secure).replace("pulsar1:6651", server.secure)
    site.secret(f"{server.kind}-ca.pem", server.cafile.read_text())
    site.secret("kafka", "secret")
    site.secret("pulsar", jwt(3_600, "HS256"))
    target, source = server.create("telemetry", 1), server.create("commands", 1)
    client = site.client(site.node(lines.replace("/run/secrets", str(site.directory))), "commands/#")
    client.publish("sensors/kitchen", [b"\xff\x00"])
    [record] = server.read(target, 1)
    same((*record[:2], record.headers["flockmq-topic"]), ("oven", b"\xff\x00", "sensors/kitchen"))
    server.write(source, [b"off"])
    [message] = client.read(1)
    same((*message[:2], message.headers["unit"]), ("commands/oven", b"off", "°C"))
    assert "krafka" not in site.log() and "pulsar::" not in site.log()


@test
def a_key_keeps_its_partition_and_order(site: Site, server: Server) -> None:
    topic, keys = server.create(), [f"k{number}" for number in range(12)]
    rule = "partition_key = '${levels[1]}'\nheaders = { from = '${clientid}' }"
    client = site.client(site.node(site.bridge(topic) + rule))
    for key in keys:
        client.publish(f"out/{key}", [key.encode() + it for it in numbered(100, 150)])
    records = server.read(topic, 600)
    for key in keys:
        same([it.value[-3:] for it in records if it.key == key], numbered(100, 150))
    same({(it.headers["from"], it.headers["unit"]) for it in records}, {("oven", "°C")})
    if isinstance(server, Kafka):
        server.write(topic, [key.encode() for key in keys], key="")
        records = server.read(topic, 612)
    same((len({(it.key, it.partition) for it in records}), len({it.partition for it in records})), (12, 3))


@test
def compression_of_each_kind_is_written_and_read(site: Site, server: Server) -> None:
    source, topics = server.create(), {name: server.create() for name in server.compressions}
    bridges = [site.bridge(topic, keys=f"compression = '{name}'", name=name) for name, topic in topics.items()]
    client = site.client(site.node("".join(bridges) + site.bridge(source=source), len(topics) + 1))
    client.publish("out/a", [bytes(100_000), b""])
    for name, topic in topics.items():
        same(values(server.read(topic, 2)), [bytes(100_000), b""])
        assert 0 < server.stored_bytes(topic) < 20_000, name
        server.write(source, [name.encode() * 10_000], compression=name)
    same(values(client.read(len(topics))), [name.encode() * 10_000 for name in topics])


@test
def three_nodes_deliver_once(site: Site, server: Server) -> None:
    target, source = server.create(), server.create()
    nodes = site.cluster(site.bridge(target, source, "workers = 2"), 2)
    clients = [site.client(node, name=next(NAMES)) for node in nodes]
    for number, client in enumerate(clients):
        client.publish("out/a", numbered(number * 100, number * 100 + 100))
    same(sorted(values(server.read(target, 300)), key=int), numbered(0, 300))
    server.write(source, numbered(0, 300), key="")
    for client in clients:
        same(sorted(values(client.read(300)), key=int), numbered(0, 300))


@test
def a_successor_misses_nothing_although_the_silent_worker_had_read_nothing(site: Site, server: Server) -> None:
    target, sources = server.create(), [server.create(), server.create(partitions=1)]
    server.write(sources[0], [b"before the group"])
    second = f"[[bridge.in]]\nsource = '{sources[1]}'\ntarget = 'in/second'"
    worker, other, _ = site.cluster(site.bridge(target, sources[0]) + second)
    client = site.client(other)
    with worker.paused():
        server.write(sources[0], numbered(0, 50), key="")
        server.write(sources[1], numbered(50, 100))
        client.publish("out/a", numbered(0, 100))
        same(set(values(client.read(100))), set(numbered(0, 100)))
        check_repeats(server.read(target, 100), numbered(0, 100))


@test
def the_source_is_acknowledged_last_and_not_before_the_start_delay(site: Site, server: Server) -> None:
    topic, earliest = server.create(), "start = 'earliest'"
    server.write(topic, numbered(0, 600))
    node = site.node(site.bridge(source=topic, keys="start_delay = '10m'") + earliest)
    backlog, client = server.backlog(topic, f"{site.group}b"), site.client(node)
    time.sleep(2)
    assert not client.items and 0 < backlog == server.backlog(topic, f"{site.group}b")
    items: list[Item] = []
    # The rate holds messages between the source and the disk, so each kill finds some there.
    for rate in (50, 50, 0):
        node.kill()
        items += client.items
        node = site.node(site.bridge(source=topic, keys=f"max_message_rate = {rate}") + earliest)
        client = site.client(node)
        client.read(20)
    wait(lambda: b"599" in values(client.items))
    check_repeats(items + client.items, numbered(0, 600))
    wait(lambda: server.backlog(topic, f"{site.group}b") == 0)


@test
def new_partitions_and_sources_are_read(site: Site, server: Server) -> None:
    topic = server.create(partitions=2)
    site.node(site.bridge(source=server.create())).kill()
    client = site.client(site.node(site.bridge(source=topic)))
    server.grow(topic, 5)
    server.write(topic, numbered(0, 50), key="")
    same(set(values(client.read(50))), set(numbered(0, 50)))


@test
def only_its_own_fault_rejects_a_message(site: Site, server: Server) -> None:
    topic, source = server.create(bytes_max=10_000), server.create()
    node = site.node(site.bridge("${topic}", source).replace("'out/#'", "'out/#'\nskip_levels = 1"))
    client, large = site.client(node, "dead"), [bytes(20_000), bytes(2_000_000)]
    site.command(node, "pause")
    client.publish(f"out/{topic}", [*numbered(0, 200), large[0], *numbered(200, 400), large[1]])
    wrong = [b"missing", b"a/b", b"no/such/namespace"]
    for name in wrong:
        client.publish(f"out/{name.decode()}", [name])
    client.publish(f"out/{topic}", numbered(400, 500))
    site.command(node, "resume")
    check_repeats(server.read(topic, 500), numbered(0, 500))
    server.write(source, [b"wildcard"], key="#")
    same(sorted(values(client.read(6))), sorted([*large, *wrong, b"wildcard"]))
    assert all(letter.headers["flockmq-error"] for letter in client.items)
    client.publish(f"out/{server.create('missing')}", [b"created"])
    same(values(server.read("missing", 1)), [b"created"])


@test
def a_missing_fixed_topic_is_waited_for(site: Site, server: Server) -> None:
    node = site.node(site.bridge("later"), 0)
    site.client(node).publish("out/a", numbered(0, 10))
    wait_error(node, "later")
    with node.paused():
        server.create("later")
    check_repeats(server.read("later", 10), numbered(0, 10))


@test
def loops_end(site: Site, server: Server) -> None:
    topic = server.create()
    node = site.node(site.bridge(topic, topic).replace("'in/", "'out/"))
    client = site.client(node, "out/#")
    client.publish("out/a", [b"local"])
    wait(lambda: node.metric("bridge_skipped_total") == 1)
    server.write(topic, [b"remote"])
    same(values(client.read(2)), [b"local", b"remote"])
    same(values(server.read(topic, 2)), [b"local", b"remote"])


@test
def an_expired_token_is_named_and_its_file_is_read_again(site: Site, server: Server) -> None:
    target, source = server.create(), server.create()
    token = jwt(15, server.token_algorithm)
    keys = f"cafile = '{server.cafile}'\ntoken_file = '{site.secret('token', token)}'\n{server.token_keys}"
    node = site.node(site.bridge(target, source, keys, address=server.secure))
    wait_error(node, "invalid_token" if isinstance(server, Kafka) else "refused the login")
    site.secret("token", jwt(3_600, server.token_algorithm))
    client = site.client(node)
    client.publish("out/a", numbered(0, 10))
    server.write(source, numbered(0, 10))
    check_repeats(server.read(target, 10), numbered(0, 10))
    check_repeats(client.read(10), numbered(0, 10))
    assert token not in site.log() + node.get("/api/v1/bridges")


@test
def each_login_works(site: Site, server: Server) -> None:
    topic, account = server.create(), "user = 'flock'\npassword = 'secret'"
    logins = [(account, server.secure)]
    if isinstance(server, Kafka):
        logins = [(f"{account}\nsasl = '{it}'", server.secure) for it in ("plain", "scram-sha-256", "scram-sha-512")]
        cert, key = (site.secret(it, (server.directory / it).read_text()) for it in ("other.pem", "other.key"))
        logins.append((f"cert = '{cert}'\nkey = '{key}'", f"localhost:{server.port + 3}"))
    bridges = [
        site.bridge(topic, "", f"cafile = '{server.cafile}'\n{keys}", next(NAMES), address) + f"body = 'n{number}'"
        for number, (keys, address) in enumerate(logins)
    ]
    site.client(site.node("".join(bridges))).publish("out/a", [b""])
    same(len(server.read(topic, len(logins))), len(logins))


@test
def a_proxy_carries_both_directions_with_and_without_tls(site: Site, server: Server) -> None:
    port, log = free_port(), site.directory / "proxy.txt"
    (site.directory / "proxy.conf").write_text(f"Listen 127.0.0.1\nPort {port}\nBasicAuth site7 s3cret\n")
    proxy = Process(site.stack, "tinyproxy", "-d", "-c", str(site.directory / "proxy.conf"), log=log)
    proxy.start()
    proxy.wait_until(lambda: "Accepting connections" in proxy.output(), TIMEOUT_S)
    key, is_kafka = f"proxy = 'http://site7:s3cret@127.0.0.1:{port}'\n", isinstance(server, Kafka)
    tls = f"cafile = '{server.cafile}'\nuser = 'flock'\npassword = 'secret'\n" + "sasl = 'plain'" * is_kafka
    targets, sources = [server.create(), server.create()], [server.create(), server.create()]
    plain = site.bridge(targets[0], sources[0], key)
    node = site.node(plain + site.bridge(targets[1], sources[1], key + tls, "secure", server.secure), 2)
    client, payloads = site.client(node), [*numbered(0, 200), b"x" * 500_000]
    client.publish("out/a", payloads)
    for target, source, first in zip(targets, sources, (0, 200), strict=True):
        check_repeats(server.read(target, len(payloads)), payloads)
        server.write(source, numbered(first, first + 200))
    same(set(values(client.read(400))), set(numbered(0, 400)))
    # Kafka advertises an address that the configuration does not name. A standalone Pulsar on loopback tells its
    # clients to stay with the configured one, so a unit test of the relay covers other brokers.
    advertised = [f"127.0.0.1:{server.port + 1}"] * is_kafka
    for address in (server.plain, server.secure, *advertised):
        assert f"CONNECT {address} " in proxy.output(), address
    site.check_probes(plain, [(plain.replace("site7:s3cret@", ""), "the proxy step failed", "407")])

    proxy.kill()
    client.publish("out/a", [b"later"])
    wait_error(node, f"the proxy 127.0.0.1:{port}")
    proxy.start()
    for target in targets:
        assert b"later" in values(server.read(target, len(payloads) + 1))
    assert "s3cret" not in site.log()


@test
def wrong_setups_are_named(site: Site, server: Server) -> None:
    topic, tls, is_kafka = server.create(), f"cafile = '{server.cafile}'", isinstance(server, Kafka)
    login = "user = 'flock'\npassword = 'secret'\n" + ("sasl = 'scram-sha-512'" if is_kafka else "")
    right = site.bridge(topic, topic, f"{tls}\n{login}", address=server.secure)
    cases = [
        (site.bridge(topic, address=f"127.0.0.1:{free_port()}"), "the TCP step failed", "refused"),
        (right.replace("cert.pem", "other.pem"), "the TLS step failed", "certificate"),
        (right.replace(server.secure, server.plain), "the TLS step failed", ""),
        (
            right.replace("'secret'", "'s3cret'"),
            "the login step failed",
            "credentials" if is_kafka else "refused the login",
        ),
        (site.bridge(topic, address=server.secure), "the login step failed", "needs TLS" if is_kafka else "pulsar+ssl"),
        (site.bridge("absent"), "the target step failed", "absent"),
        (site.bridge(source="absent"), "the target step failed", "absent"),
    ]
    if is_kafka:
        cases += [
            (right.replace(login, ""), "the login step failed", "needs sasl"),
            (site.bridge(topic, keys=login), "the login step failed", "remove sasl"),
            (site.bridge(topic, keys=tls, address=f"localhost:{server.port + 3}"), "step failed", "cert and key"),
            (site.bridge("a/${clientid}"), "target", "letters, digits"),
            (site.bridge(source="a/b"), "source", "letters, digits"),
        ]
    else:
        cases += [
            (
                site.bridge(topic, address=f"127.0.0.1:{server.port + 1}"),
                "the login step failed",
                "this port is Pulsar's",
            ),
            (site.bridge("persistent://no/such/topic"), "the target step failed", "its namespace does not exist"),
            (site.bridge(topic, keys="compression = 'snappy'"), "compression", "use lz4"),
        ]
    site.check_probes(right, cases)
    same(server.read(topic, 0), [])


@test
def an_invalid_record_takes_no_other_along_and_an_old_one_is_written(site: Site, server: Kafka) -> None:
    topic = server.create_with({"cleanup.policy": "compact", "message.timestamp.before.max.ms": 3_000}, partitions=1)
    node = site.node(site.bridge(topic) + "partition_key = '${json}'")
    client = site.client(node, "dead")
    site.command(node, "pause")
    client.publish("out/a", [*numbered(0, 20), b"null", *numbered(20, 40)])
    time.sleep(3)
    site.command(node, "resume")
    same(values(server.read(topic, 40)), numbered(0, 40))
    same([(it.value, "InvalidRecord" in it.headers["flockmq-error"]) for it in client.read(1)], [(b"null", True)])


@test
def aborted_transactions_are_left_out_and_are_no_stall(site: Site, server: Kafka) -> None:
    topic = server.create()
    node = site.node(site.bridge(source=topic))
    client, producer = site.client(node), confluent_kafka.Producer(server.common | {"transactional.id": topic})
    producer.init_transactions(TIMEOUT_S)
    for payload, end in ((b"kept", producer.commit_transaction), (b"aborted", producer.abort_transaction)):
        producer.begin_transaction()
        producer.produce(topic, payload, "oven")
        producer.flush(TIMEOUT_S)
        end(TIMEOUT_S)
    time.sleep(35)
    same(values(client.read(1)), [b"kept"])
    assert "delivers none" not in node.get("/api/v1/bridges")


@test
def an_unreadable_message_is_named_and_kept(site: Site, server: Pulsar) -> None:
    topic = server.create()
    node = site.node(site.bridge(source=topic))
    server.write(topic, [bytes(10_000)], compression="snappy")
    wait_error(node, "Decompression")
    same(server.backlog(topic, f"{site.group}b"), 1)


@test
def outages_lose_and_reject_nothing(site: Site, server: Server) -> None:
    target, source = server.create(), server.create()
    bridges = site.bridge("${levels[1]}", keys="timeout = '3s'") + site.bridge("", source, "timeout = '3s'", "intake")
    node = site.node(bridges, 2)
    client, files = site.client(node), Path(f"/proc/{node.pid}/fd")
    client.publish(f"out/{target}", numbered(0, 100))
    server.write(source, numbered(0, 100))
    wait(lambda: node.metric("bridge_sent_total") == node.metric("bridge_received_total") == 100)
    files_before = len(list(files.iterdir()))
    with server.process.paused():
        client.publish(f"out/{target}", numbered(100, 200))
        wait(lambda: node.metric("bridge_connected") == 0 and 6 <= node.metric("bridge_retries_total"))
    wait(lambda: node.metric("bridge_sent_total") == 200)
    server.process.kill()
    client.publish(f"out/{target}", numbered(200, 300))
    server.start("auto.create.topics.enable=true" if isinstance(server, Kafka) else "allowAutoTopicCreation=true")
    server.write(source, numbered(100, 200))
    check_repeats(server.read(target, 300), numbered(0, 300))
    check_repeats(client.read(200), numbered(0, 200))
    wait(lambda: len(list(files.iterdir())) <= files_before + 2)
    # The server now creates topics on demand, which is why this test is the last one.
    node.kill()
    node = site.node(site.bridge("${levels[1]}", "new-source"))
    client = site.client(node, name="another")
    client.publish("out/new-target", [b"out"])
    server.write("new-source", [b"in"])
    wait(lambda: node.metric("bridge_sent_total") == 1 and values(client.items) == [b"in"])


def passes(program: str, server: Server, function: Test) -> bool:
    with ExitStack() as stack:
        site, began = Site(stack, program, server), time.monotonic()
        try:
            function(site, server)
        except Exception:  # noqa: BLE001 - One failure must not hide the other tests.
            print(f"FAILED {server.kind}.{function.__name__}\n{traceback.format_exc()}{site.log()[-2000:]}", flush=True)
            return False
        print(f"ok {server.kind}.{function.__name__} ({time.monotonic() - began:.0f} s)", flush=True)
        return True


def main() -> None:
    parser = script.parser(__doc__)
    parser.add_argument("filters", nargs="*", default=[""])
    arguments, outcomes = parser.parse_args(), []
    systems: list[type[Kafka | Pulsar]] = [Kafka, Pulsar]
    for system in systems:
        tests = [it for it in TESTS if issubclass(system, it.__annotations__["server"])]
        tests = [it for it in tests if any(part in f"{system.kind}.{it.__name__}" for part in arguments.filters)]
        if not tests:
            continue
        with ExitStack() as stack:
            server = system(stack, scratch(stack))
            server.start()
            outcomes += [passes(arguments.program, server, it) for it in tests]
    print(f"{sum(outcomes)} of {len(outcomes)} tests have passed.")
    sys.exit(not outcomes or not all(outcomes))


if __name__ == "__main__":
    script.run(main)
