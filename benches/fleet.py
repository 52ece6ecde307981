"""Imports hashed users with three rules each into three nodes, and measures what their number costs.

    scripts/benchmarks fleet target/release/flockmq

Starts nodes on loopback, and ends them. Each column has its own cluster. The clusters take turns, and a figure for
CPU time is the lowest of its rounds.
"""

import hashlib
import statistics
import subprocess
import time
from collections.abc import Callable
from contextlib import ExitStack, closing
from pathlib import Path

from tests.harness import mqtt, script
from tests.harness.checks import expect
from tests.harness.client import connect, dial, expect_bytes, read_exactly
from tests.harness.cluster import Cluster
from tests.harness.node import Node
from tests.harness.process import scratch

FEW = 10
ROUNDS = 5
SETTINGS = 'auth.allow_anonymous = false\nauth.no_match = "deny"\ncluster.secret = "the secret of a benchmark"\n'


def login(number: int) -> tuple[str, str]:
    return f"meter-{number:06}", f"password of {number}"


def write_files(directory: Path, count: int) -> list[str]:
    """Writes users as EMQX does, and their rules. Only a user's last rule allows its messages."""
    users, rules = ["user_id,password_hash,salt,is_superuser"], ["username,permission,action,topic"]
    for name, password in map(login, range(count)):
        salt = hashlib.sha256(name.encode()).hexdigest()[:32]
        users.append(f"{name},{hashlib.sha256((salt + password).encode()).hexdigest()},{salt},false")
        rules += [f"{name},deny,all,plant/{name}/keys/#", f"{name},allow,subscribe,plant/{name}/#"]
        rules.append(f"{name},allow,publish,plant/{name}/up")
    for file, lines in (("users.csv", users), ("rules.csv", rules)):
        (directory / file).write_text("\n".join(lines) + "\n")
    return [str(directory / "users.csv"), str(directory / "rules.csv")]


def timed(work: Callable[[], object]) -> float:
    began = time.monotonic()
    work()
    return time.monotonic() - began


class Fleet:
    """Three nodes with data directories and `count` users, of which ten are active."""

    def __init__(self, stack: ExitStack, program: str, count: int) -> None:
        self.count, self.directory = count, scratch(stack)
        self.active = [login(number * count // FEW) for number in range(FEW)]
        self.cluster = Cluster(stack, program, SETTINGS, "max_connect_rate = 0", durable=True, logs=True)
        self.node = self.cluster.start(3)[0]
        self.cluster.wait_converged()
        files = write_files(self.directory, count)
        self.figures = {"import, until all nodes have stored it": f"{timed(lambda: self.load(files)):.1f} s"}
        self.figures["memory of a node"] = f"{self.node.resident_bytes() >> 20} MiB"

    def command(self, *words: str) -> None:
        line = [self.node.program, *words, "--node", f"127.0.0.1:{self.node.http}"]
        result = subprocess.run(line, capture_output=True, text=True, check=False)
        expect(f"exit code of {result}", result.returncode, 0)

    def load(self, files: list[str]) -> None:
        self.command("users", "import", *files)
        while self.node.api("users/import", "POST", {"users": []})["pending"]:
            pass
        for node in self.cluster.nodes:
            self.expect_all(node)

    def expect_all(self, node: Node) -> None:
        totals = [node.api(f"{listing}?limit=1")["total"] for listing in ("users", "rules")]
        expect(f"users and rules at {node.name}", totals, [self.count, 3 * self.count])

    def publish_us(self) -> float:
        """Each active user publishes to itself."""
        bursts, burst = 300, 500
        with ExitStack() as stack:
            streams = []
            for user in self.active:
                client = stack.enter_context(closing(connect(self.node.mqtt, user[0], login=user)))
                client.subscribe(f"plant/{user[0]}/up", 0)
                streams.append((client.stream, mqtt.publish(f"plant/{user[0]}/up", b"21.5") * burst))
            cpu = self.node.cpu_seconds()
            for _ in range(bursts):
                for stream, data in streams:
                    stream.sendall(data)
                for stream, data in streams:
                    read_exactly(stream, len(data))
            return (self.node.cpu_seconds() - cpu) / (bursts * burst * FEW) * 1e6

    def connect_us(self) -> float:
        rounds, cpu = 500, self.node.cpu_seconds()
        for _ in range(rounds):
            streams = [dial(self.node.mqtt, resets=True) for _ in self.active]
            for stream, user in zip(streams, self.active, strict=True):
                stream.sendall(mqtt.connect("", login=user))
            for stream in streams:
                with stream:
                    expect_bytes(stream, mqtt.connack())
        return (self.node.cpu_seconds() - cpu) / (rounds * FEW) * 1e6

    def change_ms(self, rule: dict[str, object]) -> float:
        """The median time until all nodes have stored one more rule."""
        times = []
        for _ in range(21):
            began = time.monotonic()
            added = self.node.api("rules", "POST", rule)["rule"]
            times.append(time.monotonic() - began)
            self.node.api(f"rules?id={added}", "DELETE")
        return statistics.median(times) * 1e3

    def measure_operations(self) -> None:
        denial: dict[str, object] = {"permission": "deny", "topic": ["payroll/#"], "priority": 10}
        own = denial | {"user": [self.active[-1][0]], "priority": 100}
        self.figures["adding a rule for one user"] = f"{self.change_ms(own):.1f} ms"
        self.figures["adding a general rule"] = f"{self.change_ms(denial):.1f} ms"
        backup = str(self.directory / "backup")
        self.figures["backup"] = f"{timed(lambda: self.command('backup', 'create', backup)):.1f} s"
        last = self.cluster.nodes[-1]
        last.kill()
        last.start()
        self.figures["restart of a node"] = f"{last.wait_ready():.1f} s"
        self.expect_all(last)
        new = self.cluster.add()
        self.figures["start of a new node"] = f"{new.wait_ready():.1f} s"
        self.expect_all(new)


def main() -> None:
    parser = script.parser(__doc__)
    parser.add_argument("--users", type=int, default=100_000)
    arguments = parser.parse_args()
    with ExitStack() as stack:
        fleets = [Fleet(stack, arguments.program, count) for count in (FEW, arguments.users)]
        for label, measure, digits in (("a publish", Fleet.publish_us, 2), ("a CONNECT", Fleet.connect_us, 0)):
            rounds = [[measure(fleet) for fleet in fleets] for _ in range(ROUNDS)]
            for fleet, costs in zip(fleets, zip(*rounds, strict=True), strict=True):
                fleet.figures[label] = f"{min(costs):.{digits}f} µs of CPU"
        for fleet in fleets:
            fleet.measure_operations()
            for label, figure in fleet.figures.items():
                print(f"[{fleet.count:,} users] {label}: {figure}")


if __name__ == "__main__":
    script.run(main)
