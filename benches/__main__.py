"""Chooses between one benchmark and the whole page. benches/page.py has the usage."""

import ast
import os
import sys

from benches.page import SECTIONS
from tests.harness import ROOT

BENCHMARKS = {it.stem.replace("_", "-"): it for it in ROOT.glob("benches/[a-z]*.py") if it.stem != "page"}
BENCHMARKS |= {it.name.removeprefix("bench-"): it for it in ROOT.glob("scripts/bench-*")}


def main(name: str = "", *arguments: str) -> None:
    if name == "--list":
        for benchmark, path in sorted(BENCHMARKS.items()):
            summary = str(ast.get_docstring(ast.parse(path.read_bytes()))).splitlines()[0]
            print(f"{benchmark:11} {summary.partition(': scripts/')[0].rstrip('.')}")
        return
    # A name can be both a section and a benchmark. The next word decides.
    has_own_arguments = arguments and arguments[0].partition("=")[0] not in (*SECTIONS, "--program", "--broker")
    if name in BENCHMARKS and (name not in SECTIONS or has_own_arguments):
        path = BENCHMARKS[name]
        command = ["-m", f"benches.{path.stem}", *arguments] if path.suffix else [str(path), *arguments]
    else:
        command = ["-m", "benches.page", *sys.argv[1:]]
    os.execv(sys.executable, [sys.executable, *command])


if __name__ == "__main__":
    main(*sys.argv[1:])
