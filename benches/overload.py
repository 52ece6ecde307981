"""Offers a durable cluster twice the rate that it sustains: scripts/benchmarks overload PROGRAM

The run fails if a running peer is declared down, a message or a replica is lost, or a node's memory exceeds its bound.
With --starve, the rate stays and the nodes lose their CPU instead, so that the whole fleet is ready whenever a node runs.
"""

import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from dataclasses import replace

from benches.support.brokers import Flock
from benches.support.paced import DEPLOYMENTS, PAIRS, Result, Trial
from tests.harness import script
from tests.harness.checks import wait

# Far more than any machine sustains with one generator.
PROBE_RATE, PROBE_S = 1_000_000, 10


def pin(trial: Trial, cores: set[int]) -> None:
    for node in trial.nodes:
        for thread in os.listdir(f"/proc/{node.pid}/task"):
            with suppress(ProcessLookupError):
                os.sched_setaffinity(int(thread), cores)


def starve(trial: Trial, rivals: int, seconds: float) -> None:
    """Once the clients are connected, confines the nodes to one core, which they share with busy processes."""
    wait(lambda: 2 * PAIRS.rate <= sum(len(os.listdir(f"/proc/{it.pid}/fd")) for it in trial.nodes), 60, 0.3)
    cores = os.sched_getaffinity(0)
    loop = ["timeout", str(seconds), "taskset", "-c", str(min(cores)), "sh", "-c", "while :; do :; done"]
    pin(trial, {min(cores)})
    with ExitStack() as stack:
        for _ in range(rivals):
            stack.enter_context(subprocess.Popen(loop))
    pin(trial, cores)


def main() -> None:
    parser = script.parser(__doc__)
    parser.add_argument("--rate", type=int, help="messages a second; by default twice the throughput at saturation")
    parser.add_argument("--seconds", type=float, default=60, help="of the overload")
    parser.add_argument("--max-mib", type=int, default=512, help="the bound for the peak RSS of a node")
    parser.add_argument("--deployment", choices=("cluster", "replicated", "durable"), default="durable")
    parser.add_argument("--size", type=int, default=PAIRS.size, help="of a payload, in bytes")
    parser.add_argument("--starve", type=int, metavar="N", help="busy processes on the nodes' core, such as 20")
    options = parser.parse_args()
    scenario = replace(PAIRS, size=options.size)
    problems: list[str] = []
    with ExitStack() as stack:
        trial = Trial(stack, options.program, Flock("", options.program), DEPLOYMENTS[options.deployment], scenario)

        def logged(text: str) -> int:
            return sum(node.output().count(text) for node in trial.nodes)

        def phase(name: str, rate: int, seconds: float) -> Result:
            result, peak = trial.load(rate, seconds), max(node.peak_mib() for node in trial.nodes)
            faults = {
                "messages lost": result["lost"],
                "peers declared down so far": logged("peer down"),
                "pauses that a node has detected so far": logged("this node was paused"),
                "warnings of a missing replica so far": logged("fewer replicas"),
            }
            figures = {
                "offered per second": rate,
                "delivered per second": round(result["per_second"]),
                "p99, ms": round(result["latency"]["p99_ms"], 1),
                "peak RSS of a node so far, MiB": peak,
            }
            for label, figure in (figures | faults).items():
                print(f"[{name}] {label}: {figure:,}", flush=True)
            problems.extend(f"{name}: {count} {label}" for label, count in faults.items() if count)
            if options.max_mib < peak:
                problems.append(f"{name}: a node has taken {peak} MiB")
            return result

        phase("before", PAIRS.rate, PROBE_S)
        if options.starve:
            with ThreadPoolExecutor() as pool:
                starving = pool.submit(starve, trial, options.starve, options.seconds)
                phase("starved", options.rate or PAIRS.rate, options.seconds)
                starving.result()
        else:
            rate = options.rate or round(2 * phase("saturation", PROBE_RATE, PROBE_S)["per_second"])
            phase("overload", rate, options.seconds)
        phase("after", PAIRS.rate, PROBE_S)
        if problems:
            warnings = sorted(line for node in trial.nodes for line in node.output().splitlines() if "WARN" in line)
            sys.exit("\n".join(warnings[:30] + problems))


if __name__ == "__main__":
    script.run(main)
