"""Compares the OpenAPI document, the replies for each role and the output of the CLI with their recordings.

    FLOCKMQ=target/debug/flockmq python3 -m unittest tests.api.test_recordings

After an intended change, set UPDATE_RECORDINGS=1 and review the difference in tests/api/recorded.
"""

import json
import os
import re
import shlex
import unittest
from collections.abc import Iterator
from contextlib import ExitStack
from difflib import unified_diff
from pathlib import Path
from typing import Any

from tests.api.fixture import ROLES, SECRET, Fixture, Reply

FOLDER = Path(__file__).parent

# The parts of a text that differ from run to run, each with its replacement.
VARIABLE_PARTS = (
    (r"flockmq-key-\S+", "TOKEN"),
    (r"\b(?:[0-9a-f]{32}|[0-9a-f]{16}|[0-9a-f]{14}|[0-9a-f]{8})\b", "ID"),
    (r"\b\d+(?:\.\d+)? ?(?:ms|s|min|m|h|d|days?)\b(?: \d+ ?(?:ms|s|min|m|h)\b)*", "TIME"),
    (r"(?<![A-Za-z\d])\d+", "0"),
    (r"0-0-0T\S+", "DATE"),
    (r" +", " "),
)
# Fields whose value depends on timing, or on the node at which a worker happens to run.
VARIABLE_FIELDS = {"copies", "epoch", "id", "traffic"}


def mask(text: str) -> str:
    for pattern, replacement in VARIABLE_PARTS:
        text = re.sub(pattern, replacement, text)
    # A refused query lists the valid parameters, in no particular order.
    start, phrase, names = text.partition("the parameters are: ")
    return (start + phrase + ", ".join(sorted(names.split(", ")))).strip()


def leaves(value: Any, path: str = "") -> Iterator[str]:
    """Yields `path = value` for each leaf of a JSON value. The items of a list share one path."""
    if path.rpartition(".")[2] in VARIABLE_FIELDS:
        yield path
    elif isinstance(value, dict) and value:
        for name, field in value.items():
            yield from leaves(field, f"{path}.{name}".lstrip("."))
    elif isinstance(value, list) and value:
        for item in value:
            yield from leaves(item, f"{path}[]")
    elif isinstance(value, str):
        yield f"{path} = {json.dumps(mask(value), ensure_ascii=False)}"
    elif isinstance(value, int | float) and not isinstance(value, bool):
        yield f"{path} = number"
    else:
        yield f"{path} = {json.dumps(value)}"


def describe_json(value: Any, is_variable: bool) -> list[str]:
    return ["fields: " + " ".join(sorted(value))] if is_variable else sorted(set(leaves(value)))


def describe_reply(reply: Reply, is_variable: bool) -> list[str]:
    try:
        lines = describe_json(reply.json(), is_variable and reply.status < 300)
    except json.JSONDecodeError:
        lines = [mask(line)[:24] for line in reply.text.splitlines()[:1]]
    return [f"status {reply.status}", *lines]


def describe_output(output: str, is_variable: bool) -> list[str]:
    if output.startswith("{"):
        return describe_json(json.loads(output), is_variable)
    lines = [mask(line) for line in output.splitlines()]
    return lines[:1] if is_variable else lines


def script(name: str, fixture: Fixture) -> Iterator[tuple[str, str, bool]]:
    """Yields each line as written, the line with the fixture's ids, and whether its outcome depends on timing."""
    for line in (FOLDER / name).read_text().splitlines():
        if line and not line.startswith("#"):
            expanded = re.sub(r"<(\w+)>", lambda name: fixture.ids[name[1]], line.removeprefix("~"))
            yield line, expanded, line.startswith("~")


def entry(title: str, outcomes: dict[str, list[str]]) -> str:
    """Formats the outcomes of one line for each role. Roles with the same outcome are listed together."""
    roles_by_outcome: dict[tuple[str, ...], list[str]] = {}
    for role, lines in outcomes.items():
        roles_by_outcome.setdefault(tuple(lines), []).append(role)
    text = f"{title}\n"
    for (summary, *details), roles in roles_by_outcome.items():
        text += f"  {', '.join(roles)}: {summary}\n" + "".join(f"    {line}".rstrip() + "\n" for line in details)
    return text


class Recordings(unittest.TestCase):
    def setUp(self) -> None:
        self.fixture = Fixture(self.enterContext(ExitStack()))

    def compare(self, name: str, found: str) -> None:
        path = FOLDER / "recorded" / name
        found = found.replace(mask(str(self.fixture.directory)), "DIRECTORY")
        if os.environ.get("UPDATE_RECORDINGS"):
            path.write_text(found)
        recorded = path.read_text()
        difference = unified_diff(recorded.splitlines(True), found.splitlines(True), name, "now", n=6)
        self.assertTrue(found == recorded, "\n" + "".join(difference))

    def test_the_document_and_the_replies_are_as_recorded(self) -> None:
        document = self.fixture.change("GET /api/v1/openapi.json")
        del document["info"]["version"]
        with self.subTest("the document"):
            self.compare("openapi.json", json.dumps(document, indent=1, sort_keys=True, ensure_ascii=False) + "\n")
        entries = []
        for title, line, is_variable in script("requests.txt", self.fixture):
            method, target, *body = line.split(" ", 2)
            outcomes = {}
            for role in ROLES:
                reply = self.fixture.send(role, f"{method} {target}", json.loads(body[0]) if body else None)
                outcomes[role] = describe_reply(reply, is_variable)
            entries.append(entry(title, outcomes))
        self.compare("replies.txt", "\n".join(entries))

    def test_the_output_of_the_commands_is_as_recorded(self) -> None:
        entries = []
        for title, line, is_variable in script("commands.txt", self.fixture):
            outcomes = {}
            for role in ROLES[1:]:
                result = self.fixture.command(role, shlex.split(line), stdin=f"{SECRET}-of-fin\n")
                outcomes[role] = describe_output(result.stdout, is_variable)
                if not (is_variable and result.stdout):
                    outcomes[role] += [f"! {line}" for line in describe_output(result.stderr, is_variable)]
                # These two commands fail whenever a node has an alarm, which a busy machine can cause.
                code = "any" if line.startswith(("alarms", "doctor")) else result.returncode
                outcomes[role].insert(0, f"exit code {code}")
            entries.append(entry(title, outcomes))
        self.compare("commands.txt", "\n".join(entries))
