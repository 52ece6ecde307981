"""Writes the figures of docs/benchmarks.md from one release build: scripts/benchmarks [SECTION...]

    scripts/benchmarks --broker flashmq --broker nats-server     # everything, in about three hours
    scripts/benchmarks routes                            # one section again
    scripts/benchmarks routes BINARY --routes 1000      # one benchmark with its own arguments; writes no page
    scripts/benchmarks --list                            # the benchmarks; each has --help

It needs an idle machine with 24 GiB of memory and 30 GB of disk, perf, and the programs of scripts/setup-tests. Each
section is written when it is measured, with a digest of the program and the machine. A section that fails keeps its old
figures, and the others go on. The page lists the sections with another digest, and the exit code is 0 only without any.
"""

import hashlib
import json
import os
import platform
import re
import shlex
import shutil
import subprocess
import sys
import textwrap
import time
from collections.abc import Callable
from pathlib import Path

from benches.support.brokers import Nats, recognise, titled
from benches.support.paced import SCENARIOS
from tests.harness import ROOT, TARGET, script

PAGES = (ROOT / "docs/benchmarks.md", ROOT / "docs/internals/profiling.md")
SECTION_S_MAX = 3_600
FIGURE = re.compile(r"(?:\[(?P<column>[^]]+)\] )?(?P<label>[^:|]+): (?P<figure>.+)")
BLOCK = re.compile(r"<!-- (?P<name>[\w-]+), measured with (?P<digest>\w+) -->\n.*?<!-- end -->", re.DOTALL)

PACED = "scripts/benchmarks paced BINARY"
HIGHEST = f"{PACED} --highest --seconds 10"

# The command that measures each section. PEERS stands for the other brokers, and SINGLE_PEERS for those without a cluster.
SECTIONS = {
    **{name: f"{PACED} {name} --charts docs/images PEERS --broker mosquitto" for name in SCENARIOS},
    # NATS takes minutes to fail each run with thousands of subscriptions.
    "highest": f"{HIGHEST} pairs fanout fanin --only clean --only durable SINGLE_PEERS --broker mosquitto",
    "highest-more": f"{HIGHEST} connections tls large slow-disk few PEERS --broker mosquitto",
    "paced-profile": f"{PACED} pairs --perf",
    "overload": "scripts/benchmarks overload BINARY",
    "idle": "scripts/benchmarks idle BINARY",
    "comparison": "scripts/benchmarks compare --program BINARY --peers mosquitto --seconds 1.5 SINGLE_PEERS",
    "profile": "scripts/benchmarks compare --program BINARY --perf qos0 qos1 mixed1 single fanin across0 across1 queued persistent",
    "routes": "scripts/benchmarks routes BINARY --json",
    "sizes": "scripts/benchmarks sizes BINARY --json",
    "devices": "scripts/benchmarks devices BINARY --json",
    "takeover": "scripts/bench-cluster --program BINARY takeover",
    "copies": "scripts/benchmarks copies BINARY --sessions 20000",
    "backlog": "scripts/benchmarks backlog BINARY",
    "raft": "scripts/benchmarks raft BINARY --sessions 20000",
    "persistence": "scripts/bench-durability --program BINARY --seconds 1 --sessions 20000 --messages 200000",
    "transports": "scripts/benchmarks transports BINARY --idle 2000",
    "logins": "scripts/benchmarks logins BINARY --seconds 2",
    "identity": "scripts/benchmarks identity BINARY",
    "fleet": "scripts/benchmarks fleet BINARY",
    "bridges": "scripts/benchmarks bridges BINARY --only kafka --only standby --only mqtt",
    "bridge-backlog": "scripts/benchmarks bridges BINARY --only backlog",
    "streams": "scripts/benchmarks streams BINARY --only replay --only large --size-mb 1000",
}


def machine(program: str) -> str:
    model = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    memory = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES") / 2**30
    return (
        f"{titled('FlockMQ', program)} ran on {os.cpu_count()} cores ({model[1] if model else platform.machine()}) "
        f"with {memory:.0f} GiB and {platform.freedesktop_os_release()['PRETTY_NAME']}."
    )


def as_table(columns: dict[str, dict[str, str]]) -> str:
    labels = dict.fromkeys(label for figures in columns.values() for label in figures)
    rows = [["measurement", *columns], ["---"] * (1 + len(columns))]
    rows += [[label, *(str(figures.get(label, "")) for figures in columns.values())] for label in labels]
    return "\n".join(f"| {' | '.join(row)} |" for row in rows)


def as_markdown(output: str) -> str:
    """Makes tables of a JSON object, and of lines such as `label: figure` and `[column] label: figure`.

    An empty line begins the next table. Text that has a table stays as it is, and any other becomes a code block.
    """
    if output.startswith("{"):
        return as_table({"result": json.loads(output)})
    if "\n|" in output:
        return output
    if "\n\n" in output:
        return "\n\n".join(map(as_markdown, output.split("\n\n")))
    columns: dict[str, dict[str, str]] = {}
    for line in map(FIGURE.fullmatch, output.splitlines()):
        if line:
            columns.setdefault(line["column"] or "result", {})[line["label"]] = line["figure"]
    has_every_line = sum(map(len, columns.values())) == len(output.splitlines())
    return as_table(columns) if has_every_line else textwrap.indent(output, "    ")


def measure(command: str, program: str, peers: dict[str, list[str]]) -> str:
    """Returns the command and its results as the page shows them."""

    def spell(program: str, name: Callable[[str], str]) -> list[str]:
        words = {key: [word for it in peers[key] for word in ("--broker", name(it))] for key in peers}
        words["BINARY"] = [program]
        return [it for word in command.split() for it in words.get(word, [word])]

    words = spell(program, lambda it: it if "{port}" in it else os.path.abspath(shutil.which(it) or it))
    shown = shlex.join(spell("BINARY", lambda it: it if "{port}" in it else Path(it).name)).removesuffix(" --json")
    with subprocess.Popen([ROOT / words[0], *words[1:]], cwd=ROOT, stdout=subprocess.PIPE, text=True) as child:
        try:
            output = child.communicate(timeout=SECTION_S_MAX)[0].strip()
        finally:
            child.terminate()  # Unlike a kill, this lets the script stop its brokers.
    print(output, flush=True)
    if child.returncode != 0:
        raise subprocess.CalledProcessError(child.returncode, shown)
    if not output:
        raise ValueError(f"{shown} has printed nothing")
    return f"`{shown}`\n\n{as_markdown(output)}"


def write(name: str, digest: str, text: str) -> None:
    block = f"<!-- {name}, measured with {digest} -->\n{text}\n\n<!-- end -->"
    for path in PAGES:
        page = path.read_text(encoding="utf-8")
        path.write_text(BLOCK.sub(lambda old: block if old["name"] == name else old[0], page), encoding="utf-8")


def digests() -> dict[str, str]:
    return dict(BLOCK.findall("".join(path.read_text(encoding="utf-8") for path in PAGES)))


def label(digest: str, description: str) -> list[str]:
    """Describes the build and the machine on the page. Returns the sections that come from others, which it lists."""
    stale = [name for name, measured in digests().items() if measured != digest and name != "machine"]
    if stale:
        description += f" These sections come from another build or machine: {', '.join(stale)}."
    write("machine", digest, textwrap.fill(description, 120))
    return stale


def main() -> None:
    parser = script.parser(__doc__, takes_program=False)
    parser.add_argument("sections", nargs="*", metavar="SECTION", help=f"of {', '.join(SECTIONS)}; all by default")
    parser.add_argument(
        "--program", type=os.path.abspath, help="an existing build, by default of the profile `profiling`"
    )
    parser.add_argument(
        "--broker", action="append", default=[], help="another broker, as for scripts/benchmarks compare"
    )
    options = parser.parse_args()
    if unknown := [name for name in options.sections if name not in SECTIONS]:
        parser.error(f"no such section or benchmark: {', '.join(unknown)}; see --help and --list")
    if missing := {"machine", *SECTIONS} - digests().keys():
        sys.exit(f"benchmarks: the pages have no place for {', '.join(sorted(missing))}")
    # A wrong path fails here, before the build.
    single_peers = [it for it in options.broker if not isinstance(recognise(it)[0], Nats)]
    peers = {"PEERS": options.broker, "SINGLE_PEERS": single_peers}
    if not options.program:
        subprocess.run(["cargo", "build", "--profile=profiling", "--locked", "--bin", "flockmq"], cwd=ROOT, check=True)
    program = options.program or str(TARGET / "profiling/flockmq")
    description = machine(program)
    digest = hashlib.sha256(Path(program).read_bytes() + description.encode()).hexdigest()[:12]

    failed = []
    for name in options.sections or SECTIONS:
        began = time.monotonic()
        try:
            write(name, digest, measure(SECTIONS[name], program, peers))
            label(digest, description)
        except (OSError, ValueError, subprocess.SubprocessError) as error:
            print(f"benchmarks: {name}: {error}", file=sys.stderr)
            failed.append(name)
        print(f"{name} took {time.monotonic() - began:.0f} s", file=sys.stderr)
    if failed:
        sys.exit(f"benchmarks: these sections have failed, and keep their old figures: {' '.join(failed)}")
    if stale := label(digest, description):
        sys.exit(f"benchmarks: these sections come from another build or machine: {' '.join(stale)}")


if __name__ == "__main__":
    try:
        script.run(main)
    except (OSError, ValueError, subprocess.SubprocessError) as error:
        sys.exit(f"benchmarks: {error}")
