"""Runs each type of bridge against its real server through each kind of fault, with default settings.

    tests/system/run bridge-faults PROGRAM [FILTER...]

A filter is a part of a test's name, such as `postgres` or `mqtt.a_slow_link`. Each documented error has a bridge of its
own. Every acknowledged message must be at the target, in the queue or among the dead letters, and arrive in the end.
"""

import subprocess
import sys
import time
import traceback
from collections.abc import Callable, Iterable, Sequence
from contextlib import ExitStack
from itertools import count
from typing import Any

from tests.harness import TIMEOUT_S, script
from tests.harness.checks import Failure, expect, wait
from tests.harness.client import Client, connect
from tests.harness.cluster import Cluster
from tests.harness.mqtt import Message
from tests.harness.node import Node, start_node
from tests.harness.process import scratch
from tests.system.targets.base import Fault, Mark, Source, Target, marks
from tests.system.targets.logs import Kafka, Pulsar
from tests.system.targets.mosquitto import Mosquitto
from tests.system.targets.postgres import Postgres
from tests.system.targets.web import InfluxDb, Webhook

FAULT_S = 5
BRIDGES_AT_ONCE = 64
# A backlog that takes 32 s at 256 kbit/s.
SLOW_COUNT, SLOW_BYTES = 64, 16_000
NAMES = (f"n{number}" for number in count())


class Site:
    """The nodes of one test, and the messages that they have acknowledged."""

    def __init__(self, stack: ExitStack, program: str, target: Any) -> None:
        self.stack, self.program, self.target = stack, program, target
        self.directory, self.places = scratch(stack), [next(NAMES), next(NAMES)]
        self.sent: dict[str, list[Mark]] = {place: [] for place in self.places}
        self.clients: dict[tuple[str, str], Client] = {}
        self.nodes: list[Node] = []
        self.labels: dict[str, str] = {}
        for place in self.places:
            target.create(place)

    def start(self, lines: str, size: int = 1) -> Node:
        options: dict[str, Any] = {"directory": self.directory, "durable": True, "logs": True}
        if size == 1:
            self.nodes = [start_node(self.stack, self.program, lines, **options)]
        else:
            self.nodes = Cluster(self.stack, self.program, lines, **options).start(size, replicas=2)
        self.wait_all("connected", lambda _, it: state(it) == "connected")
        return self.nodes[0]

    def reload(self, node: Node, lines: str) -> None:
        node.config.write_text(node.config.read_text().replace(node.lines, lines))
        node.lines = lines
        subprocess.check_output([self.program, "reload", "--node", f"127.0.0.1:{node.http}"])

    def client(self, name: str, node: Node | None = None) -> Client:
        node = node or self.nodes[0]
        if (name, node.name) not in self.clients:
            self.clients[name, node.name] = connect(node.mqtt, name)
            self.stack.callback(self.clients[name, node.name].stream.close)
        return self.clients[name, node.name]

    def publish(self, mark: Mark, place: int = 0, size: int = 0, node: Node | None = None) -> None:
        self.client(mark.client, node).publish(Message(f"{mark.bridge}/{self.places[place]}", mark.payload(size), 1))
        self.sent[self.places[place]].append(mark)

    def order(self, bridge: str, action: str) -> None:
        expect(action, self.nodes[0].api(f"bridges/{bridge}/{action}", "POST", {})["done"], True)

    def bridges(self) -> dict[str, Any]:
        return {it["name"]: it for it in self.nodes[0].api("bridges")["bridges"]}

    def wait_all(self, goal: str, holds: Callable[[str, Any], object]) -> None:
        def offenders() -> list[str]:
            found = self.bridges().items()
            return [f"{self.labels.get(name, name)}: {it}" for name, it in found if not holds(name, it)]

        try:
            wait(lambda: not offenders(), 2 * TIMEOUT_S, pause_s=0.2)
        except Failure:
            raise Failure("\n".join([f"not {goal}", *offenders()])) from None

    def wait_arrived(self, read: Callable[[str], list[Mark]], is_due: Callable[[Mark], bool] = lambda _: True) -> None:
        def missing() -> set[Mark]:
            return {
                mark
                for place, sent in self.sent.items()
                if sent
                for mark in set(sent) - set(read(place))
                if is_due(mark)
            }

        try:
            wait(lambda: not missing(), 2 * TIMEOUT_S, pause_s=0.5)
        except Failure:
            found, names = self.bridges(), sorted({it.bridge for it in missing()})
            lines = [f"{self.labels.get(name, name)}: {found.get(name)}" for name in names]
            raise Failure("\n".join([f"{len(missing())} messages are missing", *lines])) from None

    def check_delivered(self, read: Callable[[str], list[Mark]] | None = None, is_ordered: bool = True) -> None:
        """Each message is at its own place and at no other, and nothing is left over or counted as lost."""
        read = read or self.target.read
        self.wait_arrived(read)
        for place, sent in self.sent.items():
            found = list(dict.fromkeys(read(place)))
            expect(f"strays at {place}", set(found) - set(sent), set())
            for lane in {it[:2] for it in sent if is_ordered}:
                subject = f"the order of {self.labels.get(lane[0], lane[0])}"
                expect(subject, [it for it in found if it[:2] == lane], [it for it in sent if it[:2] == lane])
        self.wait_all("empty", lambda _, it: state(it) == "connected" and queued(it) + it["failed"] == 0)

    def with_faults(self, faults: Sequence[Fault], is_selective: bool) -> dict[str, Fault]:
        cells = {next(NAMES): fault for fault in faults}
        self.labels = {name: f"{name} with {fault.name}" for name, fault in cells.items()}
        self.start("".join(self.target.bridge(name, self.places[:1]) for name in cells))
        self.target.inject({name: (fault.name, is_selective) for name, fault in cells.items()})
        self.stack.callback(self.target.inject, {})
        return cells


def state(bridge: Any) -> str:
    return str(bridge["workers"][0]["state"]) if bridge["workers"] else "unknown"


def queued(bridge: Any) -> int:
    return sum(it["queued"] for it in bridge["workers"])


def series(bridge: str, clients: Iterable[str], numbers: Iterable[int]) -> list[Mark]:
    return [Mark(bridge, client, number) for number in numbers for client in clients]


def errors_for_all_messages(site: Site, faults: Sequence[Fault]) -> None:
    cells = site.with_faults(faults, is_selective=False)
    for mark in (it for name in cells for it in series(name, "abc", range(4))):
        site.publish(mark)
    site.wait_all("retrying", lambda _, it: state(it) == "retrying")
    time.sleep(FAULT_S)
    site.wait_all("keeping its queue", lambda _, it: queued(it) == 12)
    site.target.inject({})
    site.check_delivered()


def errors_for_one_message(site: Site, faults: Sequence[Fault]) -> None:
    cells = site.with_faults([it for it in faults if it.end], is_selective=True)
    for number in range(FAULT_S):
        for mark in (it for name in cells for it in series(name, "abc", [number])):
            site.publish(mark)
        time.sleep(1)
    site.wait_arrived(site.target.read, lambda mark: mark.client != "a")

    def has_settled(name: str, bridge: Any) -> bool:
        ends = {"queue": bridge["failed"] == 0 < queued(bridge), "dead letters": bridge["failed"] == 1 > queued(bridge)}
        return bool(ends.get(cells[name].end, any(ends.values())))

    site.wait_all("settled", has_settled)
    for name in cells:
        letters = site.nodes[0].api(f"bridges/{name}/failed")["messages"]
        expect(site.labels[name], [it for it in letters if not marks(it["payload"].encode())[0].is_poison()], [])
    site.target.inject({})
    site.wait_all("past its fault", lambda _, it: queued(it) == 0)
    for name in cells:
        site.order(name, "retry")
    site.check_delivered(is_ordered=False)


def a_cut_and_a_silent_link(site: Site) -> None:
    site.start(site.target.bridge(name := next(NAMES), site.places[:1]))
    for numbers, fault in ((range(10), "closed"), (range(10, 20), "silent")):
        with site.target.link.being(fault):
            for mark in series(name, "abc", numbers):
                site.publish(mark)
            site.wait_all("retrying", lambda _, it: state(it) == "retrying")
            time.sleep(FAULT_S)
        site.check_delivered()


def a_slow_link(site: Site) -> None:
    site.start(site.target.bridge(name := next(NAMES), site.places[:1]))
    site.order(name, "pause")
    for number in range(SLOW_COUNT):
        site.publish(Mark(name, f"c{number % 32}", number), size=SLOW_BYTES)
    with site.target.link.being("slow"):
        site.order(name, "resume")
        wait(lambda: queued(site.bridges()[name]) == 0, 2 * TIMEOUT_S, goal="the backlog leaves")
    site.check_delivered()


def a_new_rule_node_by_node(site: Site) -> None:
    site.start(site.target.bridge(name := next(NAMES), site.places[:1]), 3)
    numbers = count()
    # The worker's node is the last one.
    nodes = sorted(site.nodes, key=lambda it: it.metric("bridge_connected"))
    for done, changed in enumerate(nodes):
        site.reload(changed, site.target.bridge(name, site.places))
        for _ in range(10):
            for index, node in enumerate(nodes):
                for place in range(2 if index <= done else 1):
                    site.publish(Mark(name, node.name, next(numbers)), place, node=node)
            time.sleep(0.3)
    site.check_delivered()


class Intake:
    """A bridge that takes messages in, and a subscriber of them."""

    def __init__(self, site: Site, size: int = 1) -> None:
        self.site, self.name = site, next(NAMES)
        site.start(self.lines(1), size)
        self.reader = site.client("reader")
        self.reader.subscribe("in/#", 1)

    def lines(self, rules: int, suffix: str = "") -> str:
        # The template fails for a payload without a mark.
        target = f'in/PLACE/${{payload[0] if payload[0] == "<" else json.missing}}{suffix}'
        return str(self.site.target.intake(self.name, self.site.places[:rules], target))

    def write(self, numbers: Iterable[int], place: int = 0, size: int = 0) -> None:
        written = series(self.name, "a", numbers)
        self.site.target.write(self.site.places[place], [it.payload(size) for it in written])
        self.site.sent[self.site.places[place]] += written

    def read(self, place: str) -> list[Mark]:
        self.reader.poll()
        return [mark for it in self.reader.inbox if it.topic.split("/")[1] == place for mark in marks(it.payload)]

    def through(self, fault: str, numbers: range, size: int = 0) -> None:
        """The source's own client uses the link too, so it writes first."""
        self.site.order(self.name, "pause")
        self.write(numbers, size=size)
        with self.site.target.link.being(fault):
            self.site.order(self.name, "resume")
            if fault == "slow":
                self.site.wait_arrived(self.read)
            else:
                self.site.wait_all("retrying", lambda _, it: state(it) == "retrying")
                time.sleep(FAULT_S)
        self.site.check_delivered(self.read)


def inbound_a_cut_and_a_silent_link(site: Site) -> None:
    intake = Intake(site)
    intake.through("closed", range(20))
    intake.through("silent", range(20, 40))


def inbound_a_slow_link(site: Site) -> None:
    Intake(site).through("slow", range(SLOW_COUNT), SLOW_BYTES)


def inbound_a_typo_and_a_bad_message(site: Site) -> None:
    intake = Intake(site)
    site.reload(site.nodes[0], intake.lines(1, "/${json.typo}"))
    intake.write(range(30))
    site.wait_all("retrying", lambda _, it: state(it) == "retrying" and it["failed"] == 30)
    site.reload(site.nodes[0], intake.lines(1))
    intake.write(range(30, 40))
    site.check_delivered(intake.read)
    site.target.write(site.places[0], [b"bad"])
    intake.write(range(40, 50))
    site.wait_arrived(intake.read)
    letters = site.nodes[0].api(f"bridges/{intake.name}/failed")["messages"]
    expect("the dead letters", [(it["direction"], it["payload"]) for it in letters], [("in", "bad")])


def inbound_a_new_rule_node_by_node(site: Site) -> None:
    intake = Intake(site, 3)
    # The worker's node is the first one. Its worker then moves to a node that lacks the rule.
    first, *others = sorted(site.nodes, key=lambda it: -it.metric("bridge_connected"))
    site.reload(first, intake.lines(2))

    def is_subscribed() -> bool:
        site.target.write(site.places[1], [b"<probe"])
        intake.reader.poll()
        return bool(intake.reader.inbox)

    wait(is_subscribed, pause_s=0.5)
    site.nodes[0].api(f"bridges/{intake.name}/move", "POST", {"node": others[0].name})
    for step, node in enumerate(others):
        for place in (0, 1):
            intake.write(range(10 * step + 1, 10 * step + 11), place)
        time.sleep(2)
        site.reload(node, intake.lines(2))
    site.check_delivered(intake.read)


OUTBOUND = (a_cut_and_a_silent_link, a_slow_link, a_new_rule_node_by_node)
INBOUND = (
    inbound_a_cut_and_a_silent_link,
    inbound_a_slow_link,
    inbound_a_typo_and_a_bad_message,
    inbound_a_new_rule_node_by_node,
)
BY_ERROR = (errors_for_all_messages, errors_for_one_message)


def passes(program: str, target: Target, test: Callable[..., None], *faults: Sequence[Fault]) -> bool:
    title = f"{target.kind}.{test.__name__}" + "".join(f", {len(it)} from {it[0].name} on" for it in faults)
    with ExitStack() as stack:
        site, began = Site(stack, program, target), time.monotonic()
        try:
            test(site, *faults)
        except Exception:  # noqa: BLE001 - One failure must not hide the other tests.
            warnings = [line for node in site.nodes for line in node.output().splitlines() if " INFO " not in line]
            log = "\n".join(warnings[-10:])
            print(f"FAILED {title}\n{traceback.format_exc()}{log}", flush=True)
            return False
        print(f"ok {title} ({time.monotonic() - began:.0f} s)", flush=True)
        return True


def main() -> None:
    parser = script.parser(__doc__)
    parser.add_argument("filters", nargs="*", default=[""])
    parser.add_argument("--part", choices=["1/2", "2/2"], help="only half of the bridge types")
    arguments, outcomes = parser.parse_args(), []
    systems: Sequence[Any] = (Webhook, InfluxDb, Postgres, Mosquitto, Kafka, Pulsar)
    if arguments.part:
        systems = systems[arguments.part == "2/2" :: 2]
    for system in systems:
        tests: list[Any] = [*BY_ERROR, *OUTBOUND, *(INBOUND if issubclass(system, Source) else ())]
        tests = [it for it in tests if any(part in f"{system.kind}.{it.__name__}" for part in arguments.filters)]
        if not tests:
            continue
        with ExitStack() as stack:
            target = system(stack)
            starts = range(0, len(target.faults), BRIDGES_AT_ONCE)
            waves = [(target.faults[at : at + BRIDGES_AT_ONCE],) for at in starts]
            for test in tests:
                outcomes += [
                    passes(arguments.program, target, test, *it) for it in (waves if test in BY_ERROR else [()])
                ]
    print(f"{sum(outcomes)} of {len(outcomes)} tests have passed.")
    sys.exit(not outcomes or not all(outcomes))


if __name__ == "__main__":
    script.run(main)
