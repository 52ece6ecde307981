"""The interface of a target, and the messages of the matrix."""

import re
from abc import ABC, abstractmethod
from collections.abc import Sequence
from typing import NamedTuple

from tests.system.targets.link import Link

MARK = re.compile(rb"<(\w+):(\w+):(\d+)>")


class Mark(NamedTuple):
    """The start of a payload, by which it is found in any protocol."""

    bridge: str
    client: str
    number: int

    def payload(self, size: int = 0) -> bytes:
        return f"<{self.bridge}:{self.client}:{self.number}>".encode().ljust(size, b"x")

    def is_poison(self) -> bool:
        return (self.client, self.number) == ("a", 2)


def marks(data: bytes) -> list[Mark]:
    return [Mark(bridge.decode(), client.decode(), int(number)) for bridge, client, number in MARK.findall(data)]


class Fault(NamedTuple):
    """An error of the server's documentation."""

    name: str
    # Where a message ends if it alone gets the error: "queue", "dead letters", "either", or "" if that cannot happen.
    end: str = "either"


class Target(ABC):
    kind: str
    link: Link
    faults: Sequence[Fault]

    def __init__(self) -> None:
        # The error of each bridge, and whether only its poison gets it.
        self.injected: dict[str, tuple[str, bool]] = {}

    def inject(self, faults: dict[str, tuple[str, bool]]) -> None:
        self.injected = faults

    def fault_of(self, request: bytes) -> str:
        for mark in marks(request):
            name, is_selective = self.injected.get(mark.bridge, ("", False))
            if name and (mark.is_poison() or not is_selective):
                return name
        return ""

    def bridge(self, name: str, places: Sequence[str]) -> str:
        """A bridge with a rule from `NAME/PLACE` to each place."""
        rules = (f"[[bridge.out]]\nsource = '{name}/{place}'\n{self.rule(place)}\n" for place in places)
        return self.section(name) + "".join(rules)

    def section(self, name: str) -> str:
        return f"[[bridge]]\nname = '{name}'\ntype = '{self.kind}'\n{self.connection(name)}\n"

    def rule(self, place: str) -> str:
        return f"target = '{place}'"

    @abstractmethod
    def connection(self, name: str) -> str: ...

    @abstractmethod
    def create(self, place: str) -> None:
        """Creates a topic or a table."""

    @abstractmethod
    def read(self, place: str) -> list[Mark]:
        """All messages so far, in the order in which the server has stored them."""


class Source(Target):
    def intake(self, name: str, places: Sequence[str], target: str) -> str:
        """A bridge that publishes the messages of each place. `PLACE` in the target stands for its name."""
        rules = (f"[[bridge.in]]\nsource = '{it}'\ntarget = '{target.replace('PLACE', it)}'\n" for it in places)
        return self.section(name) + "start_delay = '0s'\n" + "".join(it + self.start() for it in rules)

    def start(self) -> str:
        return ""

    @abstractmethod
    def write(self, place: str, payloads: Sequence[bytes]) -> None: ...
