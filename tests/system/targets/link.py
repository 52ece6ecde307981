"""A TCP relay that can be cut or slow, and can answer single requests in the server's place."""

import socket
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import NamedTuple

# The link has the server's port at this address, so that a server can advertise it.
HOST = "127.0.0.2"
SLOW_BYTES_PER_S = 32_000

Read = Callable[[int], bytes]
# Reads one request or response.
Framing = Callable[[Read], bytes]


class Answer(NamedTuple):
    data: bytes
    closes: bool = False


def unframed(read: Read) -> bytes:
    return read(0)


def length_prefixed(read: Read) -> bytes:
    head = read(4)
    return head + read(int.from_bytes(head, "big"))


class Link:
    def __init__(
        self,
        stack: ExitStack,
        port: int,
        framings: tuple[Framing, Framing] = (unframed, unframed),
        intercept: Callable[[bytes], Answer | None] = lambda _: None,
    ) -> None:
        self.port, self.framings, self.intercept, self.state = port, framings, intercept, "open"
        self.streams: set[socket.socket] = set()
        # The time at which each direction has carried what it has been given.
        self.free_at, self.lock = [0.0, 0.0], threading.Lock()
        self.listener = socket.create_server((HOST, port), backlog=1_024)
        stack.callback(self.cut)
        stack.callback(self.listener.shutdown, socket.SHUT_RDWR)
        threading.Thread(target=self.accept, daemon=True).start()

    @contextmanager
    def being(self, state: str) -> Iterator[None]:
        """`closed` ends each connection, `silent` passes nothing, and `slow` has 256 kbit/s in each direction."""
        self.state = state
        if state == "closed":
            self.cut()
        try:
            yield
        finally:
            self.state = "open"

    def cut(self) -> None:
        for stream in list(self.streams):
            with suppress(OSError):
                stream.shutdown(socket.SHUT_RDWR)

    def accept(self) -> None:
        with suppress(OSError), self.listener:
            while True:
                threading.Thread(target=self.serve, args=(self.listener.accept()[0],), daemon=True).start()

    def serve(self, client: socket.socket) -> None:
        with suppress(OSError), client, socket.create_connection(("127.0.0.1", self.port)) as server:
            if self.state == "closed":
                return
            self.streams.add(client)
            writing = threading.Lock()

            def respond(data: bytes) -> None:
                with writing:
                    client.sendall(data)

            def request(data: bytes) -> None:
                if (answer := self.intercept(data)) is None:
                    return server.sendall(data)
                respond(answer.data)
                if answer.closes:
                    raise ConnectionError

            responses = threading.Thread(target=self.relay, args=(1, server, client, respond), daemon=True)
            responses.start()
            self.relay(0, client, server, request)
            responses.join()
            self.streams.discard(client)

    def relay(self, direction: int, source: socket.socket, other: socket.socket, send: Callable[[bytes], None]) -> None:
        unread = bytearray()

        def read(count: int) -> bytes:
            """With a count of 0, returns whatever comes next."""
            while len(unread) < max(count, 1):
                if not (data := source.recv(1_024 if self.state == "slow" else 1 << 16)):
                    raise ConnectionError
                self.carry(direction, len(data))
                unread.extend(data)
            taken = bytes(unread[: count or None])
            del unread[: len(taken)]
            return taken

        with suppress(OSError):
            source.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while True:
                send(self.framings[direction](read))
        for stream in (source, other):
            with suppress(OSError):
                stream.shutdown(socket.SHUT_RDWR)

    def carry(self, direction: int, count: int) -> None:
        while self.state == "silent":
            time.sleep(0.05)
        if self.state == "slow":
            with self.lock:
                due = self.free_at[direction] = (
                    max(self.free_at[direction], time.monotonic()) + count / SLOW_BYTES_PER_S
                )
            time.sleep(max(0, due - time.monotonic()))
