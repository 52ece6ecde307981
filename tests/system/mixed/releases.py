"""The releases, and the builds of their binaries."""

import os
import shutil
import subprocess
from typing import NamedTuple

from tests.harness import ROOT, TARGET


class Release(NamedTuple):
    commit: str
    # "redis" is gossip mode with the old node's store in Redis.
    setups: tuple[str, ...]
    # The Cargo features that those setups need.
    features: str = ""
    has_users: bool = True
    # Streams, bridges and backups came in the same release.
    has_streams: bool = True
    # So did the cluster-wide configuration and commands, imported users, dead letters and the overflow of spools.
    has_cluster_config: bool = True
    # What --version prints, if that is not the release's version.
    reported_version: str = ""


RELEASES = {
    "0.1.0": Release("325ddfb", ("gossip",), has_users=False, has_streams=False, has_cluster_config=False),
    "0.2.0": Release(
        "b65cb55", ("gossip", "raft"), has_streams=False, has_cluster_config=False, reported_version="0.1.0"
    ),
    "0.3.0": Release("9cad28c", ("gossip", "raft", "redis"), "raft,redis", has_cluster_config=False),
    "0.4.0": Release("2503cd2", ("gossip", "raft", "redis"), "raft,redis"),
}


def build_release(version: str) -> str:
    """Returns target/released/VERSION/flockmq, which is built if it is missing. An interrupted build resumes."""
    release, binary = RELEASES[version], ROOT / "target" / "released" / version / "flockmq"
    if binary.exists():
        return str(binary)
    source = binary.with_name("source")
    source.mkdir(parents=True, exist_ok=True)
    # The files get the commit's time, so unpacking them again rebuilds nothing. Today's toolchain builds them.
    archive = subprocess.check_output(["git", "archive", release.commit], cwd=ROOT)
    subprocess.run(["tar", "-xf", "-", "--exclude=rust-toolchain.toml"], input=archive, cwd=source, check=True)
    command = ["cargo", "build", "--locked", "--bin", "flockmq", "--target-dir", "target"]
    # This drops jemalloc from 0.3.0 on. Before that it is not optional.
    features = ["--no-default-features", "--features", release.features]
    environment = os.environ | {"CARGO_INCREMENTAL": "0", "CARGO_PROFILE_DEV_DEBUG": "false"}
    subprocess.run(command + features, cwd=source, env=environment, check=True)
    (source / "target" / "debug" / "flockmq").rename(binary)
    shutil.rmtree(source)
    return str(binary)


def build_current() -> str:
    """Builds with the options of the tests, so that both share one build."""
    subprocess.run(["bash", "-ec", "source scripts/features.bash; build_program"], cwd=ROOT, check=True)
    return str(ROOT / TARGET / "debug" / "flockmq")
