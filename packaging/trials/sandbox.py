"""Processes, throwaway root directories and MQTT clients for the trials. The working directory is a scratch one."""

import platform
import subprocess
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import yaml  # type: ignore[import-untyped]

SOURCE = Path(__file__).resolve().parents[2]
# Seconds for any one step. An unoptimised program under qemu is slow.
PATIENCE = 180
PHONE = ("-u", "phone", "-P", "made-up-password")
KEEPER = ("-i", "keeper", "-c", "-q", "1", "-t", "queued")

Word = str | Path
Process = subprocess.Popen[bytes]


@dataclass
class Package:
    file: Path
    arch: str
    qemu: str

    @property
    def emulator(self) -> list[str]:
        """The words that go before the program, so that this machine can run it."""
        return [] if platform.machine().startswith(self.arch) else [self.qemu]


def attempt(*command: Word, stdin: str = "") -> subprocess.CompletedProcess[str]:
    return subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=PATIENCE, check=False)


def run(*command: Word, stdin: str = "") -> str:
    done = attempt(*command, stdin=stdin)
    assert done.returncode == 0, f"{command} has ended with {done.returncode}:\n{done.stdout}{done.stderr}"
    return done.stdout


def succeeds(*command: Word) -> bool:
    return attempt(*command).returncode == 0


def start(*command: Word) -> Process:
    with open("log", "ab") as log:
        return subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)


def stop(process: Process) -> None:
    process.terminate()
    assert process.wait(PATIENCE) == 0, process


def wait_until(process: Process, condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + PATIENCE
    while not condition():
        assert process.poll() is None and time.monotonic() < deadline, process
        time.sleep(0.3)


def read_yaml(file: Path) -> Any:
    return yaml.safe_load(file.read_text())


def bind(file: Word, root: Path, target: str) -> None:
    """Shows a file at `target` below `root`, read-only."""
    place = root / target.lstrip("/")
    place.parent.mkdir(parents=True, exist_ok=True)
    place.touch()
    run("mount", "--bind", "-o", "ro", file, place)


def overlay(name: str, lower: Word = "/") -> Path:
    """Returns a root directory with the files of `lower`. Changes to it stay in the scratch directory."""
    root, upper, work = (Path(name, part).absolute() for part in ("root", "upper", "work"))
    for directory in (root, upper, work):
        directory.mkdir(parents=True)
    run("mount", "-t", "overlay", "-o", f"lowerdir={lower},upperdir={upper},workdir={work}", name, root)
    for kind, place in (("proc", "proc"), ("tmpfs", "dev"), ("tmpfs", "run")):
        run("mount", "--mkdir", "-t", kind, kind, root / place)
    for device in ("/dev/null", "/dev/random", "/dev/urandom"):
        bind(device, root, device)
    return root


def check_refused(*client: Word) -> None:
    """The exit code of mosquitto_pub is the return code of the CONNACK."""
    done = attempt("mosquitto_pub", *client, "-t", "refused", "-n")
    assert done.returncode in (4, 5), done


def store_messages(*route: Word) -> None:
    """Leaves a retained and a queued message as the user phone, and checks that this needs the password."""
    check_refused(*route)
    check_refused(*route, "-u", "phone", "-P", "wrong")
    run("mosquitto_sub", *route, *PHONE, *KEEPER, "-E")
    run("mosquitto_pub", *route, *PHONE, "-q", "1", "-t", "queued", "-m", "waited")
    run("mosquitto_pub", *route, *PHONE, "-q", "1", "-t", "retained", "-m", "kept", "-r")


def check_messages(*route: Word) -> None:
    assert run("mosquitto_sub", *route, *PHONE, *KEEPER, "-C", "1") == "waited\n"
    assert run("mosquitto_sub", *route, *PHONE, "-t", "retained", "-C", "1") == "kept\n"
