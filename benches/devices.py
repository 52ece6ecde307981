"""Connects many devices to a cluster on loopback, lets each send a message a minute, and kills a node.

Devices are added in steps until all are connected, or until memory, descriptors or time run out. The run fails if an
acknowledged message or a session is lost. The nodes have no data directories. Their settings are the defaults, except
when many nodes share a core: then each has one worker thread, and the cluster's timers are slower. Devices send less
if the nodes fall behind, and the report says so.
"""

import math
import os
import sys
import time
from contextlib import ExitStack
from multiprocessing.connection import Connection

from benches.support import devices
from benches.support.devices import Plan, Tally, Traffic
from benches.support.large_cluster import MEMORY_RESERVE, Figures, LargeCluster, available_bytes, descriptors_max
from tests.harness import script

GROUP_MAX = 500
STEP_MAX = 19_000
# Descriptors of a process that are not for devices or peers, and those of a node for each peer.
OTHER_DESCRIPTORS = 100
PEER_DESCRIPTORS = 4
# Memory that stays free for each device, for the next step, the messages and the kill.
HEADROOM_BYTES = 1_500
STEP_BYTES = 500 << 20
IDLE_S = 5
# The default timers of the cluster and its listeners, and the number of nodes that can share a core with them.
TIMERS_MS = {
    "gossip_interval": 200,
    "heartbeat_interval": 500,
    "dead_after": 2_500,
    "suback_timeout": 500,
    "forward_timeout": 500,
    "session_timeout": 2_000,
}
CONNECT_TIMEOUT_S = 10
NODES_PER_CORE = 5


def measure_idle(cluster: LargeCluster, figures: Figures) -> None:
    before = cluster.cpu_seconds()
    time.sleep(IDLE_S)
    share = (cluster.cpu_seconds() - before) / IDLE_S / len(cluster.nodes)
    figures.add("CPU of a node without devices", f"{share * 100:.2f} % of a core")
    figures.add("memory of a node without devices", f"{cluster.resident_bytes() / len(cluster.nodes) / 1e6:.0f} MB")


def grow(
    stack: ExitStack, cluster: LargeCluster, wanted: int, seconds_max: float, figures: Figures
) -> list[Connection]:
    """Adds one process of devices after another, and returns their pipes."""
    ports, room = [node.mqtt for node in cluster.nodes], descriptors_max() - OTHER_DESCRIPTORS
    group = max(1, min(GROUP_MAX, wanted // len(ports), room // 10))
    step = min(STEP_MAX, room) // group * group
    # The survivors need room for the devices of the killed node.
    per_node = (room - PEER_DESCRIPTORS * len(ports)) * (len(ports) - 1) // len(ports) // group * group
    target = min(wanted, per_node * len(ports))
    limit = "none" if target == wanted else f"{descriptors_max():,} descriptors for a process"
    began, cpu, resident, available = (
        time.monotonic(),
        cluster.cpu_seconds(),
        cluster.resident_bytes(),
        available_bytes(),
    )
    pipes: list[Connection] = []
    count = 0
    while count < target:
        if available_bytes() < MEMORY_RESERVE + STEP_BYTES + HEADROOM_BYTES * count:
            limit = "the machine's memory"
            break
        if time.monotonic() > began + seconds_max:
            limit = f"{seconds_max:.0f} s for connecting"
            break
        numbers = range(count, min(count + step, target))
        source = f"127.1.{len(pipes) // 250}.{1 + len(pipes) % 250}"
        pipes.append(devices.start(stack, Plan(numbers, group, ports, source)))
        if offline := collect(pipes[-1:])[0].offline:
            limit = f"{offline:,} of the next {len(numbers):,} devices could not connect"
            pipes.pop().close()
            break
        count = numbers.stop
        print(f"{count:,} devices after {time.monotonic() - began:.0f} s", file=sys.stderr)
    if count == 0:
        sys.exit(f"no device fits the limit: {limit}")
    figures.add("devices", f"{count:,} on {len(ports)} nodes")
    figures.add("limit met while connecting", limit)
    figures.add("time to connect and subscribe", f"{time.monotonic() - began:.0f} s")
    figures.add("CPU of all nodes for a new device", f"{(cluster.cpu_seconds() - cpu) / count * 1e6:.0f} µs")
    figures.add("memory of all nodes for a device", f"{(cluster.resident_bytes() - resident) / count:,.0f} B")
    figures.add("memory of the machine for a device", f"{(available - available_bytes()) / count:,.0f} B")
    return pipes


def collect(pipes: list[Connection]) -> list[Tally]:
    for pipe in pipes:
        while not pipe.poll(0.2):
            if available_bytes() < MEMORY_RESERVE // 2:
                sys.exit("stopped, because the machine's memory is running out")
    return [pipe.recv() for pipe in pipes]


def await_messages(pipes: list[Connection]) -> list[Tally]:
    """Waits while anything is outstanding and any process makes progress, so that a late message is not called lost."""
    tallies, before = collect(pipes), math.inf
    while 0 < (outstanding := sum(it.outstanding() for it in tallies)) < before:
        print(f"still waiting for {outstanding:,} messages or devices", file=sys.stderr)
        for pipe in pipes:
            pipe.send(None)
        tallies, before = collect(pipes), outstanding
    return tallies


def order_traffic(pipes: list[Connection], ports: list[int], seconds: float, period: float) -> None:
    began = time.monotonic()
    for pipe in pipes:
        pipe.send(Traffic(began, began + seconds, period, ports))


def report(phase: str, tallies: list[Tally], figures: Figures) -> bool:
    """Returns whether all messages and sessions are there."""
    sent, acknowledged = sum(it.sent for it in tallies), sum(it.acknowledged for it in tallies)
    lost, repeated = sum(it.missing for it in tallies), sum(it.repeated for it in tallies)
    counts = f"{sent:,} sent, {acknowledged:,} acknowledged, {lost:,} of those lost, {repeated:,} repeated"
    figures.add(f"{phase}: messages", counts)
    if unsent := sum(it.unsent for it in tallies):
        figures.add(f"{phase}: rate not reached", f"{unsent:,} more messages were due, and waited for earlier ones")
    if delays := sorted(delay for it in tallies for delay in it.delays):
        median, late = delays[len(delays) // 2], delays[len(delays) * 99 // 100]
        label = f"{phase}: delay with devices that act every {devices.TURN_S} s"
        figures.add(label, f"median {median:.1f} s, 99th percentile {late:.1f} s")
    disconnected, offline = sum(it.disconnected for it in tallies), sum(it.offline for it in tallies)
    sessions_lost = sum(it.sessions_lost for it in tallies)
    counts = f"{disconnected:,} disconnected, {offline:,} not back, {sessions_lost:,} without their session"
    figures.add(f"{phase}: devices", counts)
    return sent == acknowledged and lost == offline == sessions_lost == 0


def run_steadily(
    cluster: LargeCluster, pipes: list[Connection], seconds: float, period: float, figures: Figures
) -> bool:
    began, before = time.monotonic(), cluster.cpu_seconds()
    order_traffic(pipes, [node.mqtt for node in cluster.nodes], seconds, period)
    tallies = await_messages(pipes)
    took, cpu = time.monotonic() - began, cluster.cpu_seconds() - before
    if took > seconds + devices.LATE_S:
        figures.add(
            "steady: limit met", f"{sum(it.sent for it in tallies) / took:,.0f} messages a second, for {took:.0f} s"
        )
    figures.add("steady: CPU of all nodes", f"{cpu / took:.2f} cores")
    figures.add("steady: CPU of the devices", f"{sum(it.cpu_seconds for it in tallies) / took:.2f} cores")
    figures.add("steady: memory of a node", f"{cluster.resident_bytes() / len(cluster.nodes) / 1e6:.0f} MB")
    return report("steady", tallies, figures)


def kill_a_node(
    cluster: LargeCluster, pipes: list[Connection], seconds: float, period: float, figures: Figures
) -> bool:
    order_traffic(pipes, [node.mqtt for node in cluster.nodes[1:]], seconds, period)
    time.sleep(seconds / 10)
    killed_at = time.monotonic()
    cluster.kill(0)
    tallies = await_messages(pipes)
    if (back_at := max(it.last_connack_at for it in tallies)) > killed_at:
        figures.add("a node killed: last device back after", f"{back_at - killed_at:.1f} s")
    return report("a node killed", tallies, figures)


def main() -> None:
    parser = script.parser(__doc__)
    parser.add_argument("--nodes", type=int, default=53)
    parser.add_argument("--devices", type=int, default=1_000_000)
    parser.add_argument("--grow-seconds", type=float, default=1_200, help="time after which no devices are added")
    parser.add_argument("--seconds", type=float, default=60, help="length of the steady phase, and of the kill's")
    parser.add_argument("--period", type=float, default=60, help="seconds between two messages of a device")
    parser.add_argument("--slowdown", type=int, choices=range(1, 9), help="factor for the timers; 1 for the defaults")
    parser.add_argument("--json", action="store_true")
    arguments = parser.parse_args()
    if (
        not 3 <= arguments.nodes <= 200
        or min(arguments.devices, arguments.seconds, arguments.period, arguments.grow_seconds) < 1
    ):
        parser.error("--nodes must be from 3 to 200, and the other numbers at least 1")
    figures = Figures(arguments.json)
    slowdown = arguments.slowdown or min(8, 1 + arguments.nodes // (NODES_PER_CORE * len(os.sched_getaffinity(0))))
    settings = "\n".join(f'cluster.{key} = "{ms * slowdown}ms"' for key, ms in TIMERS_MS.items())
    dead_after_s = TIMERS_MS["dead_after"] * slowdown / 1_000
    figures.add("timers of the cluster", f"{slowdown} × the defaults, so dead_after is {dead_after_s:g} s")
    if slowdown > 1:
        # A process that is woken then waits for its turn, and finds more to do at once.
        os.sched_setscheduler(0, os.SCHED_BATCH, os.sched_param(0))
        settings += "\nnode.threads = 1"
    with ExitStack() as device_stack, ExitStack() as node_stack:
        listener = f'connect_timeout = "{CONNECT_TIMEOUT_S * slowdown}s"'
        cluster = LargeCluster(node_stack, arguments.program, settings, listener)
        for _ in range(arguments.nodes):
            cluster.add()
        node_stack.callback(cluster.kill_all)
        cluster.settle(120)
        measure_idle(cluster, figures)
        pipes = grow(device_stack, cluster, arguments.devices, arguments.grow_seconds, figures)
        has_held = run_steadily(cluster, pipes, arguments.seconds, arguments.period, figures)
        has_held = has_held and kill_a_node(cluster, pipes, arguments.seconds, arguments.period, figures)
        figures.add("running peers declared down", f"{cluster.logged('peer down'):,} times")
        figures.finish()
        if not has_held:
            sys.exit(f"messages or sessions are missing; the logs are in {cluster.keep_logs()}")


if __name__ == "__main__":
    script.run(main)
