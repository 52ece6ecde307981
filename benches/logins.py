"""How fast clients with the right password get in, alone and while strangers try wrong ones.

    scripts/benchmarks logins target/release/flockmq

Starts a node on loopback, and ends it. Strangers have addresses of their own (127.0.0.2 and up).
"""

from __future__ import annotations

import statistics
import subprocess
import threading
import time
from contextlib import ExitStack

from tests.harness import script
from tests.harness.checks import wait
from tests.harness.client import Client, dial
from tests.harness.node import start_node
from tests.harness.process import scratch

TIMEOUT_S = 15.0


def log_in(port: int, source: str, client: str, password: str) -> bool | None:
    """Whether the node lets the client in; None when it says nothing."""
    try:
        with dial(port, timeout_s=TIMEOUT_S, source=source) as stream:
            return Client(stream).connect(client, login=("fin", password)) == 0
    except OSError:
        return None


def measure(port: int, seconds: float, honest: int, strangers: int) -> dict[str, str]:
    end = time.monotonic() + seconds
    times: list[float] = []
    failures: list[bool | None] = []
    tries = [0] * strangers

    def come(number: int) -> None:
        while time.monotonic() < end:
            begun = time.monotonic()
            answer = log_in(port, "127.0.0.1", f"honest{number}", "feather")
            if answer:
                times.append(time.monotonic() - begun)
            else:
                failures.append(answer)

    def guess(number: int) -> None:
        while time.monotonic() < end:
            log_in(port, f"127.0.0.{2 + number % 8}", f"stranger{number}", "guess")
            tries[number] += 1

    threads = [threading.Thread(target=come, args=(number,)) for number in range(honest)]
    threads += [threading.Thread(target=guess, args=(number,)) for number in range(strangers)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    figures = {
        "logins per second": f"{len(times) / seconds:,.0f}",
        "failed logins": f"{len(failures):,}",
        "guesses per second": f"{sum(tries) / seconds:,.0f}",
    }
    if times:
        figures["p50, ms"] = f"{statistics.median(times) * 1000:.1f}"
        figures["p99, ms"] = f"{sorted(times)[len(times) * 99 // 100] * 1000:.1f}"
    return figures


def main() -> None:
    parser = script.parser(__doc__)
    parser.add_argument("--seconds", type=float, default=10.0)
    parser.add_argument("--honest", type=int, default=4, help="clients that log in, one login after the other")
    parser.add_argument("--strangers", type=int, default=64)
    arguments = parser.parse_args()
    program = arguments.program
    with ExitStack() as stack:
        passwords = scratch(stack) / "passwords"
        subprocess.run(
            [program, "passwd", str(passwords), "fin"], input=b"feather\n", check=True, stdout=subprocess.DEVNULL
        )
        lines = f'auth = {{ allow_anonymous = false, password_file = "{passwords}" }}'
        port = start_node(stack, program, lines, logs=True).mqtt
        wait(lambda: log_in(port, "127.0.0.1", "first", "feather"))
        for column, strangers in (("alone", 0), ("with strangers", arguments.strangers)):
            for label, figure in measure(port, arguments.seconds, arguments.honest, strangers).items():
                print(f"[{column}] {label}: {figure}")


if __name__ == "__main__":
    script.run(main)
