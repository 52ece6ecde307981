"""The planted bug of the controls: an MQTT relay that acknowledges each message before the receiver has it.

It loses nothing while a connection lasts. Its messages vanish when the connection ends, as would those in the memory of
a worker that acknowledged early.
"""

import asyncio
import time

PUBLISH, PUBACK = 3, 4
# The time from the acknowledgement until the message is passed on. It exceeds the standby's lag, because an
# adopted worker repeats the messages of that time anyway.
EARLY_S = 1.0
# Few enough open messages for every Receive Maximum.
WINDOW = 20
HELD_MAX = 10_000


class Side:
    """One of the two connections of a relayed client."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader, self.writer = reader, writer
        self.held: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue(HELD_MAX)
        self.window = asyncio.Semaphore(WINDOW)

    async def packet(self) -> tuple[bytes, bytes]:
        """Reads a packet's fixed header and its rest."""
        head = await self.reader.readexactly(2)
        while head[-1] & 0x80:
            head += await self.reader.readexactly(1)
        return head, await self.reader.readexactly(sum((it & 0x7F) << 7 * place for place, it in enumerate(head[1:])))

    async def receive(self, other: Side) -> None:
        while True:
            head, rest = await self.packet()
            kind, qos = head[0] >> 4, head[0] >> 1 & 3
            if kind == PUBLISH and qos == 1:
                topic_end = 2 + int.from_bytes(rest[:2], "big")
                self.writer.write(bytes([PUBACK << 4, 2]) + rest[topic_end : topic_end + 2])
                await other.held.put((time.monotonic() + EARLY_S, head + rest))
            elif kind == PUBACK:
                self.window.release()
            else:
                other.writer.write(head + rest)

    async def send(self) -> None:
        while True:
            due, packet = await self.held.get()
            await asyncio.sleep(due - time.monotonic())
            await self.window.acquire()
            self.writer.write(packet)


def serve(host: str, port: int, server_port: int) -> None:
    async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        client, server = Side(reader, writer), Side(*await asyncio.open_connection(host, server_port))
        jobs = (client.receive(server), server.receive(client), client.send(), server.send())
        tasks = [asyncio.create_task(job) for job in jobs]
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        for task in tasks:
            task.cancel()
        client.writer.close()
        server.writer.close()

    async def listen() -> None:
        await (await asyncio.start_server(relay, host, port)).serve_forever()

    asyncio.run(listen())
