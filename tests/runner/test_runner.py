"""Tests of the release check, with small steps of their own."""

import io
import tempfile
import time
import unittest
from contextlib import chdir, redirect_stdout
from itertools import chain, repeat
from pathlib import Path
from unittest.mock import patch

from tests.runner.results import Results
from tests.runner.runner import Runner, matching, members
from tests.runner.steps import STEPS, Step


def step(name: str, command: str = "true", *needs: str) -> Step:
    return Step(name, "", f"echo {name} >>ran; {command}", needs)


class ReleaseCheck(unittest.TestCase):
    def setUp(self) -> None:
        self.enterContext(chdir(self.enterContext(tempfile.TemporaryDirectory())))
        self.enterContext(redirect_stdout(io.StringIO()))
        self.results = Results(Path("results"))

    def check(self, steps: list[Step], only: str = "*", resume: bool = False, timeout_s: int = 60) -> tuple[bool, str]:
        """Returns the verdict, and the names of the steps that ran."""
        Path("ran").write_text("")
        passed = Runner(steps, self.results, timeout_s).run(matching(steps, [only]), resume)
        return passed, " ".join(Path("ran").read_text().split())

    def test_a_failure_blocks_only_the_steps_that_need_it(self) -> None:
        steps = [step("build", "false; true"), step("use", "true", "build"), step("other")]
        self.assertEqual(self.check(steps), (False, "build other"))
        self.assertIn("1 FAILED, 1 BLOCKED, 1 passed", self.results.table(steps, ""))

    def test_a_skipped_check_does_not_pass(self) -> None:
        self.assertEqual(self.check([step("chart", "echo SKIPPED helm")]), (False, "chart"))
        self.assertEqual(self.results.get("chart").reason, "SKIPPED helm")

    def test_only_runs_the_step_and_its_builds(self) -> None:
        steps = [step("setup"), step("build", "true", "setup"), step("other"), step("use", "true", "build")]
        self.assertEqual(self.check(steps, only="us*"), (True, "setup build use"))

    def test_resume_repeats_a_failed_step_and_its_build(self) -> None:
        steps = [step("build"), step("good"), step("bad", "test -e fixed", "build")]
        self.assertEqual(self.check(steps), (False, "build good bad"))
        Path("fixed").touch()
        self.assertEqual(self.check(steps, resume=True), (True, "build bad"))
        self.assertEqual(self.check(steps, resume=True), (True, ""))

    def test_a_new_run_forgets_earlier_results_at_its_start(self) -> None:
        self.check([step("last")])
        self.assertTrue(self.check([step("first", "grep 'not run' results/last.json"), step("last")])[0])

    def test_a_timeout_is_a_failure(self) -> None:
        self.assertFalse(self.check([step("hangs", "sleep 300")], timeout_s=1)[0])
        self.assertEqual(self.results.get("hangs").reason, "timed out after 1 s")

    def test_no_process_outlives_its_step(self) -> None:
        self.check([step("leaks", "echo $$ >session; set -m; sleep 300 &")])
        self.assertEqual(list(members(int(Path("session").read_text()))), [])

    def test_an_interrupt_during_the_grace_period_kills_the_step(self) -> None:
        stubborn = step("stubborn", "echo $$ >session; trap '' TERM; sleep 60 &")
        with patch("tests.runner.runner.time", wraps=time) as clock, self.assertRaises(KeyboardInterrupt):
            clock.sleep.side_effect = chain([KeyboardInterrupt], repeat(None))
            self.check([stubborn])
        self.assertEqual(list(members(int(Path("session").read_text()))), [])

    def test_real_steps_have_unique_names_and_need_only_earlier_ones(self) -> None:
        earlier: set[str] = set()
        for it in STEPS:
            self.assertNotIn(it.name, earlier)
            self.assertLessEqual(set(it.needs), earlier)
            earlier.add(it.name)
