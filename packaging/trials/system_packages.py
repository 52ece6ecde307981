"""The life of a .deb and an .rpm, in an overlay of this system."""

import re
import socket
from pathlib import Path

from sandbox import (
    PATIENCE,
    PHONE,
    SOURCE,
    Package,
    Process,
    bind,
    check_messages,
    overlay,
    run,
    start,
    stop,
    store_messages,
    wait_until,
)

UNIT = "lib/systemd/system/flockmq.service"
CONFIG = "etc/flockmq/flockmq.toml"
DATA = "var/lib/flockmq"
DPKG_INSTALL = ["dpkg", "--install", "--no-triggers", "--force-architecture", "--path-include=*"]


COMPANIONS = (
    "doc/flockmq/manual/index.html",
    "doc/flockmq/THIRD-PARTY-LICENSES",
    "flockmq/haproxy.cfg",
    "flockmq/prometheus/alerts.yml",
    "flockmq/grafana/flockmq.json",
)


class Service:
    """Stands in for systemd: runs the unit's commands as its user and awaits notifications. It applies no hardening."""

    def __init__(self, package: Package, root: Path) -> None:
        self.package, self.root = package, root
        self.socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self.socket.bind(str(root / "run/notify"))
        self.socket.settimeout(1)
        (root / "run/notify").chmod(0o666)

    def values(self, key: str) -> list[str]:
        return re.findall(f"^{key}=(.*)", (self.root / UNIT).read_text(), re.MULTILINE)

    def command(self, line: str) -> list[str]:
        (user,), (group,), (directory,) = map(self.values, ("User", "Group", "WorkingDirectory"))
        emulator = self.package.emulator if line.startswith("/usr/bin/flockmq") else []
        enter = ["chroot", f"--userspec={user}:{group}", str(self.root), "env", "-C", directory]
        return [*enter, "NOTIFY_SOCKET=/run/notify", *emulator, *line.split()]

    def says_ready(self) -> bool:
        try:
            return b"READY=1" in self.socket.recv(4096)
        except TimeoutError:
            return False

    def start(self) -> Process:
        node = start(*self.command(*self.values("ExecStart")))
        wait_until(node, self.says_ready)
        return node

    def reload(self, node: Process) -> None:
        for line in self.values("ExecReload"):
            run(*self.command(line.replace("$MAINPID", str(node.pid))))
        wait_until(node, self.says_ready)


def install(root: Path, installer: list[str], file: Path) -> None:
    bind(file, root, f"/run/{file.name}")
    run("chroot", root, *installer, f"/run/{file.name}")


def dpkg_installer(package: Package) -> list[str]:
    # This system has the dependencies only for its own architecture.
    return DPKG_INSTALL + (["--force-depends"] if package.emulator else [])


def install_serve_and_upgrade(package: Package, kind: str, installer: list[str]) -> Path:
    root = overlay("system")
    install(root, installer, package.file)
    for file in ("man/man1/flockmq-serve.1.gz", "bash-completion/completions/flockmq", *COMPANIONS):
        assert (root / "usr/share" / file).stat().st_size > 0
    service = Service(package, root)
    flockmq = ["chroot", str(root), *package.emulator, "/usr/bin/flockmq"]
    node = service.start()
    run(*flockmq, "users", "add", "phone", stdin=PHONE[-1])
    store_messages()

    edited = (root / CONFIG).read_text() + "[delayed]\nmax_seconds = 424242\n"
    (root / CONFIG).write_text(edited)
    run(*flockmq, "passwd", "/etc/flockmq/passwords", "lamp", stdin="made-up")
    service.reload(node)
    assert "424242" in run(*flockmq, "config", "show")

    options = ["--fast", "--arch", package.arch, "--revision", "9999", "--dist", "next"]
    installed = ["--program", str(root / "usr/bin/flockmq"), "--documents", str(root / "usr/share/doc/flockmq")]
    run(SOURCE / "packaging/make", *options, *installed, kind)
    install(root, installer, next(Path("next").iterdir()))
    stop(node)
    node = service.start()
    assert (root / CONFIG).read_text() == edited
    check_messages()
    run("mosquitto_pub", "-u", "lamp", "-P", "made-up", "-t", "hello", "-n")
    stop(node)
    owners = run("chroot", root, "stat", "-c", "%U:%G:%a", "/etc/flockmq", f"/{DATA}").split()
    assert owners == ["root:flockmq:750", "flockmq:flockmq:750"], owners
    return root


def try_deb(package: Package) -> None:
    root = install_serve_and_upgrade(package, "deb", dpkg_installer(package))
    enabled = root / "etc/systemd/system/multi-user.target.wants/flockmq.service"
    assert enabled.is_symlink()
    run("chroot", root, "dpkg", "--no-triggers", "--remove", "flockmq")
    assert (root / CONFIG).exists() and (root / DATA / "identity.json").exists()
    run("chroot", root, "dpkg", "--no-triggers", "--purge", "flockmq")
    left = [path for path in ("usr/bin/flockmq", "etc/flockmq", UNIT, DATA) if (root / path).exists()]
    assert not left and not enabled.is_symlink(), left


def try_rpm(package: Package) -> None:
    # On Debian, rpm knows none of the installed packages.
    rpm = ["rpm", "--dbpath", "/run/rpm", "--nodeps"]
    root = install_serve_and_upgrade(package, "rpm", [*rpm, "--upgrade", "--ignorearch"])
    run("chroot", root, *rpm, "--erase", "flockmq")
    assert not (root / "usr/bin/flockmq").exists()
    assert (root / f"{CONFIG}.rpmsave").exists() and (root / DATA / "identity.json").exists()


def lint_deb(package: Package) -> None:
    root = overlay("system")
    install(root, dpkg_installer(package), package.file)
    run("chroot", root, "systemd-analyze", "verify", "--recursive-errors=no", f"/{UNIT}")
    exposure = run("chroot", root, "systemd-analyze", "security", "--offline=yes", "--threshold=20", f"/{UNIT}")
    print(exposure.splitlines()[-1])
    # The maintainer's address is a local one unless MAINTAINER is set.
    lintian = start(
        "lintian",
        "--allow-root",
        "--fail-on=error,warning",
        "--suppress-tags=bogus-mail-host,bogus-mail-host-in-debian-changelog",
        package.file,
    )
    assert lintian.wait(5 * PATIENCE) == 0
