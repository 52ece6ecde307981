"""Compares brokers under the paced load of a fleet: scripts/benchmarks paced PROGRAM [SCENARIO...]

    scripts/benchmarks paced PROGRAM --broker flashmq --broker mosquitto --broker nats-server
    scripts/benchmarks paced PROGRAM pairs --only durable --broker /tmp/flockmq-old     # two builds
    scripts/benchmarks paced PROGRAM pairs --highest       # the highest rate with p99 under 50 ms
    scripts/benchmarks paced PROGRAM pairs --perf          # where FlockMQ's time goes

Each run has a fresh broker, and the brokers take turns. Progress goes to standard error.
"""

import argparse
import math
import statistics
import subprocess
import sys
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import NamedTuple

from benches.compare import print_table, sample, say, shown
from benches.support.brokers import Broker, Flock, Nats, Other, recognise
from benches.support.charts import bar_chart
from benches.support.paced import DEPLOYMENTS, SCENARIOS, Deployment, Result, Scenario, Trial
from tests.harness import script
from tests.harness.checks import Failure

P99_MS_MAX = 50
# The search for the highest rate covers these multiples of a scenario's own, and ends at a resolution of 15 %.
SEARCHED, SEARCH_STEPS = (0.25, 20), 5

FIGURES: dict[str, Callable[[Result], float]] = {
    "CPU, µs": lambda it: it["cost"]["broker_cpu_seconds_per_million"],
    "p50, ms": lambda it: it["latency"]["p50_ms"],
    "p99, ms": lambda it: it["latency"]["p99_ms"],
    "p99 of the ack, ms": lambda it: (it.get("acknowledgement") or it["latency"])["p99_ms"],
    "RSS, MB": lambda it: it["cost"]["broker_rss_bytes"] / 1e6,
}
CHARTED = ("CPU, µs", "p99, ms", "RSS, MB")


class Entrant(NamedTuple):
    broker: Broker
    deployment: Deployment

    @property
    def title(self) -> str:
        return f"{self.broker.title}, {self.deployment.title}"


def can_run(broker: Broker, deployment: str, scenario: Scenario) -> bool:
    if isinstance(broker, Nats):
        # It has no shared subscriptions or ACL files, and ignores preloaded libraries.
        is_supported = not (scenario.bench.startswith("share") or scenario.has_tls or scenario.has_slow_disk)
        return deployment == "durable" and is_supported
    return not isinstance(broker, Other) or deployment == "clean"


def measure(entrant: Entrant, scenario: Scenario, options: argparse.Namespace) -> Result | str:
    """Returns the result of one run, or the reason for its failure."""
    label = f"{scenario.bench} --rate {scenario.rate}: {entrant.title}"
    try:
        with ExitStack() as stack:
            result = Trial(stack, options.program, *entrant, scenario).load(scenario.rate, options.seconds)
        if problems := [f"{result[it]:,} {it}" for it in ("lost", "refused", "unsent") if result.get(it)]:
            raise OSError(", ".join(problems))
    except (Failure, OSError) as error:
        say(f"{label}: {error}")
        return str(error).splitlines()[0]
    say(f"{label}: " + "; ".join(f"{unit} {shown(read(result))}" for unit, read in FIGURES.items()))
    return result


def spread(values: list[float]) -> str:
    if len(values) < 2:
        return "".join(map(shown, values))
    return f"{shown(statistics.median(values))} ({shown(min(values))}–{shown(max(values))})"


def compare(name: str, entrants: list[Entrant], options: argparse.Namespace) -> bool:
    """Prints a scenario's table. Returns whether every run of FlockMQ has succeeded."""
    scenario = SCENARIOS[name]
    results: dict[Entrant, list[Result]] = {it: [] for it in entrants}
    failures: dict[Entrant, str] = {}
    for entrant in entrants * options.rounds:
        outcome = failures.get(entrant) or measure(entrant, scenario, options)
        if isinstance(outcome, str):
            failures[entrant] = outcome
        else:
            results[entrant].append(outcome)
    runs = {it.title: results[it] for it in entrants if it not in failures}
    figures = {unit: {it: list(map(read, runs[it])) for it in runs} for unit, read in FIGURES.items()}
    if peer := next((it for it in entrants if isinstance(it.broker, Other) and it.title in runs), None):
        cpu = figures["CPU, µs"]
        ratios = {it: [own / other for own, other in zip(cpu[it], cpu[peer.title], strict=True)] for it in runs}
        figures[f"CPU ÷ {peer.broker.title.split()[0]}"] = ratios
    print(f"\n**{scenario.title}**")
    if options.charts and runs:
        path = options.charts / f"paced-{name}.svg"
        path.write_text(bar_chart(scenario.title, {it: figures[it] for it in CHARTED}), encoding="utf-8")
        print(f"\n![A bar chart of the following table]({path.parent.name}/{path.name})")
    print_table(["broker", *figures], [[it, *(spread(column[it]) for column in figures.values())] for it in runs])
    for entrant, reason in failures.items():
        print(f"\n{entrant.title} failed: {reason}.")
    return not any(isinstance(it.broker, Flock) for it in failures)


def highest_rate(entrant: Entrant, scenario: Scenario, options: argparse.Namespace) -> list[str]:
    """Returns the highest rate that has passed and the lowest that has failed."""
    passed = failed = 0
    low, high = (it * scenario.rate for it in SEARCHED)
    for _ in range(SEARCH_STEPS):
        rate = round(float(f"{math.sqrt(low * high):.2g}"))
        result = measure(entrant, replace(scenario, rate=rate), options)
        if isinstance(result, str) or P99_MS_MAX <= result["latency"]["p99_ms"]:
            high = failed = rate
        else:
            low = passed = rate
    return [f"{it:,}" if it else "none tried" for it in (passed, failed)]


def profile(entrant: Entrant, scenario: Scenario, options: argparse.Namespace) -> list[str]:
    with ExitStack() as stack:
        trial = Trial(stack, options.program, *entrant, scenario)
        return sample(trial.pids, partial(trial.load, scenario.rate, options.seconds))


def main() -> None:
    parser = script.parser(__doc__)
    parser.add_argument("scenarios", nargs="*", metavar="SCENARIO", help=f"of {', '.join(SCENARIOS)}; all by default")
    parser.add_argument("--only", action="append", choices=DEPLOYMENTS, help="a deployment; may be repeated")
    parser.add_argument("--broker", action="append", default=[], help="the binary of another broker or build")
    parser.add_argument("--contrast", action="append", default=[], metavar="TOML", help="also run with this setting")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=20, help="of each run")
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--charts", type=Path, metavar="DIRECTORY", help="write a chart of each table")
    mode.add_argument("--highest", action="store_true", help=f"search the highest rate with p99 under {P99_MS_MAX} ms")
    mode.add_argument("--perf", action="store_true", help="sample the brokers with perf")
    options = parser.parse_intermixed_args()
    if unknown := [name for name in options.scenarios if name not in SCENARIOS]:
        parser.error(f"no such scenario: {', '.join(unknown)}")
    if options.rounds < 1 or not 0 < options.seconds <= 3_600:
        parser.error("--rounds and --seconds must be above 0, and a run lasts an hour at most")
    if options.charts and not options.charts.is_dir():
        parser.error(f"{options.charts} is not a directory")
    brokers: list[Broker] = [Flock("FlockMQ", options.program)]
    brokers += [Flock(f"FlockMQ with {it}", options.program, it) for it in options.contrast]
    brokers += [recognise(it)[0] for it in options.broker]

    is_whole, rows = True, []
    for name in options.scenarios or SCENARIOS:
        scenario = SCENARIOS[name]
        entrants = [
            Entrant(broker, DEPLOYMENTS[deployment])
            for deployment in options.only or scenario.deployments
            for broker in brokers
            if can_run(broker, deployment, scenario)
        ]
        if options.highest or options.perf:
            examine = profile if options.perf else highest_rate
            rows += [[name, it.title, *examine(it, scenario, options)] for it in entrants]
        else:
            is_whole &= compare(name, entrants, options)
    columns = ["kernel", "busiest functions"] if options.perf else ["highest rate that passed", "lowest that failed"]
    print_table(["scenario", "broker", *columns], rows)
    if not is_whole:
        sys.exit("paced: a run of FlockMQ has failed")


if __name__ == "__main__":
    try:
        script.run(main)
    except (Failure, OSError, ValueError, subprocess.SubprocessError) as error:
        sys.exit(f"paced: {error}")
