"""Measures the wake-ups, CPU and memory of nodes without clients: scripts/benchmarks idle BINARY"""

import re
import time
from contextlib import ExitStack
from pathlib import Path

from benches.support.brokers import Flock
from tests.harness import TARGET, script
from tests.harness.node import Node, start_node

SETTLE_S, MEASURED_S = 6, 10


def usage(node: Node) -> dict[Path, tuple[int, int]]:
    """Returns the sleeps and the CPU nanoseconds of each thread."""
    return {
        thread: (field(thread, "voluntary_ctxt_switches"), int((thread / "schedstat").read_text().split()[0]))
        for thread in Path(f"/proc/{node.pid}/task").iterdir()
    }


def field(directory: Path, name: str) -> int:
    return int(re.findall(rf"^{name}:\s*(\d+)", (directory / "status").read_text(), re.MULTILINE)[0])


def main() -> None:
    program = script.parser(__doc__).parse_args().program
    with ExitStack() as stack:
        nodes = {
            "standalone": start_node(stack, program, logs=True),
            "cluster of one": Flock("", program).start(stack, 1, None)[0],
            "one of three, with disks": Flock("", program).start(stack, 3, TARGET)[0],
        }
        time.sleep(SETTLE_S)
        before = {thread: used for node in nodes.values() for thread, used in usage(node).items()}
        time.sleep(MEASURED_S)
        for name, node in nodes.items():
            threads = [(used, before.get(thread, (0, 0))) for thread, used in usage(node).items()]
            sleeps, cpu_ns = (sum(new[at] - old[at] for new, old in threads) / MEASURED_S for at in (0, 1))
            print(f"[{name}] wake-ups per second: {sleeps:.0f}")
            print(f"[{name}] CPU, % of a core: {cpu_ns / 1e7:.2f}")
            for label, key in (("RSS", "VmRSS"), ("of that not backed by files", "RssAnon")):
                print(f"[{name}] {label}, MB: {field(Path(f'/proc/{node.pid}'), key) * 1_024 / 1e6:.1f}")


if __name__ == "__main__":
    script.run(main)
