"""Assertions, immediate and with a timeout."""

import time
from collections.abc import Callable

from tests.harness import TIMEOUT_S


class Failure(AssertionError):
    """A check has failed."""


def expect(subject: str, found: object, expected: object) -> None:
    if found != expected:
        raise Failure(f"{subject}: expected {expected!r:.2000}, found {found!r:.2000}")


def wait(is_done: Callable[[], object], timeout_s: float = TIMEOUT_S, pause_s: float = 0.05, goal: str = "") -> float:
    """Returns the seconds until the condition holds. An OSError, as from an unreachable server, means "not yet"."""
    began, cause = time.monotonic(), ""
    while time.monotonic() < began + timeout_s:
        try:
            if is_done():
                return time.monotonic() - began
            cause = ""
        except OSError as error:
            cause = f" ({error})"
        time.sleep(pause_s)
    raise Failure(f"not within {timeout_s} s: {goal or is_done}{cause}")
