"""Runs a production site under load, with client churn, configuration changes and one random fault at a time.

    tests/system/run soak dist/flockmq_VERSION_amd64.deb --minutes 120

Three nodes from the package run behind HAProxy with TLS. They have PostgreSQL for authentication, an MQTT bridge, a
webhook and a stream. After each fault, every acknowledged message must reach each of its consumers, and each node must
retain the true status of every device. From 90 minutes on, memory, descriptors and disk use must also level off.

It needs root, installs the servers that are missing, and runs in network namespaces of its own.
"""

import argparse
import random
import time
from collections import Counter
from collections.abc import Callable, Sized
from contextlib import ExitStack, suppress
from pathlib import Path

from tests.harness import ROOT, script, tools
from tests.harness.checks import Failure, expect, wait
from tests.system.plant.changes import change
from tests.system.plant.faults import FAULTS, Fault
from tests.system.plant.fleet import Fleet
from tests.system.plant.resources import Resources
from tests.system.plant.site import Member, Site

CALM_S = (5, 30)
RECOVERY_TIMEOUT_S = 180
# Until then, the black box and the stream are still filling.
LEVELS_OFF_FROM_MINUTES = 90


def log(text: str) -> None:
    print(f"{time.strftime('%H:%M:%S', time.gmtime())} {text}", flush=True)


def expect_none(subject: str, find: Callable[[], Sized]) -> None:
    """Waits until `find` returns nothing."""
    with suppress(Failure):
        wait(lambda: not find(), RECOVERY_TIMEOUT_S, 0.5)
        return
    if found := find():
        raise Failure(f"{subject} ({len(found)}): {found!r:.1000}")


def expect_success(node: Member, *words: str) -> None:
    result = node.command(*words)
    expect(f"the exit code of {words} with {result.stdout}{result.stderr}", result.returncode, 0)


class Soak:
    def __init__(self, stack: ExitStack, options: argparse.Namespace) -> None:
        self.chance, self.counts = random.Random(options.seed), Counter[str]()
        self.site = site = Site(stack, options.package, options.directory.resolve() / "site", options.devices)
        self.fleet = fleet = Fleet(stack, site.endpoint, options.devices)
        self.ordered = {"neighbours": fleet.neighbours, "stream": fleet.history}
        self.ordered |= {"MQTT bridge": site.hub.tally, "webhook": site.webhook.tally}
        self.consumers = self.ordered | {"shared subscription": fleet.backend}
        # For each fault that may reorder messages, the numbers that each device has published during it.
        self.unordered: list[dict[int, range]] = []
        self.is_reload_pending = False
        wait(fleet.are_subscribed, goal="all clients have subscribed")
        expect("warnings at startup", [it for node in site.nodes for it in warnings(node)], [])
        fleet.is_publishing, fleet.is_churn_paused = True, False
        self.first_incarnation = site.nodes[0].incarnation()
        self.resources = Resources(stack, site, site.directory / "resources.csv")

    def change(self, node: Member, may_fail: bool) -> None:
        result = change(self.site, node, self.chance)
        self.counts["refused changes" if result.returncode else "changes"] += 1
        if result.returncode and not may_fail:
            raise Failure(f"{result.args}: {result.stdout}{result.stderr}")
        if result.returncode and "reload" in result.args:
            self.is_reload_pending = True

    def repeat_refused_reload(self) -> None:
        """The files have already changed, so until then only the nodes that restart would use the new values."""
        if self.is_reload_pending:
            log("repeating the refused reload")
            expect_success(self.site.nodes[0], "reload", "--all")
            self.is_reload_pending = False

    def inject(self, fault: Fault) -> None:
        victim = self.chance.choice(self.site.nodes[fault.may_restart :])
        seconds = self.chance.uniform(*fault.seconds)
        log(f"{fault.name}{f' of {victim.name}' if fault.has_victim else ''} for {seconds:.0f} s")
        self.counts[fault.name] += 1
        before = self.fleet.acknowledged()
        with fault.during(self.site, victim):
            ends = time.monotonic() + seconds
            time.sleep(seconds / 2)
            # A node may refuse the change while it waits for a peer.
            if seconds > 10:
                self.change(self.chance.choice([it for it in self.site.nodes if it is not victim]), may_fail=True)
            time.sleep(max(0, ends - time.monotonic()))
        if not fault.keeps_order:
            self.site.wait_until_healthy()
            self.unordered.append({it: range(before[it], end + 1) for it, end in self.fleet.acknowledged().items()})

    def check(self) -> None:
        self.site.wait_until_healthy()
        self.fleet.is_churn_paused = True
        self.check_messages()
        for node in self.site.nodes:
            expect_none(f"devices with a wrong status at {node.name}", lambda: self.wrong_presence(node))  # noqa: B023
            expect_none(f"surplus database connections of {node.name}", node.surplus_database_connections)
        expect("whether the clients are running", self.fleet.thread.is_alive(), True)
        expect("clients that have lost their session", self.site.endpoint.lost_sessions, [])
        self.fleet.is_churn_paused = False

    def check_messages(self) -> None:
        before = sum(self.fleet.acknowledged().values())
        expect_none("devices that stay disconnected", self.disconnected)
        acknowledged, for_neighbours = self.fleet.acknowledged(), self.fleet.acknowledged_for_online_neighbours()
        for name, tally in self.consumers.items():
            owed = for_neighbours if tally is self.fleet.neighbours else acknowledged
            expect_none(f"(device, message) missing at the {name}", lambda: tally.missing(owed))  # noqa: B023
        for name, tally in self.ordered.items():
            late = [(device, at) for device, at in tally.late if not any(at in it[device] for it in self.unordered)]
            expect(f"(device, message) out of order at the {name}", late, [])
        twice = [it.name for it in self.fleet.devices if it.qos == 2 and self.fleet.neighbours.duplicated[it.number]]
        expect("devices with a duplicated QoS 2 message", twice, [])
        if self.fleet.is_publishing:
            wait(lambda: sum(self.fleet.acknowledged().values()) > before, goal="the devices publish")

    def disconnected(self) -> list[str]:
        return [it.name for it in self.fleet.devices if it.is_online and not it.is_connected]

    def wrong_presence(self, node: Member) -> dict[str, bytes | None]:
        truth = self.fleet.presence()
        retained = node.retained("plant/+/status", len(truth))
        return {topic: retained.get(topic) for topic in truth if retained.get(topic) != truth[topic]}

    def finish(self) -> None:
        """Waits for the devices that are offline, so that every queue is checked."""
        self.fleet.is_publishing = False
        self.resources.ended.set()
        expect_none("devices that stay offline", lambda: [it.name for it in self.fleet.devices if not it.is_online])
        self.check()
        first = self.site.nodes[0]
        expect("the incarnation of the node that is never restarted", first.incarnation(), self.first_incarnation)
        expect_success(first, "ledger")
        expect_success(first, "config", "diff", "--cluster")
        expect_none("alarms", lambda: first.api("alarms")["alarms"])

    def report(self) -> None:
        print(f"\n{sum(self.fleet.acknowledged().values()):,} acknowledged messages\n")
        print(f"{'consumer':<24}{'received':>12}{'duplicated':>12}{'reordered':>12}")
        for name, tally in self.consumers.items():
            print(f"{name:<24}{tally.received:>12,}{sum(tally.duplicated.values()):>12,}{len(tally.late):>12,}")
        print()
        for name, count in sorted(self.counts.items()) + sorted(self.site.endpoint.events.items()):
            print(f"{name:<36}{count:>12,}")
        print("\n90th percentile in each quarter of the run")
        for name, levels in self.resources.quarters().items():
            print(f"{name:<24}" + "".join(f"{it:>12,.0f}" for it in levels))


def warnings(node: Member) -> list[str]:
    return [line for line in node.output().splitlines() if " WARN " in line or " ERROR " in line]


def run(stack: ExitStack, options: argparse.Namespace) -> None:
    log(f"seed {options.seed}; logs and samples are in {options.directory}/site")
    soak = Soak(stack, options)
    ends, faults = time.monotonic() + 60 * options.minutes, list[Fault]()
    while time.monotonic() < ends:
        soak.change(soak.chance.choice(soak.site.nodes), may_fail=False)
        time.sleep(soak.chance.uniform(*CALM_S))
        # Each kind comes once before any is repeated.
        if not faults:
            faults = [it for it in FAULTS if it.name in (options.fault or [it.name])]
            soak.chance.shuffle(faults)
        soak.inject(faults.pop())
        soak.check()
        soak.repeat_refused_reload()
    soak.finish()
    soak.report()
    if options.minutes >= LEVELS_OFF_FROM_MINUTES:
        expect("resources that still grow", soak.resources.growing(), [])


def main() -> None:
    parser = script.parser(__doc__, takes_program=False)
    parser.add_argument("package", type=Path, help="the .deb")
    parser.add_argument("--minutes", type=int, default=120, choices=range(2, 10_081), metavar="N")
    parser.add_argument("--devices", type=int, default=400, choices=range(2, 2_001), metavar="N")
    parser.add_argument("--seed", type=int, default=random.randrange(1_000_000), help="selects faults and changes")
    parser.add_argument("--fault", action="append", choices=[it.name for it in FAULTS], help="only this kind")
    parser.add_argument("--directory", type=Path, default=ROOT / "target/soak", help="for data, logs and samples")
    options = parser.parse_args()
    if not options.package.is_file():
        parser.error(f"{options.package} is not a file")
    for program, package in [("nft", "nftables"), ("haproxy", "haproxy"), ("mosquitto", "mosquitto")]:
        tools.need_debian(program, package)
    tools.need_debian("pg_ctlcluster", "postgresql")
    tools.isolate("--net")
    with ExitStack() as stack:
        run(stack, options)


if __name__ == "__main__":
    script.run(main)
