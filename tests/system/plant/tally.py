"""Compares what a consumer has received with what was acknowledged. Only missing and late messages take memory."""

from collections import defaultdict
from collections.abc import Mapping

READING_BYTES = 200


def reading(device: int, number: int) -> bytes:
    """Returns the payload of a device's message. Each device numbers its messages from 0."""
    return (b"%d %d " % (device, number)).ljust(READING_BYTES, b".")


class Tally:
    def __init__(self) -> None:
        # For each device, the number after the highest one received, and the gaps below it.
        self.next: defaultdict[int, int] = defaultdict(int)
        self.gaps: set[tuple[int, int]] = set()
        self.received = 0
        self.duplicated: defaultdict[int, int] = defaultdict(int)
        # (device, number) of each message that came after a newer one.
        self.late: list[tuple[int, int]] = []

    def add(self, payload: bytes) -> None:
        device, number = map(int, payload.split()[:2])
        assert payload == reading(device, number), f"a damaged payload: {payload!r}"
        if number >= self.next[device]:
            self.gaps.update((device, it) for it in range(self.next[device], number))
            self.next[device] = number + 1
        elif (device, number) in self.gaps:
            self.gaps.remove((device, number))
            self.late.append((device, number))
        else:
            self.duplicated[device] += 1
            return
        self.received += 1

    def missing(self, acknowledged: Mapping[int, int]) -> list[tuple[int, int]]:
        """Takes the count of acknowledged messages for each device, and returns those that have not arrived."""
        gaps = [(device, number) for device, number in self.gaps.copy() if number < acknowledged.get(device, 0)]
        ends = [(device, it) for device, count in acknowledged.items() for it in range(self.next[device], count)]
        return sorted(gaps + ends)
