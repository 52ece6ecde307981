"""The client's side of MQTT over WebSocket."""

from tests.harness.client import Stream, read_exactly

UPGRADE = (
    b"GET /mqtt HTTP/1.1\r\nHost: localhost\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
    b"Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Protocol: mqtt\r\nSec-WebSocket-Version: 13\r\n\r\n"
)


def frame(data: bytes) -> bytes:
    """Encodes up to 65,535 bytes. A mask of zeros costs the broker as much as any other."""
    length = bytes([0x80 | len(data)]) if len(data) < 126 else b"\xfe" + len(data).to_bytes(2, "big")
    return b"\x82" + length + bytes(4) + data


class WebSocket:
    """A Stream for a Client."""

    def __init__(self, stream: Stream, path: bytes) -> None:
        self.stream, self.close, head = stream, stream.close, b""
        stream.sendall(UPGRADE.replace(b"/mqtt", path))
        while not head.endswith(b"\r\n\r\n"):
            head += read_exactly(stream, 1)

    def sendall(self, data: bytes) -> None:
        self.stream.sendall(frame(data))

    def recv(self, _size: int) -> bytes:
        """Returns one whole frame. A control frame counts as the end of the stream."""
        first, length = read_exactly(self.stream, 2)
        if length >= 126:
            length = int.from_bytes(read_exactly(self.stream, 2 if length == 126 else 8), "big")
        return b"" if first & 8 else read_exactly(self.stream, length)
