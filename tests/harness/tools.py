"""Installs the third-party programs that a system test needs."""

import os
import shutil
import subprocess
import sys

from tests.harness import ROOT


def skip(reason: str) -> None:
    print(f"SKIPPED: {reason}")
    sys.exit(0)


def need_debian(program: str, package: str) -> None:
    if shutil.which(program):
        return
    if os.geteuid() != 0 or not shutil.which("apt-get"):
        skip(f"{program} is missing; install the package {package}")
    install = ["apt-get", "install", "--yes", "--quiet", "--no-install-recommends", package]
    subprocess.run(install, check=True, env=os.environ | {"DEBIAN_FRONTEND": "noninteractive"})


def need_conda(program: str, package: str) -> None:
    """Installs the package from conda-forge below target/tools, and adds it to PATH."""
    prefix = ROOT / "target/tools" / package.replace("=", "-")
    os.environ["PATH"] = f"{prefix}/bin:{os.environ['PATH']}"
    if (prefix / "bin" / program).exists():
        return
    if not (installer := shutil.which("micromamba") or shutil.which("conda")):
        return skip(f"{program} comes from conda-forge, and neither micromamba nor conda is installed")
    options = ["--yes", "--quiet", "--prefix", str(prefix), "--override-channels", "-c", "conda-forge"]
    subprocess.run([installer, "create", *options, package], check=True)


def isolate(*namespaces: str) -> None:
    """Restarts this script in new namespaces, such as "--net", and returns there with loopback up."""
    if os.environ.get("IS_ISOLATED"):
        subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    elif subprocess.call(["unshare", *namespaces, "true"], stderr=subprocess.DEVNULL):
        skip("this check needs root, with the right to create namespaces")
    else:
        # No proxy is reachable from there, and no setting of the caller's nodes applies.
        env = {key: value for key, value in os.environ.items() if not key.lower().endswith("_proxy")}
        env = {key: value for key, value in env.items() if not key.startswith("FLOCKMQ")} | {"IS_ISOLATED": "1"}
        os.execvpe("unshare", ["unshare", *namespaces, *sys.orig_argv], env)
