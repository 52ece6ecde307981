"""Starts FlockMQ and other brokers on loopback, for the comparisons.

`security` is a directory with the files of `flockmq cert demo`, and with the file `acl`. It turns on TLS and that ACL.
"""

import os
import re
import secrets
import shlex
import shutil
import signal
import subprocess
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from benches.support import nats
from tests.harness.checks import wait
from tests.harness.cluster import Cluster
from tests.harness.node import Node
from tests.harness.ports import free_port, is_listening
from tests.harness.process import Process, scratch

START_S = 10
# A node finishes its start a moment after it serves.
START_SETTLE_S = 0.2


def mosquitto(port: int, security: Path | None) -> str:
    secured = f"certfile {security}/server.crt\nkeyfile {security}/server.key\nacl_file {security}/acl\n"
    return (
        f"listener {port} 127.0.0.1\nallow_anonymous true\nset_tcp_nodelay true\nlog_type error\n"
        "max_inflight_messages 128\nmax_queued_messages 100000\nmax_queued_bytes 16777216\n"
    ) + (secured if security else "")


def flashmq(nodelay: str, port: int, security: Path | None) -> str:
    tls = f"fullchain {security}/server.crt\nprivkey {security}/server.key\n" if security else ""
    acl = f"mosquitto_acl_file {security}/acl\n" if security else ""
    return (
        "allow_anonymous true\nlog_level warning\nmax_qos_msg_pending_per_client 65535\n"
        "max_qos_bytes_pending_per_client 16777216\nclient_max_write_buffer_size 16777216\n"
        f"listen {{\nprotocol mqtt\ninet_protocol ip4\ninet4_bind_address 127.0.0.1\nport {port}\n"
        f"tcp_nodelay {nodelay}\n{tls}}}\n{acl}"
    )


def rumqttd(port: int, _security: Path | None) -> str:
    return f"""id = 0
[router]
id = 0
max_connections = 20000
max_outgoing_packet_count = 200
max_segment_size = 104857600
max_segment_count = 10
[v4.1]
name = "v4-1"
listen = "127.0.0.1:{port}"
next_connection_delay_ms = 0
[v4.1.connections]
connection_timeout_ms = 60000
max_payload_size = 1048576
max_inflight_count = 128
dynamic_filters = true
"""


Configure = Callable[[int, Path | None], str]

# By the start of the program's file name: the title, the option that prints the version, the arguments, and the
# configurations to try. Each has the limits that FlockMQ has by default.
KNOWN: dict[str, tuple[str, str, str, list[Configure]]] = {
    "flashmq": (
        "FlashMQ",
        "--version",
        "--config-file {config}",
        [partial(flashmq, "true"), partial(flashmq, "false")],
    ),
    "mosquitto": ("mosquitto", "-h", "-c {config}", [mosquitto]),
    "rumqttd": ("rumqttd", "--version", "-q -c {config}", [rumqttd]),
}


def titled(name: str, program: str, option: str = "--version") -> str:
    printed = subprocess.run([program, option], capture_output=True, text=True, timeout=START_S, check=False).stdout
    version = re.search(r"\d+\.\d+\.\d+", printed)
    return f"{name} {version.group()}" if version else name


@dataclass(frozen=True)
class Flock:
    """A build of FlockMQ, with the default settings apart from `setting`."""

    title: str
    program: str
    setting: str = ""

    def start(self, stack: ExitStack, count: int, disk: Path | None, security: Path | None = None) -> list[Node]:
        """Starts a cluster, with data directories below `disk`. Even a single node has a [cluster] section."""
        # Without a secret, links on loopback would not be encrypted.
        lines = f'{self.setting}\ncluster.secret = "{secrets.token_hex()}"'
        listener = ""
        if security:
            lines += f'\nauth.acl_file = "{security}/acl"'
            listener = f'type = "tls"\ntls = {{ cert = "{security}/server.crt", key = "{security}/server.key" }}'
        directory = scratch(stack, disk)
        cluster = Cluster(stack, self.program, lines, listener, directory=directory, durable=bool(disk), logs=True)
        nodes = cluster.start(count)
        if count > 1:
            wait(lambda: all(is_complete(node, count) for node in nodes))
        time.sleep(START_SETTLE_S)
        return nodes


def is_complete(node: Node, count: int) -> bool:
    status = node.api("cluster")
    return bool(len(status["nodes"]) == count and status["copies"]["present"] == status["copies"]["wanted"])


class OtherProcess(Process):
    mqtt: int


Running = Sequence[Node | OtherProcess | nats.NatsServer]


@dataclass(frozen=True)
class Other:
    """Another broker. It always runs as one process without a disk."""

    title: str
    command: tuple[str, ...]
    configure: Configure | None = None

    def start(self, stack: ExitStack, _count: int, _disk: Path | None, security: Path | None = None) -> Running:
        directory = scratch(stack)
        directory.chmod(0o755)  # mosquitto gives up its rights before it reads.
        port, config, log = free_port(), directory / "broker.toml", directory / "log"
        if self.configure:
            config.write_text(self.configure(port, security))
        command = [word.replace("{port}", str(port)).replace("{config}", str(config)) for word in self.command]
        process = OtherProcess(stack, *command, log=log, process_group=0)
        process.start()
        stack.callback(kill_group, process.pid)
        process.wait_until(lambda: is_listening(port), START_S, f"{self.title} listens")
        time.sleep(START_SETTLE_S)
        process.mqtt, process.pid = port, process.pid if self.configure else listener(process.pid, port)
        return [process]


def kill_group(group: int) -> None:
    with suppress(ProcessLookupError):
        os.killpg(group, signal.SIGKILL)


def listener(group: int, port: int) -> int:
    """Returns the process of this group that has the port. A command may be a script that starts the broker."""
    rows = (line.split() for table in Path("/proc/net").glob("tcp*") for line in table.read_text().splitlines())
    sockets = {f"socket:[{row[9]}]" for row in rows if row[1].endswith(f":{port:04X}")}
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):  # The process may have ended.
            if os.getpgid(int(process.name)) != group:
                continue
            for descriptor in (process / "fd").iterdir():
                with suppress(FileNotFoundError):
                    if os.readlink(descriptor) in sockets:
                        return int(process.name)
    raise OSError(f"port {port} belongs to no process of this command, so the broker cannot be measured")


@dataclass(frozen=True)
class Nats:
    title: str
    program: str

    def start(self, stack: ExitStack, count: int, disk: Path | None, _security: Path | None = None) -> Running:
        return nats.start_cluster(stack, self.program, count, disk)


Broker = Flock | Other | Nats


def recognise(command: str) -> list[Broker]:
    """Returns the ways to start a broker, given as the path of a known program or as a command with {port}."""
    name, *arguments = shlex.split(command) if "{port}" in command else [command]
    program = shutil.which(name)
    if not program:
        raise ValueError(f"{name} is not a program")
    file_name = Path(program).name
    if arguments:
        return [Other(file_name, (program, *arguments))]
    if file_name.startswith("flockmq"):
        return [Flock(titled(file_name, program), program)]
    if file_name.startswith("nats-server"):
        return [Nats(titled("NATS", program), program)]
    for prefix, (title, option, words, configurations) in KNOWN.items():
        if file_name.lower().startswith(prefix):
            return [Other(titled(title, program, option), (program, *words.split()), it) for it in configurations]
    raise ValueError(f"{file_name} is none of {', '.join(KNOWN)}: give its whole command, with {{port}} for its port")
