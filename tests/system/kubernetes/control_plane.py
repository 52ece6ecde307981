"""A real Kubernetes control plane on a private bridge: etcd, the API server and the controller manager."""

import http.client
import json
import secrets
import ssl
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Any

from tests.harness import checks, web
from tests.harness.checks import Failure

PACKAGES = ["kubernetes-server=1.34", "kubernetes-client=1.34", "kubernetes-helm", "etcd"]
CONTROLLERS = "statefulset,endpointslice,serviceaccount,disruption,garbagecollector,root-ca-cert-publisher"
# EndpointSlices refuse loopback addresses. This network is reserved for documentation.
NETWORK = "192.0.2"
HOST, PORT = f"{NETWORK}.1", 6443
BRIDGE = "pods"
ETCD, ETCD_PEER = "http://127.0.0.1:2379", "http://127.0.0.1:2380"
TIMEOUT_S = 300


def run(*command: str | Path, stdin: str = "", env: dict[str, str] | None = None) -> str:
    """Returns the output of a command that must succeed."""
    done = subprocess.run(
        command, check=False, input=stdin, env=env, capture_output=True, text=True, timeout=2 * TIMEOUT_S
    )
    if done.returncode:
        raise Failure(f"{' '.join(map(str, command))[-200:]}: {done.stdout}{done.stderr}")
    return done.stdout


def wait(what: str, is_done: Callable[[], object], timeout_s: float = TIMEOUT_S) -> None:
    checks.wait(is_done, timeout_s, pause_s=0.25, goal=what)


class ControlPlane:
    """The caller provides network and PID namespaces of its own. The servers end with those."""

    def __init__(self, programs: Path, directory: Path) -> None:
        self.programs, self.directory, self.token = programs, directory, secrets.token_hex(16)
        self.authority = directory / "certs/apiserver.crt"
        self.servers: dict[str, subprocess.Popen[bytes]] = {}
        self.env = {"HOME": str(directory), "KUBECONFIG": str(directory / "kubeconfig")}

    def start(self) -> None:
        links = f"link set lo up\nlink add name {BRIDGE} address 02:00:00:00:00:01 up type bridge\n"
        run("ip", "-batch", "-", stdin=f"{links}address add {HOST}/24 dev {BRIDGE}\n")
        run("openssl", "genrsa", "-out", self.directory / "accounts.key", "2048")
        (self.directory / "tokens.csv").write_text(f"{self.token},admin,1,system:masters\n")
        cluster = {"server": f"https://{HOST}:{PORT}", "certificate-authority": str(self.authority)}
        config = {
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "admin", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "admin"}}],
            "current-context": "test",
        }
        (self.directory / "kubeconfig").write_text(json.dumps(config))
        self.spawn(
            "etcd",
            f"--data-dir etcd --listen-client-urls {ETCD} --advertise-client-urls {ETCD} "
            f"--listen-peer-urls {ETCD_PEER} --initial-advertise-peer-urls {ETCD_PEER} "
            f"--initial-cluster default={ETCD_PEER}",
        )
        self.start_api()

    def start_api(self) -> None:
        """Starts the API server, and then the controllers."""
        self.spawn(
            "kube-apiserver",
            f"--etcd-servers {ETCD} --bind-address {HOST} --advertise-address {HOST} --secure-port {PORT} "
            "--endpoint-reconciler-type none --cert-dir certs --token-auth-file tokens.csv --authorization-mode RBAC "
            "--service-account-key-file accounts.key --service-account-signing-key-file accounts.key "
            "--service-account-issuer https://flock.test --service-cluster-ip-range 10.96.0.0/24",
        )
        wait("the API server is ready", lambda: self.request("GET", "/readyz"))
        self.spawn(
            "kube-controller-manager",
            "--kubeconfig kubeconfig --secure-port 0 --leader-elect=false --root-ca-file certs/apiserver.crt "
            f"--controllers {CONTROLLERS}",
        )

    def kill_api(self) -> None:
        for name in ("kube-controller-manager", "kube-apiserver"):
            self.servers[name].kill()
            self.servers[name].wait()

    def spawn(self, name: str, flags: str) -> None:
        with (self.directory / f"{name}.log").open("ab") as log:
            command = [str(self.programs / name), *flags.split()]
            self.servers[name] = subprocess.Popen(command, cwd=self.directory, env=self.env, stdout=log, stderr=log)

    def request(self, method: str, path: str, body: object = None) -> Any:
        context = ssl.create_default_context(cafile=self.authority)
        connection = http.client.HTTPSConnection(HOST, PORT, context=context, timeout=30)
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": kind}
        status, answer = web.exchange(connection, method, path, headers, body)
        if status >= 300:
            raise ConnectionError(f"{method} {path}: {status} {answer[:300]!r}")
        return json.loads(answer) if answer.startswith(b"{") else answer

    def tool(self, name: str, *arguments: str | Path, stdin: str = "") -> str:
        """Runs helm or kubectl against this control plane only."""
        return run(self.programs / name, *arguments, stdin=stdin, env=self.env)
