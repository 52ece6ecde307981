"""The observations of all threads, which go to the harness with the answer to its next order."""

from collections import deque

_lines: deque[str] = deque()


def sourced(bridge: str, payload: bytes) -> None:
    _lines.append(f"sourced {bridge} {payload.hex()}")


def bridged(bridge: str, payload: bytes, identifier: str) -> None:
    _lines.append(f"bridged {bridge} {payload.hex()} {identifier}")


def broken(why: str) -> None:
    """Fails the run, as does every line that is no observation."""
    _lines.append(why)


def done() -> None:
    lines = [_lines.popleft() for _ in range(len(_lines))]
    print("\n".join([*lines, "done"]), flush=True)
