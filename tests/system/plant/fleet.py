"""The clients of the site. They run on an event loop in a thread of their own."""

import asyncio
import itertools
import random
import threading
from contextlib import ExitStack, suppress

from tests.harness import mqtt
from tests.harness.mqtt import Message
from tests.system.plant.session import Endpoint, Session
from tests.system.plant.tally import Tally, reading

# A device leaves about every five minutes.
LEAVES_PER_S = 1 / 300
OFFLINE_S = (1, 60)
VISITORS_PER_S = 3
VISITORS_MAX = 100
VISITOR_EXPIRY_S = 120
BACKEND_MEMBERS = 3


class Device(Session):
    """Publishes a reading every second, receives those of its neighbour, and retains its status."""

    def __init__(self, fleet: Fleet, number: int, neighbour: int) -> None:
        name = f"d{number}"
        super().__init__(fleet.endpoint, name, name, f"plant/d{neighbour}/data", fleet.neighbours.add, qos=2)
        self.fleet, self.number, self.qos = fleet, number, 1 + number % 2
        self.will = self.status(b"offline")
        self.acknowledged = 0
        self.is_online = True

    def status(self, payload: bytes) -> Message:
        return Message(f"plant/{self.name}/status", payload, 1, retain=True)

    async def run(self) -> None:
        while True:
            await self.stay()
            await asyncio.sleep(random.uniform(*OFFLINE_S))
            while self.fleet.is_churn_paused:
                await asyncio.sleep(0.5)
            self.is_online = True

    async def talk(self) -> None:
        await self.publish(self.status(b"online"))
        while self.is_online:
            await asyncio.sleep(random.uniform(0.5, 1.5))
            if self.fleet.is_publishing:
                message = Message(f"plant/{self.name}/data", reading(self.number, self.acknowledged), self.qos)
                await self.publish(message, self.count)
                self.is_online = self.fleet.is_churn_paused or random.random() > LEAVES_PER_S
            else:
                await self.ping()
        await self.leave()

    def count(self) -> None:
        self.acknowledged += 1

    async def leave(self) -> None:
        way = random.choice(["disconnects", "resets", "falls silent"])
        self.endpoint.events[f"a device {way}"] += 1
        if way == "disconnects":
            await self.publish(self.status(b"offline"))
            await self.disconnect()
        elif way == "falls silent":
            # Only the Keep Alive can end a connection that is never read or written again.
            self.writer.transport.pause_reading()  # type: ignore[attr-defined]
            await asyncio.sleep(30)


class Visitor(Session):
    """Comes once, with a new client ID and filter. Every other one leaves a session behind, which must expire."""

    def __init__(self, endpoint: Endpoint, number: int) -> None:
        name, expiry_s = f"visitor{number}", number % 2 * VISITOR_EXPIRY_S
        super().__init__(endpoint, name, "visitor", f"visits/{name}/#", lambda _: None, expiry_s=expiry_s)

    async def talk(self) -> None:
        await self.publish(Message(f"visits/{self.name}/hello", b"hello", 1))
        await asyncio.sleep(random.uniform(0, 5))
        await self.disconnect()


class Fleet:
    def __init__(self, stack: ExitStack, endpoint: Endpoint, count: int) -> None:
        self.endpoint = endpoint
        self.is_publishing, self.is_churn_paused, self.has_ended = False, True, False
        self.neighbours, self.backend, self.history = Tally(), Tally(), Tally()
        self.devices = [Device(self, number, (number + 1) % count) for number in range(count)]
        earliest = mqtt.user_property("stream-offset", "earliest")
        self.readers = [Session(endpoint, "reader", "app", "$stream/history", self.history.add, properties=earliest)]
        for number in range(BACKEND_MEMBERS):
            self.readers.append(Session(endpoint, f"app{number}", "app", "$share/app/plant/+/data", self.backend.add))
        self.thread = threading.Thread(target=lambda: asyncio.run(self.run()), daemon=True)
        self.thread.start()
        stack.callback(self.end)

    def end(self) -> None:
        self.has_ended = True
        self.thread.join(30)

    async def run(self) -> None:
        with suppress(asyncio.CancelledError):
            async with asyncio.TaskGroup() as tasks:
                for client in self.readers + self.devices:
                    tasks.create_task(client.run())
                    await asyncio.sleep(0.005)
                visits: set[asyncio.Task[bool]] = set()
                for number in itertools.takewhile(lambda _: not self.has_ended, itertools.count()):
                    await asyncio.sleep(1 / VISITORS_PER_S)
                    visits = {it for it in visits if not it.done()}
                    if len(visits) < VISITORS_MAX:
                        visits.add(tasks.create_task(Visitor(self.endpoint, number).attempt()))
                raise asyncio.CancelledError

    def are_subscribed(self) -> bool:
        return all(it.is_subscribed for it in self.readers + self.devices)

    def acknowledged(self) -> dict[int, int]:
        return {it.number: it.acknowledged for it in self.devices}

    def acknowledged_for_online_neighbours(self) -> dict[int, int]:
        senders = self.devices[1:] + self.devices[:1]
        return {it.number: it.acknowledged for it, receiver in zip(senders, self.devices) if receiver.is_online}

    def presence(self) -> dict[str, bytes]:
        return {f"plant/{it.name}/status": b"online" if it.is_online else b"offline" for it in self.devices}
