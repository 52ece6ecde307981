"""Takes over a running mosquitto that has many devices, and compares everything before and after.

    tests/system/run take-over-mosquitto target/release/flockmq --devices 2000

Starts mosquitto on loopback, and ends it and the node. Exits with 1 on any difference.
"""

from __future__ import annotations

import asyncio
import contextlib
import subprocess
import sys
import time
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from tests.harness import mqtt, script
from tests.harness.checks import expect, wait
from tests.harness.mqtt import CONNACK, DISCONNECT, PUBACK, PUBCOMP, PUBLISH, PUBREC, PUBREL, SUBACK, Message
from tests.harness.ports import free_port, is_listening
from tests.harness.process import Process, scratch, spawn

TIMEOUT_S = 120.0
AT_ONCE = 50
PROPERTIES = mqtt.content_type("application/json") + mqtt.user_property("from", "home")
SUBSCRIPTION_ID = mqtt.subscription_id(7)


@dataclass
class Client:
    """An MQTT client that keeps its half of the session across connections, as real ones do."""

    name: str
    version: int = 4
    persistent: bool = False
    will: str = ""
    inbox: list[Message] = field(default_factory=list)
    unreleased: set[int] = field(default_factory=set)
    last_id: int = 0
    packets: deque[mqtt.Packet] = field(init=False)
    unread: bytes = field(init=False)
    reader: asyncio.StreamReader = field(init=False)
    writer: asyncio.StreamWriter = field(init=False)

    async def connect(self, port: int, password: str = "") -> tuple[bool, bool]:
        """Returns whether the client is accepted, and whether its session is present."""
        self.reader, self.writer = await asyncio.open_connection("127.0.0.1", port)
        self.packets, self.unread = deque(), b""
        login = (self.name, password or f"secret of {self.name}")
        will = Message(self.will, b"offline", 1, retain=True) if self.will else None
        expiry = mqtt.session_expiry(65_536) if self.persistent else b""
        self.writer.write(mqtt.connect(self.name, not self.persistent, login, will, 0, expiry, self.version))
        answer = await self.until(CONNACK)
        return answer[1] == 0, answer[0] == 1

    def next_id(self) -> int:
        self.last_id = self.last_id % 65535 + 1
        return self.last_id

    async def step(self, silent_on: int = 0) -> tuple[int, bytes]:
        """Reads one packet, and answers it unless it is of the kind `silent_on`."""
        while not self.packets:
            if not (more := await asyncio.wait_for(self.reader.read(1 << 16), TIMEOUT_S)):
                raise ConnectionError(f"the connection of {self.name} was closed")
            packets, self.unread = mqtt.split(self.unread + more)
            self.packets += packets
        first, body = self.packets.popleft()
        kind = PUBLISH if first & 0xF0 == PUBLISH else first
        if kind in (PUBLISH, PUBREL) and kind != silent_on:
            if kind == PUBLISH:
                self.on_publish(first, body)
            else:
                self.unreleased.discard(mqtt.packet_id(first, body))
            self.writer.write(mqtt.response(first, body))
        return kind, body

    def on_publish(self, first: int, body: bytes) -> None:
        message = mqtt.message(first, body, self.version)
        if SUBSCRIPTION_ID in message.properties:  # Brokers differ in where they put it.
            message = message._replace(properties=message.properties.replace(SUBSCRIPTION_ID, b"") + SUBSCRIPTION_ID)
        if message.qos < 2 or mqtt.packet_id(first, body) not in self.unreleased:
            self.inbox.append(message)
        if message.qos == 2:
            self.unreleased.add(mqtt.packet_id(first, body))

    async def until(self, wanted: int, silent_on: int = 0) -> bytes:
        while True:
            kind, body = await self.step(silent_on)
            if kind == wanted:
                return body

    async def subscribe(self, topic_filter: str, qos: int) -> None:
        identifier = SUBSCRIPTION_ID if self.persistent else b""
        self.writer.write(mqtt.subscribe([topic_filter], qos, self.next_id(), identifier, self.version))
        expect(f"{self.name} subscribes to {topic_filter}", (await self.until(SUBACK))[-1], qos)

    async def publish(self, message: Message, releases: bool = True) -> None:
        self.writer.write(mqtt.publish(*message, self.next_id(), self.version))
        await self.until(PUBACK if message.qos == 1 else PUBREC)
        if message.qos == 2 and releases:
            await self.release()

    async def release(self) -> None:
        self.writer.write(mqtt.ack(PUBREL, self.last_id))
        await self.until(PUBCOMP)

    async def take_until(self, payload: bytes) -> list[Message]:
        """Returns the messages that come before the one with this payload."""
        while not self.inbox or self.inbox[-1].payload != payload:
            await self.step()
        taken, self.inbox = self.inbox[:-1], []
        return taken


@dataclass
class Device:
    """A client, and the state in which the takeover finds it."""

    client: Client
    state: str
    qos: int

    @staticmethod
    def numbered(number: int) -> Device:
        way, version, persistent, qos, state = [
            ("zigbee2mqtt", 4, False, 1, "connected"),
            ("paho", 4, True, 1, "offline"),
            ("mqttjs", 5, True, 2, "offline"),
            ("paho", 4, True, 1, "connected"),
            ("mqttjs", 5, True, 1, "before PUBACK"),
            ("paho", 4, True, 2, "before PUBCOMP"),
            ("mqttjs", 5, True, 2, "before PUBREC"),
            ("paho", 4, True, 2, "before PUBREL"),
        ][number % 8]
        name = f"{way}-{number}"
        return Device(Client(name, version, persistent, f"{name}/availability"), state, qos)

    def commands(self) -> list[Message]:
        return [Message(f"commands/{self.client.name}", b"%d" % n, 2, False, PROPERTIES) for n in range(3)]

    def as_delivered(self, message: Message) -> Message:
        is_5 = self.client.version == 5
        return message._replace(qos=self.qos, properties=message.properties + SUBSCRIPTION_ID if is_5 else b"")

    async def announce(self) -> None:
        await self.client.publish(Message(self.client.will, b"online", 1, retain=True))

    async def begin(self, port: int) -> None:
        client = self.client
        expect(f"{client.name} connects", await client.connect(port), (True, False))
        await client.subscribe("commands/#", self.qos)
        config = b'{"name": "%s"}\xff\x00' % client.name.encode()
        await client.publish(Message(f"homeassistant/sensor/{client.name}/config", config, 1, True, PROPERTIES))
        await self.announce()
        if self.state == "offline":
            client.writer.write(mqtt.packet(DISCONNECT))
            await client.reader.read()
            client.writer.close()

    async def reach_state(self) -> None:
        client = self.client
        if self.state == "before PUBCOMP":
            await client.until(PUBREL, silent_on=PUBREL)
        elif self.state in ("connected", "before PUBREL"):
            while len(client.inbox) < 3 or client.unreleased:
                await client.step()
            # The answer shows that the broker has read the acknowledgements.
            await self.announce()
        if self.state == "before PUBREL":
            await client.publish(Message(f"log/{client.name}", b"held back", 2), releases=False)

    async def come_back(self, port: int) -> None:
        client = self.client
        client.writer.close()
        expect(f"{client.name} comes back", await client.connect(port), (True, client.persistent))
        if self.state == "before PUBREL":
            await client.release()
        if not client.persistent:
            await client.subscribe("commands/#", self.qos)
        await self.announce()
        await client.publish(Message("homeassistant/status", b"forbidden", 1, retain=True))

    async def compare(self) -> None:
        wanted = [self.as_delivered(command) for command in self.commands()]
        expect(f"messages of {self.client.name}, {self.state}", await self.client.take_until(b"end"), wanted)


async def each(devices: Sequence[Device], step: Callable[[Device], Awaitable[None]]) -> None:
    for start in range(0, len(devices), AT_ONCE):
        await asyncio.gather(*map(step, devices[start : start + AT_ONCE]))


async def retained(port: int, count: int) -> list[Message]:
    reader = Client("auditor", 5)
    await reader.connect(port)
    await reader.subscribe("#", 1)
    while len(reader.inbox) < count:
        await reader.step()
    await reader.publish(Message("audit", b"end", 1))
    found = await reader.take_until(b"end")
    reader.writer.close()
    return sorted(found)


async def wait_listening(port: int, process: Process) -> None:
    await asyncio.to_thread(wait, lambda: not process.is_running() or is_listening(port), TIMEOUT_S, 0.02)
    expect(f"{process.program} is running", process.is_running(), True)


def write_files(directory: Path, port: int, devices: Sequence[Device]) -> None:
    staff = ["homeassistant", "auditor", "recorder", "meter"]
    names = staff + [device.client.name for device in devices]
    (directory / "passwd").write_text("".join(f"{name}:secret of {name}\n" for name in names))
    subprocess.run(["mosquitto_passwd", "-U", directory / "passwd"], check=True)
    acl = "pattern write %u/#\npattern write log/%c\n" + "".join(f"user {name}\ntopic #\n" for name in staff)
    for name in names[len(staff) :]:
        acl += f"user {name}\ntopic read commands/{name}\ntopic write homeassistant/+/{name}/config\n"
    (directory / "acl").write_text(acl)
    (directory / "mosquitto.conf").write_text(
        f"listener {port} 127.0.0.1\nuser root\nmax_queued_messages 0\npassword_file {directory}/passwd\n"
        f"acl_file {directory}/acl\npersistence true\npersistence_location {directory}\n"
    )


async def keep_publishing(meter: Client) -> int:
    """Publishes until the broker goes. Returns the number of acknowledged messages."""
    count = 0
    with contextlib.suppress(OSError):
        while True:
            await meter.publish(Message("log/meter", b"%d" % count, 1))
            count += 1
            await asyncio.sleep(0.005)
    return count


async def take_over(program: str, devices: list[Device], directory: Path, stack: contextlib.ExitStack) -> float:
    """Returns the seconds from the start of the command until all devices are back."""
    port, config = free_port(), directory / "mosquitto.conf"
    write_files(directory, port, devices)
    await wait_listening(port, spawn(stack, "mosquitto", "-c", config, log=directory / "mosquitto.log"))
    home = Client("homeassistant", 5, will="homeassistant/status")
    recorder, meter = Client("recorder", persistent=True), Client("meter")
    for client in (home, recorder, meter):
        await client.connect(port)
    await recorder.subscribe("log/#", 2)
    await home.publish(Message(home.will, b"online", 1, retain=True))
    await each(devices, lambda device: device.begin(port))
    for device in devices:
        for command in device.commands():
            await home.publish(command)
    await each(devices, Device.reach_state)
    before = await retained(port, 2 * len(devices) + 1)

    begun, http = time.monotonic(), free_port()
    arguments = ["--to", str(directory / "new"), "--take-over", "--http", f"127.0.0.1:{http}"]
    node = spawn(stack, program, "import", "mosquitto", config, *arguments, log=directory / "flockmq.log")
    acknowledged, _ = await asyncio.gather(keep_publishing(meter), wait_listening(http, node))
    await wait_listening(port, node)
    expect("Home Assistant comes back", await home.connect(port), (True, False))
    await home.publish(Message(home.will, b"online", 1, retain=True))
    await each(devices, lambda device: device.come_back(port))
    seconds = time.monotonic() - begun

    for device in devices:
        await home.publish(Message(f"commands/{device.client.name}", b"end", 2))
    await each(devices, Device.compare)
    expect("the recorder comes back", await recorder.connect(port), (True, True))
    await home.publish(Message("log/end", b"end", 1))
    log = await recorder.take_until(b"end")
    readings = [int(message.payload) for message in log if message.topic == "log/meter"]
    # The last reading may have been stored without its acknowledgement arriving.
    expect("the meter's readings", readings, list(range(acknowledged + (len(readings) > acknowledged))))
    held_back = [f"log/{device.client.name}" for device in devices if device.state == "before PUBREL"]
    expect("messages that waited for PUBREL", sorted(it.topic for it in log if it.qos == 2), sorted(held_back))
    after = await retained(port, len(before))
    expect("retained messages that differ", sorted(set(before) ^ set(after)), [])
    expect("a wrong password", await Client("meter").connect(port, "wrong"), (False, False))
    print(*(line for line in node.output().splitlines(keepends=True) if line.startswith("imported")), end="")
    print(f"{len(after)} retained messages and {acknowledged} readings during the takeover compared")
    return seconds


def main() -> int:
    parser = script.parser(__doc__)
    parser.add_argument("--devices", type=int, default=2000)
    parser.add_argument("--seconds", type=float, default=60.0, help="time for all devices to be back; 0 for no limit")
    arguments = parser.parse_args()
    devices = [Device.numbered(number) for number in range(arguments.devices)]
    with contextlib.ExitStack() as stack:
        directory = scratch(stack)
        try:
            seconds = asyncio.run(take_over(arguments.program, devices, directory, stack))
        except Exception:
            for log in directory.glob("*.log"):
                print(f"{log.name}:", *log.read_text().splitlines()[-15:], sep="\n  ", file=sys.stderr)
            raise
    print(f"no difference; {len(devices)} devices were back {seconds:.1f} s after the start of the command")
    return int(0 < arguments.seconds < seconds)


if __name__ == "__main__":
    script.run(main)
