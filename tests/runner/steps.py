"""The steps of the release check, in their order. Each should end within 20 minutes on two cores."""

import os
from dataclasses import dataclass
from pathlib import Path

TARGET = Path(os.environ.get("CARGO_TARGET_DIR", "target")).resolve()
OUT = TARGET / "release-check"
RELEASES = ("0.1.0", "0.2.0", "0.3.0", "0.4.0")
# Steps use copies of the binaries, because builds with other features overwrite those in target/debug.
ENVIRONMENT = {
    "TARGET_DIR": str(TARGET),
    "CHECK_DIR": str(OUT),
    "FLOCKMQ": str(OUT / "debug/flockmq"),
    "JEPSEN": str(OUT / "debug/jepsen"),
    "INSTALLED": str(OUT / "installed/bin/flockmq"),
    "PYTHONUNBUFFERED": "1",
}


@dataclass(frozen=True)
class Step:
    name: str
    about: str
    # A bash script. It passes if it exits with 0 and has printed no line with SKIPPED.
    command: str
    # Earlier steps that build or install what it uses. They do nothing if that is up to date.
    needs: tuple[str, ...] = ()
    # Multiplies the timeout, for a step that cannot be split.
    timeout_factor: int = 1


def check(name: str, about: str, command: str, *needs: str) -> Step:
    """Returns a step that uses the debug build and the test servers."""
    return Step(name, about, command, ("setup", "build", *needs))


def load(name: str, about: str, command: str) -> Step:
    """Returns a step that uses the installed, optimised binary."""
    return Step(name, about, command, ("setup", "install"))


def release(version: str) -> list[Step]:
    return [
        Step(f"build-{version}", f"build release {version}", f"scripts/mixed-flock --build {version}"),
        check(
            f"mixed-{version}", "a mixed cluster, and its upgrade", f"scripts/mixed-flock {version}", f"build-{version}"
        ),
    ]


def packages(arch: str) -> list[Step]:
    options = f'--dist "$CHECK_DIR/dist" --arch {arch}'
    libraries = f"""
        source scripts/timed.bash
        source packaging/toolchain.bash
        arch={arch}
        name_architecture
        install_toolchain
        static_cargo {LIBRARIES} --profile dist --target "$triple"
    """
    return [
        Step(f"libs-{arch}", f"build the C libraries for {arch}", libraries),
        Step(f"build-{arch}", f"build the packages for {arch}", f"packaging/make --fast {options}", (f"libs-{arch}",)),
        Step(
            f"packages-{arch}",
            "install, serve, upgrade and remove them",
            f"packaging/try {options}",
            (f"build-{arch}",),
        ),
    ]


def rehearsal(part: str, about: str, timeout_factor: int) -> Step:
    """Returns a step on a bare machine, where every build is cold."""
    return Step(
        f"rehearsal-{part}", f"{about}, on a bare Debian", f"tests/system/run rehearsal {part}", (), timeout_factor
    )


def cells(name: str, parts: int, about: str, command: str, *needs: str) -> list[Step]:
    return [check(f"{name}-{at}", about, f"{command} --part {at}/{parts}", *needs) for at in range(1, parts + 1)]


def simulation(name: str, command: str) -> Step:
    return Step(f"sim-{name}", command, f"FLOCKMQ_PROFILE=simulation {command}", ("sim-build",))


def simulations(name: str, options: str, seeds: int, parts: int) -> list[Step]:
    ranges = [f"{seeds * at // parts}..{seeds * (at + 1) // parts}" for at in range(parts)]
    commands = [f"scripts/simulate --keep-going --seeds {it} {options}".strip() for it in ranges]
    return [simulation(f"{name}-{at}", command) for at, command in enumerate(commands, 1)]


SETUP = """
    scripts/setup-tests
    jepsen/setup controls
"""
BUILD = """
    source scripts/features.bash
    build_program
    cargo build --locked --quiet --package flockmq-jepsen --examples
    install --compare -D -t "$CHECK_DIR/debug" "$TARGET_DIR"/debug/{flockmq,examples/jepsen}
"""
# A fifth of a release build. In one piece, that build would exceed the timeout on a slow machine.
LIBRARIES = "build --locked --package={tikv-jemalloc,aws-lc,zstd}-sys"
INSTALL = """
    source="file://$PWD" commit="$(git rev-parse HEAD)" toolchain="$(rustc --print sysroot)"
    # Cargo assumes that its own checkouts never change, and would reuse our crates from a build of another commit.
    rm -rf "$TARGET_DIR"/release/build/flockmq*/*/fingerprint
    cd /
    PATH="$toolchain/bin:$PATH" cargo install --locked --git "$source" --rev "$commit" \
        --root "$CHECK_DIR/installed" --target-dir "$TARGET_DIR"
    wc --bytes "$INSTALLED"
    sections="$(readelf --sections "$INSTALLED")"
    if [[ "$sections" == *.symtab* ]]; then echo "The binary is not stripped." && exit 1; fi
"""
NO_FEATURES = """
    cargo clippy --locked --no-default-features --package flockmq --all-targets -- -D warnings
    cargo test --locked --no-default-features --test flock without_the_feature
"""
FAULTS = f'FLOCKMQ_OTHER="$PWD/target/released/{RELEASES[-1]}/flockmq" jepsen/run all'
BRIDGE_FAULTS = 'tests/system/run bridge-faults "$FLOCKMQ"'
SOAK = 'tests/system/run soak "$CHECK_DIR"/dist/flockmq_*_amd64.deb --minutes 14'
CONTROLS = 'FLOCKMQ_SEEDED="$TARGET_DIR/debug/flockmq-seeded" jepsen/run controls'

STEPS = [
    Step("setup", "install servers and clients", SETUP),
    Step("build", "build the debug binary and the fault harness", BUILD, ("setup",)),
    check("quick", "scripts/test", "scripts/test"),
    *(
        check(f"gate-{part}", f"scripts/test --gate {part}", f"scripts/test --gate {part}")
        for part in ("tests", "faults", "lints", "simulations")
    ),
    check("no-features", "lints and error messages of a build without features", NO_FEATURES),
    Step("libs", "build the C libraries of a release", f"cargo {LIBRARIES} --release"),
    Step("install", "cargo install --git, of the last commit", INSTALL, ("libs",)),
    load("first-run", "the demo, and mosquitto's clients on three nodes", 'tests/system/run first-run "$INSTALLED"'),
    load("small-memory", "the largest messages in 256 MiB", 'tests/system/run small-memory "$INSTALLED"'),
    check("kafka-pulsar", "bridges to Kafka and Pulsar", 'tests/system/run kafka-pulsar "$FLOCKMQ"'),
    *cells("bridge-faults", 2, "half of the bridges under each error of their server", BRIDGE_FAULTS),
    check("brokers", "the brokers of the comparison", "tests/system/run brokers"),
    check("balancers", "load balancers and a lost machine", 'tests/system/run balancers "$FLOCKMQ"'),
    check("reconnects", "client libraries come back after faults", 'tests/system/run reconnects "$FLOCKMQ"'),
    check("sparkplug", "a Sparkplug library under faults", 'tests/system/run sparkplug "$FLOCKMQ"'),
    check("recipes", "certbot and single sign-on", 'tests/system/run recipes "$FLOCKMQ"'),
    check("chart", "the Helm chart under a control plane", "tests/system/run chart"),
    check("alerts", "Prometheus fires each alert", 'tests/system/run alerts "$FLOCKMQ"'),
    check("stream-disk", "the disk use of a stream", 'scripts/benchmarks streams "$FLOCKMQ" --only disk'),
    check("sizes", "large tables", 'scripts/benchmarks sizes "$FLOCKMQ" --sessions 200000 --retained 1200000'),
    check("devices", "45,000 devices", 'scripts/benchmarks devices "$FLOCKMQ" --nodes 9 --devices 45000 --seconds 20'),
    load("routes", "ten million routes", 'scripts/benchmarks routes "$INSTALLED"'),
    load("dashboard", "the dashboard with 10,000 clients", 'FLOCKMQ="$INSTALLED" scripts/dashboard'),
    load("black-box", "the black box under faults", 'tests/system/run black-box "$INSTALLED"'),
    load("mosquitto-import", "imported configurations", 'tests/system/run compare-mosquitto "$INSTALLED"'),
    load("mosquitto-access", "imported access", 'tests/system/run mosquitto-access "$INSTALLED" --seeds 200'),
    load("mosquitto-takeover", "the takeover of a running broker", 'tests/system/run take-over-mosquitto "$INSTALLED"'),
    *(step for version in RELEASES for step in release(version)),
    *cells("faults", 5, "a fifth of the fault cells", FAULTS, f"build-{RELEASES[-1]}"),
    check(
        "build-seeded", "build a binary with seeded bugs", 'source scripts/features.bash; build_seeded "$TARGET_DIR"'
    ),
    *cells("controls", 2, "half of the controls of the fault harness", CONTROLS, "build-seeded"),
    *(step for arch in ("x86_64", "aarch64", "armv7") for step in packages(arch)),
    Step(
        "publish",
        "push images and chart to a registry",
        'tests/system/run publish "$CHECK_DIR/dist"',
        ("build-x86_64",),
    ),
    Step("soak", "a short soak test of the package", SOAK, ("setup", "build-x86_64")),
    rehearsal("readme", "the README's commands", 3),
    rehearsal("install", "the documented builds of the packages", 4),
    rehearsal("ci", "the workflow for pushes", 5),
    rehearsal("release", "the release workflow", 8),
    Step("sim-build", "build the optimised simulator", "FLOCKMQ_PROFILE=simulation scripts/simulate --seeds 0"),
    *simulations("gossip", "", 3000, 3),
    *simulations("copies", "--copies", 1000, 2),
    *simulations("raft", "--raft", 1000, 2),
    *simulations("streams", "--streams", 200, 1),
    *simulations("long-queues", "--long-queues", 60, 1),
    *simulations("partitions", "--partitions", 500, 1),
    *simulations("power-cuts", "--power-cuts", 500, 1),
    *simulations("replacements", "--replacements", 200, 1),
    *simulations("quiet", "--quiet", 1000, 1),
    *simulations("damage", "--one-fault --fault damage", 300, 1),
    *simulations("one-fault", "--one-fault", 3000, 4),
    *simulations("one-fault-raft", "--one-fault --raft", 1000, 2),
    *simulations("cuts", "--one-fault --cuts", 1000, 2),
    *simulations("cuts-raft", "--one-fault --cuts --raft", 300, 1),
    *simulations("refusals", "--one-fault --refusals", 500, 1),
    *simulations("refusals-cuts", "--one-fault --refusals --cuts", 300, 1),
    *simulations("10-nodes-cuts", "--one-fault --cuts --nodes 10", 60, 1),
    *simulations("10-nodes", "--one-fault --nodes 10", 340, 2),
    *simulations("20-nodes", "--one-fault --nodes 20", 68, 2),
    *simulations("10-nodes-raft", "--one-fault --raft --nodes 10", 68, 1),
    *simulations("10-nodes-copies", "--copies --nodes 10", 60, 1),
    simulation("seeded-bugs", "scripts/find-seeded-bugs"),
]
