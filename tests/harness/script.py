"""The start of a benchmark or a check."""

import argparse
import os
import resource
import signal
import sys
from collections.abc import Callable


def parser(description: str | None, takes_program: bool = True) -> argparse.ArgumentParser:
    result = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    if takes_program:
        result.add_argument("program", type=executable, help="the flockmq binary")
    return result


def executable(path: str) -> str:
    """Returns the absolute path, or exits if no program is there."""
    if not (os.path.isfile(path) and os.access(path, os.X_OK)):
        sys.exit(f"{path} is not an executable file")
    return os.path.abspath(path)


def run(main: Callable[[], int | None]) -> None:
    """Exits with the result of `main`. Signals unwind the stack, so that its processes and files are removed."""
    for number in (signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(number) != signal.SIG_IGN:  # nohup
            signal.signal(number, lambda received, _: sys.exit(128 + received))
    files_max = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    os.environ["PATH"] += ":/usr/sbin:/sbin"
    sys.exit(main())
