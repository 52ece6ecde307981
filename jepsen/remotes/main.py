"""Runs the systems at the far end of a cell's bridges, and reports what their own clients see. It judges nothing.

The harness starts it in the clients' network namespace. src/remotes.rs describes the lines that they exchange.
"""

import argparse
import contextlib
import os
import struct
import subprocess
import sys
import threading
import time
from pathlib import Path

import report
from flock import Subscriber, address, gather
from systems import Kafka, Mosquitto, Postgres, Source, System, Webhook

SYSTEMS: dict[str, type[System]] = {it.name: it for it in (Webhook, Mosquitto, Kafka, Postgres)}
FEED_PAUSE_S = 0.05


class Remotes:
    """The systems of one run. Each public method is an order of the harness."""

    def __init__(self, options: argparse.Namespace, cleanup: contextlib.ExitStack) -> None:
        self.options = options
        self.systems = [SYSTEMS[name](options, cleanup) for name in options.systems]
        self.feeding = threading.Event()

    def prepare(self) -> None:
        """Starts the servers for the first time, and writes the configuration of the bridges."""
        self.start()
        for system in self.systems:
            system.prepare()
        (self.options.directory / "bridges.toml").write_text("".join(it.bridge() for it in self.systems))

    def begin(self) -> None:
        """Starts to feed the sources, once the bridges and the flock's subscriber listen."""
        if not self.options.inward:
            return
        Subscriber([address(node + 1) for node in range(self.options.nodes)]).start()
        self.feeding.set()
        for number, system in enumerate(self.systems):
            assert isinstance(system, Source), f"nothing can come in from {system.name}"
            system.wait_subscribed()
            threading.Thread(target=self._feed, args=(system, number), daemon=True).start()

    def _feed(self, source: Source, publisher: int) -> None:
        message = publisher << 48
        while self.feeding.is_set():
            for _ in range(max(1, round(self.options.rate * FEED_PAUSE_S))):
                message += 1
                source.offer(struct.pack(">QQ", message, self.options.run))
            time.sleep(FEED_PAUSE_S)

    def end(self) -> None:
        self.feeding.clear()

    def gather(self, node: str) -> None:
        try:
            gather(self.options.systems, node, "received" if self.options.inward else "sent")
        except TimeoutError as error:
            # The run goes on, so that it still tells whether messages were lost.
            report.broken(str(error))

    def stop(self) -> None:
        for system in self.systems:
            system.stop()

    def start(self) -> None:
        for system in self.systems:
            system.start()
        for system in self.systems:
            system.wait_ready()

    def mute(self) -> None:
        """Drops the servers' packets to the nodes. Requests still arrive, so their acknowledgements get lost."""
        ports = ", ".join(str(it.port) for it in self.systems)
        chain = f"type filter hook output priority 0; oifname br0 tcp sport {{ {ports} }} drop;"
        subprocess.run(["nft", f"table ip silence {{ chain output {{ {chain} }}; }}"], check=True)

    def unmute(self) -> None:
        subprocess.run(["nft", "delete table ip silence"], check=True)

    def read(self) -> None:
        if not self.options.inward:
            for system in self.systems:
                system.read()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("directory", type=lambda it: Path(it).resolve())
    parser.add_argument("systems", nargs="+", choices=SYSTEMS)
    for number in ("--run", "--nodes", "--rate"):
        parser.add_argument(number, type=int, required=True)
    for flag in ("--inward", "--early-ack"):
        parser.add_argument(flag, action="store_true")
    threading.excepthook = lambda failure: report.broken(f"a client failed: {failure.exc_value!r}")
    with contextlib.ExitStack() as cleanup:
        remotes = Remotes(parser.parse_args(), cleanup)
        for line in sys.stdin:
            print(time.strftime("%T", time.gmtime()), line, end="", file=sys.stderr)
            order, *arguments = line.split()
            getattr(remotes, order)(*arguments)
            report.done()
    # Kafka's clients would wait for the server that has just stopped.
    os._exit(0)


if __name__ == "__main__":
    main()
