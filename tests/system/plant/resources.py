"""Samples the memory, descriptors and disk use of the nodes, and judges whether they level off."""

import os
import statistics
import threading
import time
from collections import defaultdict
from contextlib import ExitStack, suppress
from pathlib import Path

from tests.system.plant.site import Member, Site

INTERVAL_S = 5
QUARTERS = 4
# The last quarter may exceed the two before it by this factor.
GROWTH_MAX = 1.1
MIB = 1 << 20


def measure(node: Member) -> dict[str, float]:
    disk = sum(it.stat().st_blocks * 512 for it in node.data.rglob("*"))
    descriptors = len(os.listdir(f"/proc/{node.pid}/fd"))
    return {"memory, MiB": node.resident_bytes() / MIB, "descriptors": descriptors, "disk, MiB": disk / MIB}


class Resources:
    """The first node is never restarted, so a leak cannot hide there. All samples go to `file` as CSV."""

    def __init__(self, stack: ExitStack, site: Site, file: Path) -> None:
        self.site, self.began, self.ended = site, time.monotonic(), threading.Event()
        self.series: defaultdict[str, list[float]] = defaultdict(list)
        self.file = stack.enter_context(file.open("w", buffering=1))
        self.file.write("seconds,node,memory_mib,descriptors,disk_mib\n")
        thread = threading.Thread(target=self.run, daemon=True)
        thread.start()
        stack.callback(thread.join)
        stack.callback(self.ended.set)

    def run(self) -> None:
        while not self.ended.wait(INTERVAL_S):
            # While a node is down, there is no sample.
            with suppress(OSError):
                self.record([measure(it) for it in self.site.nodes])

    def record(self, samples: list[dict[str, float]]) -> None:
        for node, sample in zip(self.site.nodes, samples):
            values = ",".join(f"{it:.1f}" for it in sample.values())
            self.file.write(f"{time.monotonic() - self.began:.0f},{node.name},{values}\n")
        self.series["node1: memory, MiB"].append(samples[0]["memory, MiB"])
        for name in samples[0]:
            self.series[f"all nodes: {name}"].append(sum(it[name] for it in samples))

    def quarters(self) -> dict[str, list[float]]:
        """Returns the 90th percentile of each series in each quarter of the run."""
        result = {}
        for name, values in self.series.items():
            parts = [
                values[len(values) * at // QUARTERS : len(values) * (at + 1) // QUARTERS] for at in range(QUARTERS)
            ]
            result[name] = [statistics.quantiles(it, n=10, method="inclusive")[-1] for it in parts]
        return result

    def growing(self) -> list[str]:
        return [name for name, levels in self.quarters().items() if levels[-1] > GROWTH_MAX * max(levels[1:-1])]
