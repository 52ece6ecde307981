"""Child processes, and their use of CPU and memory."""

import os
import signal
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from tests.harness import TIMEOUT_S
from tests.harness.checks import Failure, expect, wait


def scratch(stack: ExitStack, parent: Path | str | None = None) -> Path:
    """Returns a new directory, which is removed when the stack closes."""
    if parent:
        os.makedirs(parent, exist_ok=True)
    return Path(stack.enter_context(tempfile.TemporaryDirectory(dir=parent))).resolve()


class Process:
    """A command that can be started repeatedly, and is killed when the stack closes. `options` are those of Popen.

    Its output is appended to `log`. Without a log, standard output is discarded and standard error is inherited.
    """

    def __init__(self, stack: ExitStack, *command: str | Path, log: Path | None = None, **options: Any) -> None:
        self.program, *self.arguments = map(str, command)
        self.log, self.options = log, options
        self.child: subprocess.Popen[bytes] | None = None
        stack.callback(self.kill)

    def start(self) -> None:
        assert not self.is_running()
        with open(self.log or os.devnull, "ab") as log:
            streams: dict[str, Any] = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log if self.log else None}
            self.child = subprocess.Popen([self.program, *self.arguments], **(streams | self.options))
        self.pid = self.child.pid

    def stop(self) -> None:
        """Sends SIGTERM, and expects a successful exit."""
        assert self.child
        self.child.terminate()
        expect(f"exit code of {self.child.args!r}", self.child.wait(TIMEOUT_S), 0)

    def kill(self) -> None:
        if self.child:
            self.child.kill()
            self.child.wait()

    def send_signal(self, number: int) -> None:
        """Does not wait for the effect."""
        assert self.child
        self.child.send_signal(number)

    @contextmanager
    def paused(self) -> Iterator[None]:
        self.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self.send_signal(signal.SIGCONT)

    def is_running(self) -> bool:
        return self.child is not None and self.child.poll() is None

    def wait_until(self, is_done: Callable[[], object], timeout_s: float = TIMEOUT_S, goal: str = "") -> float:
        """Like `wait`, but fails at once if the process exits."""
        seconds = wait(lambda: not self.is_running() or is_done(), timeout_s, goal=goal or str(is_done))
        if not self.is_running():
            raise Failure(f"{self.program} {' '.join(self.arguments)} has exited\n{self.output()[-3000:]}")
        return seconds

    def output(self) -> str:
        return self.log.read_text(errors="replace") if self.log else ""

    def cpu_seconds(self) -> float:
        fields = Path(f"/proc/{self.pid}/stat").read_text().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    def resident_bytes(self) -> int:
        return int(Path(f"/proc/{self.pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")

    def peak_mib(self) -> int:
        """Returns the highest resident size so far."""
        return int(Path(f"/proc/{self.pid}/status").read_text().partition("VmHWM:")[2].split()[0]) >> 10


def spawn(stack: ExitStack, *command: str | Path, **options: Any) -> Process:
    process = Process(stack, *command, **options)
    process.start()
    return process
