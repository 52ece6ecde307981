"""The last result of each step. Each has its own file, so that it survives an interrupted run."""

import json
from collections import Counter
from dataclasses import asdict, dataclass
from pathlib import Path

from tests.runner.steps import Step

PASSED = "passed"


@dataclass(frozen=True)
class Result:
    outcome: str = "not run"
    seconds: int = 0
    commit: str = ""
    reason: str = ""


@dataclass(frozen=True)
class Results:
    directory: Path

    def get(self, name: str) -> Result:
        try:
            return Result(**json.loads((self.directory / f"{name}.json").read_text()))
        except FileNotFoundError, ValueError, TypeError:
            return Result()

    def set(self, name: str, result: Result) -> None:
        self.directory.mkdir(parents=True, exist_ok=True)
        (self.directory / f"{name}.json").write_text(json.dumps(asdict(result)))

    def has_passed(self, name: str) -> bool:
        return self.get(name).outcome == PASSED

    def table(self, steps: list[Step], commit: str) -> str:
        results = [self.get(step.name) for step in steps]
        rows = [("step", "result", "time", "commit", "")]
        for step, result in zip(steps, results):
            time = f"{result.seconds // 60}:{result.seconds % 60:02}" if result.commit else ""
            rows.append((step.name, result.outcome, time, result.commit, result.reason or step.about))
        widths = [max(map(len, column)) for column in zip(*rows)]
        lines = ["  ".join(map(str.ljust, row, widths)).rstrip() for row in rows]
        lines.append(
            ", ".join(f"{count} {outcome}" for outcome, count in Counter(it.outcome for it in results).items())
        )
        if any(it.outcome == PASSED and it.commit != commit for it in results):
            lines.append(f"Some results are not from the current commit, {commit}.")
        return "\n".join(lines)
