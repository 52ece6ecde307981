"""Compares FlockMQ with other brokers on this machine, all in the same run: scripts/benchmarks compare [WORKLOAD...]

    scripts/benchmarks compare --rounds 1 qos0 qos1                     # a first look
    scripts/benchmarks compare --broker /usr/bin/flashmq                # also FlashMQ
    scripts/benchmarks compare --broker 'nanomq start --url nmq-tcp://127.0.0.1:{port}'     # any other broker
    scripts/benchmarks compare --peers none --build before=/tmp/flockmq qos1               # two builds of FlockMQ
    scripts/benchmarks compare --perf qos1 across1                      # where FlockMQ's time goes

Builds FlockMQ, and installs the peers mosquitto (apt) and rumqttd (cargo, into target/peers) when they are missing.
Each run has a fresh broker. The brokers take turns, since a machine's speed drifts. Progress goes to standard error.
"""

import argparse
import json
import os
import re
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, NamedTuple

from benches.support import SETTLE_S
from benches.support.brokers import Broker, Flock, Running, recognise, titled
from tests.harness import ROOT, TARGET, script
from tests.harness.checks import Failure
from tests.harness.process import Process

RUMQTTD = "0.20.0"
RETAINED = 100_000
# The time that a run may take beyond its duration.
TIMEOUT_S = 90
BUSIEST_FUNCTIONS = 5

Result = dict[str, Any]


class Figure(NamedTuple):
    unit: str
    read: Callable[[Result], float | None]
    is_rate: bool = False


@dataclass(frozen=True)
class Workload:
    title: str
    bench: str
    # The first figure chooses among a broker's configurations.
    figures: tuple[Figure, ...]
    nodes: int = 1
    has_disk: bool = False
    # The second node has the subscribers.
    is_across: bool = False
    # Other brokers have nothing to compare.
    is_own: bool = False
    # Memory hardly varies, and takes long to settle.
    runs_once: bool = False
    # A setting that turns a default off, to show what the default costs.
    contrast: str = ""


CPU = Figure("CPU s per million", lambda result: result["cost"]["broker_cpu_seconds_per_million"])
PHASES = Figure(CPU.unit, lambda result: sum(CPU.read(phase) or 0 for phase in result["phases"]))
RSS = Figure("RSS afterwards, MB", lambda result: result["rss_after"] / 1e6)
RSS_EMPTY = Figure("RSS before them, MB", lambda result: result["rss_before"] / 1e6)
ANONYMOUS = Figure("of that not backed by files, MB", lambda result: result["anonymous_before"] / 1e6)
RSS_CLIENT = Figure("RSS of one, B", lambda result: result["broker_rss_bytes_per_client"])
P50 = Figure("p50, ms", lambda result: result["latency"]["p50_ms"])
P99 = Figure("p99, ms", lambda result: result["latency"]["p99_ms"])
RATE = Figure("messages per second", lambda result: result["per_second"], is_rate=True)
SUBSCRIBED = Figure("subscriptions per second", lambda result: result["subscriptions"]["per_second"], is_rate=True)
OF_RETAINED = (
    Figure("CPU s to store them", lambda result: result["phases"][0]["cost"]["broker_cpu_seconds"]),
    Figure("RSS of one, B", lambda result: (result["rss_after"] - result["rss_before"]) / RETAINED),
    Figure("replayed per second", lambda result: result["phases"][1]["per_second"], is_rate=True),
)

NO_BLACK_BOX, NO_STANDBY = "black_box.enabled = false", "sessions.copies = 1"
PAIRS, IDLE = "p2p --pairs 50", f"conn --clients 10000 --hold {SETTLE_S}"

WORKLOADS = {
    "qos0": Workload("50 pairs, QoS 0", f"{PAIRS} -q 0", (CPU, RSS), contrast=NO_BLACK_BOX),
    "qos1": Workload("50 pairs, QoS 1", f"{PAIRS} -q 1", (CPU, RSS), contrast=NO_BLACK_BOX),
    "qos2": Workload("50 pairs, QoS 2", f"{PAIRS} -q 2", (CPU,), contrast=NO_BLACK_BOX),
    "mixed0": Workload("50 pairs, 10 topics each in turn, QoS 0", f"{PAIRS} -q 0 --topics 10", (CPU,)),
    "mixed1": Workload("50 pairs, 10 topics each in turn, QoS 1", f"{PAIRS} -q 1 --topics 10", (CPU,)),
    "single": Workload("one message at a time", "p2p --pairs 1 --window 1", (CPU,)),
    "fanout": Workload("1 to 500", "fanout --subscribers 500", (CPU,)),
    "fanin": Workload("500 to 1", "fanin --publishers 500 --window 10", (CPU,)),
    "share": Workload("50 to a shared group of 50", "share --publishers 50 --members 50", (CPU,)),
    "wildcard": Workload(
        "50 pairs beside 100,000 filters", "wildcard --pairs 50 --subscriptions 100000", (CPU, SUBSCRIBED)
    ),
    "many": Workload("500 pairs, 10 messages in flight each", "p2p --pairs 500 --window 10", (RATE,)),
    "latency": Workload("100 messages a second", "p2p --pairs 1 --rate 100", (P99, P50)),
    "across0": Workload("50 pairs across nodes, QoS 0", f"{PAIRS} -q 0", (CPU,), nodes=3, is_across=True),
    "across1": Workload("50 pairs across nodes, QoS 1", f"{PAIRS} -q 1", (CPU,), nodes=3, is_across=True),
    "queued": Workload(
        "queued at QoS 1 and delivered later, no disk",
        "drain --clients 100 --queued 4000 --size 128",
        (PHASES,),
        nodes=3,
        is_own=True,
        contrast=NO_STANDBY,
    ),
    "persistent": Workload(
        "50 persistent pairs, QoS 1, with disks",
        f"{PAIRS} -q 1 --persistent",
        (CPU, RATE),
        nodes=3,
        has_disk=True,
        is_own=True,
        contrast=NO_STANDBY,
    ),
    "idle": Workload("10,000 idle connections", IDLE, (CPU, RSS_CLIENT, RSS_EMPTY, ANONYMOUS), runs_once=True),
    "subscribed": Workload("10,000 with a subscription each", f"{IDLE} --subscribe", (RSS_CLIENT,), runs_once=True),
    "retained": Workload(
        "100,000 retained messages", f"retain --topics {RETAINED} --keep", OF_RETAINED, runs_once=True
    ),
}


def say(text: str) -> None:
    print(text, file=sys.stderr, flush=True)


def run(*command: str) -> None:
    if subprocess.run(command, cwd=ROOT, stdout=sys.stderr, check=False).returncode != 0:
        sys.exit(f"compare: this failed: {' '.join(command)}")


def install(peer: str) -> str:
    """Returns the path of a peer's program, which is installed first if it is missing."""
    path = f"{os.environ['PATH']}:{TARGET}/peers/bin"
    if peer == "mosquitto" and not shutil.which(peer, path=path):
        run("apt-get", "update", "-qq")
        run("env", "DEBIAN_FRONTEND=noninteractive", "apt-get", "install", "-yqq", "--no-install-recommends", peer)
    if peer == "rumqttd" and not shutil.which(peer, path=path):
        # Not `--locked`: a library of its lock file does not compile any more.
        run("cargo", "install", "--root", str(TARGET / "peers"), peer, "--version", RUMQTTD)
    return shutil.which(peer, path=path) or peer


def start(stack: ExitStack, broker: Broker, workload: Workload) -> Running:
    # The data is kept below target, because /tmp may be in memory.
    return broker.start(stack, workload.nodes, TARGET if workload.has_disk else None)


def pids(nodes: Running) -> str:
    return ",".join(str(node.pid) for node in nodes)


def anonymous_bytes(node: Process) -> int:
    """Returns the resident memory without the program's own pages, which the system can drop and share."""
    resident, shared = map(int, Path(f"/proc/{node.pid}/statm").read_text().split()[1:3])
    return (resident - shared) * os.sysconf("SC_PAGE_SIZE")


def load(workload: Workload, nodes: Running, options: argparse.Namespace, wrapper: tuple[str, ...] = ()) -> Result:
    words = workload.bench.split()
    if words[0] not in ("conn", "retain", "drain"):
        words += ["--duration", str(options.seconds), "--size", "128"]
    if workload.is_across and len(nodes) > 1:
        words += ["--subscribers-at", f"127.0.0.1:{nodes[1].mqtt}"]
    words += ["--json", "-V", "3.1.1", "--nodes", f"127.0.0.1:{nodes[0].mqtt}", "--pid", pids(nodes)]
    command = [*wrapper, options.program, "bench", *words]
    done = subprocess.run(command, capture_output=True, text=True, timeout=options.seconds + TIMEOUT_S, check=False)
    if done.returncode != 0:
        raise OSError((done.stderr.strip().splitlines() or ["no result"])[-1])
    result: Result = json.loads(done.stdout)
    if lost := sum(part.get("lost") or 0 for part in result.get("phases", [result])):
        raise OSError(f"{lost} messages were lost")
    return result


def measure(broker: Broker, workload: Workload, options: argparse.Namespace) -> Result | None:
    """Returns the result of one run, or None if it has failed."""
    label = f"{workload.title}: {broker.title}"
    try:
        with ExitStack() as stack:
            nodes = start(stack, broker, workload)
            before = {"rss_before": nodes[0].resident_bytes(), "anonymous_before": anonymous_bytes(nodes[0])}
            result = load(workload, nodes, options)
            if workload.figures is OF_RETAINED:
                time.sleep(SETTLE_S)
            result |= before | {"rss_after": nodes[0].resident_bytes()}
    except (Failure, OSError, subprocess.TimeoutExpired) as error:
        say(f"{label}: {error}")
        return None
    say(f"{label}: " + "; ".join(f"{shown(figure.read(result))} {figure.unit}" for figure in workload.figures))
    return result


def take_turns(
    entrants: list[list[Broker]], workload: Workload, options: argparse.Namespace
) -> list[list[Result | None]]:
    """Returns each entrant's results. Of its configurations, only the best of the first round runs again."""
    deciding = workload.figures[0]

    def cost(trial: tuple[Broker, Result | None]) -> float:
        value = deciding.read(trial[1]) if trial[1] else None
        return float("inf") if value is None else -value if deciding.is_rate else value

    if workload.runs_once:
        return [[measure(ways[0], workload, options)] for ways in entrants]
    best = [min(((way, measure(way, workload, options)) for way in ways), key=cost) for ways in entrants]
    results = [[first] for _, first in best]
    for _ in range(options.rounds - 1):
        for (broker, _), own in zip(best, results, strict=True):
            own.append(measure(broker, workload, options))
    return results


def median(results: list[Result | None], figure: Figure) -> float | None:
    values = [value for result in results if result and (value := figure.read(result)) is not None]
    return statistics.median(values) if values else None


def shown(value: float | None) -> str:
    if value is None:
        return "fails"
    return f"{value:,.0f}" if value >= 100 else f"{value:.1f}" if value >= 10 else f"{value:.2f}"


def cell(results: list[Result | None], figure: Figure, own: float | None = None) -> str:
    value, failures = median(results, figure), results.count(None)
    ratio = f" ({own / value:.2f})" if own and value else ""
    return shown(value) + ratio + (f", {failures} failed" if 0 < failures < len(results) else "")


def print_table(header: list[str], rows: list[list[str]]) -> None:
    if rows:
        print("".join(f"\n| {' | '.join(cells)} |" for cells in [header, ["---"] * len(header), *rows]))


def compare(own: Flock, others: list[list[Broker]], workloads: list[Workload], options: argparse.Namespace) -> bool:
    """Prints the tables. Returns whether every run of FlockMQ has succeeded."""
    rows, contrasts, is_whole = [], [], True
    for workload in workloads:
        rivals = [ways for ways in others if not workload.is_own or isinstance(ways[0], Flock)]
        entrants: list[list[Broker]] = [[own], *rivals]
        if workload.contrast:
            entrants.append([replace(own, title=workload.contrast, setting=workload.contrast)])
        default, *results = take_turns(entrants, workload, options)
        is_whole &= None not in default
        for figure in workload.figures:
            first, value = [workload.title, figure.unit, cell(default, figure)], median(default, figure)
            if rivals or not workload.is_own:
                rows.append(
                    first + [cell(results[rivals.index(it)], figure, value) if it in rivals else "" for it in others]
                )
            if workload.contrast:
                contrasts.append([*first, f"`{workload.contrast}`", cell(results[-1], figure, value)])
    runs = "One run" if options.rounds == 1 else f"Medians of {options.rounds} runs"
    print(f"{runs} of {options.seconds:g} s, with 128 bytes and MQTT 3.1.1, at QoS 0 unless stated.")
    print("In parentheses is the figure of FlockMQ with its defaults, divided by this one.")
    print_table(["workload", "figure", own.title, *(ways[0].title for ways in others)], rows)
    print_table(["workload", "figure", "defaults", "setting", "with the setting"], contrasts)
    return is_whole


def profile(own: Flock, workload: Workload, options: argparse.Namespace) -> list[str]:
    with ExitStack() as stack:
        nodes = start(stack, own, workload)
        return [workload.title, *sample(pids(nodes), lambda wrapper: load(workload, nodes, options, wrapper))]


def sample(processes: str, run_under: Callable[[tuple[str, ...]], object]) -> list[str]:
    """Returns the share of the kernel, and the busiest functions outside it."""
    with tempfile.TemporaryDirectory() as directory:
        data = f"{directory}/perf.data"
        run_under(("perf", "record", "-qN", "-e", "cpu-clock", "-o", data, "-p", processes, "--"))
        report = subprocess.check_output(["perf", "report", "-qn", "-i", data, "--sort", "symbol"], text=True)
    samples: Counter[str] = Counter()
    for count, place, symbol in re.findall(r"(\d+) +\[(.)\] (.+?)(?:  .*)?$", report, re.MULTILINE):
        samples["kernel" if place == "k" else short(symbol)] += int(count)
    total = max(samples.total(), 1)
    kernel = 100 * samples.pop("kernel", 0) / total
    busiest = (f"`{name}` {100 * count / total:.0f} %" for name, count in samples.most_common(BUSIEST_FUNCTIONS))
    return [f"{kernel:.0f} %", ", ".join(busiest)]


def short(symbol: str) -> str:
    """Removes the modules, and the instruction set that the C library adds to a name."""
    return re.sub(r"\b[a-z_0-9]+::(?!\{)|^_+|_(avx|evex|sse)\w*", "", symbol.strip())


def main() -> None:
    parser = script.parser(__doc__, takes_program=False)
    parser.add_argument("workloads", nargs="*", metavar="WORKLOAD", help=f"of {', '.join(WORKLOADS)}; all by default")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=2, help="of each run")
    parser.add_argument("--peers", default="mosquitto,rumqttd", help="with commas between the values, or none")
    parser.add_argument(
        "--broker", action="append", default=[], help="the program of FlashMQ or a peer, or any command with {port}"
    )
    parser.add_argument("--profile", default="profiling", help="the cargo profile; --perf needs one with symbols")
    parser.add_argument("--program", type=os.path.abspath, help="a build of flockmq that is there")
    parser.add_argument("--build", action="append", default=[], metavar="NAME=PROGRAM", help="another build of FlockMQ")
    parser.add_argument("--perf", action="store_true", help="sample FlockMQ with perf instead of comparing it")
    options = parser.parse_args()
    if unknown := [name for name in options.workloads if name not in WORKLOADS]:
        parser.error(f"no such workload: {', '.join(unknown)}")
    if options.rounds < 1 or not 0 < options.seconds <= 3_600:
        parser.error("--rounds and --seconds must be above 0, and a run lasts an hour at most")
    if any("=" not in build for build in options.build):
        parser.error("--build takes NAME=PROGRAM")
    workloads = [WORKLOADS[name] for name in options.workloads or WORKLOADS]

    others: list[list[Broker]] = []
    for name, _, program in (build.partition("=") for build in options.build):
        others.append([Flock(titled(name, os.path.abspath(program)), os.path.abspath(program))])
    others += map(recognise, options.broker)
    if not options.program:
        run("cargo", "build", "--profile", options.profile, "--locked", "--quiet", "--bin", "flockmq")
        options.program = str(TARGET / ("debug" if options.profile == "dev" else options.profile) / "flockmq")
    own = Flock(titled("FlockMQ", options.program), options.program)
    if options.perf:
        print_table(["workload", "kernel", "busiest functions"], [profile(own, it, options) for it in workloads])
        return
    others += (recognise(install(peer)) for peer in options.peers.split(",") if peer not in ("", "none"))
    if not compare(own, others, workloads, options):
        sys.exit("compare: a run of FlockMQ has failed")


if __name__ == "__main__":
    try:
        script.run(main)
    except (Failure, OSError, ValueError, subprocess.SubprocessError) as error:
        sys.exit(f"compare: {error}")
