"""Runs the Helm chart under a real Kubernetes control plane, with persistent clients under load.

    tests/system/run chart [CASE...]

The cases are values, gossip-dns, gossip-k8s, raft-dns and raft-k8s; all run by default. The program is $FLOCKMQ, or
target/debug/flockmq. The script needs root, for namespaces from which no network can be reached. It installs its
servers from conda-forge below target/tools, and leaves its logs in target/check-chart.
"""

import base64
import json
import os
import shutil
import ssl
import sys
import time
from pathlib import Path
from typing import Any

from tests.harness import ROOT, certificates, script, tools, web
from tests.harness.checks import Failure, expect
from tests.harness.client import Client, dial
from tests.system.kubernetes.control_plane import PACKAGES, ControlPlane, run, wait
from tests.system.kubernetes.kubelet import Kubelet, Pod
from tests.system.kubernetes.steady_load import PASSWORD, USER, Load

CHART = ROOT / "packaging/helm/flockmq"
CASES = ["values", "gossip-dns", "gossip-k8s", "raft-dns", "raft-k8s"]
# The script becomes the first process of its namespaces, so everything that it starts ends with it.
NAMESPACES = ("--net", "--pid", "--mount-proc", "--kill-child")


class Release:
    """One installation of the chart, in a namespace that enforces the restricted Pod Security Standard."""

    def __init__(self, kubelet: Kubelet, namespace: str) -> None:
        self.kubelet, self.plane, self.namespace = kubelet, kubelet.plane, namespace
        self.values: dict[str, Any] = {}
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        self.plane.request("POST", "/api/v1/namespaces", {"metadata": {"name": namespace, "labels": labels}})

    def apply(self, **values: Any) -> None:
        self.values |= values
        arguments = ["--install", "--namespace", self.namespace, "--values", "-"]
        self.plane.tool("helm", "upgrade", "flockmq", CHART, *arguments, stdin=json.dumps(self.values))

    def kubectl(self, *arguments: str) -> None:
        self.plane.tool("kubectl", "--namespace", self.namespace, *arguments)

    def uninstall(self) -> None:
        self.plane.tool("helm", "uninstall", "flockmq", "--namespace", self.namespace)
        wait("the pods are gone", lambda: not self.pods())

    def pods(self) -> list[Pod]:
        return self.kubelet.pods_in(self.namespace)

    def bearer(self, key: str) -> dict[str, str]:
        name = self.values.get("existingSecret", "flockmq")
        data = self.plane.request("GET", f"/api/v1/namespaces/{self.namespace}/secrets/{name}")["data"]
        return {"Authorization": f"Bearer {base64.b64decode(data[key]).decode().strip()}"}

    def settle(self, count: int, replaced: list[Pod]) -> float:
        """Waits for so many ready pods that agree. Returns the seconds from the last start to the agreement."""
        login = self.bearer("api-token")

        def have_started() -> bool:
            return len(self.pods()) == count and all(pod.started_at and pod not in replaced for pod in self.pods())

        def agrees(pod: Pod) -> bool:
            status = json.loads(pod.get("/api/v1/cluster", login)[1])
            live = sorted(node["name"] for node in status.get("nodes", []) if node["state"] == "live")
            return live == [it.name for it in self.pods()] and bool(status["ready"] and status["converged"])

        def has_copy_elsewhere(pod: Pod) -> bool:
            status = json.loads(pod.get("/api/v1/cluster", login)[1])
            full = {it["id"] for it in status["copies"]["standbys"] if it["state"] == "full"}
            names = {node["name"] for node in status["nodes"] if node["id"] in full}
            return any(other.name in names and other.machine != pod.machine for other in self.pods())

        def voters() -> list[bool]:
            nodes = json.loads(self.pods()[0].get("/api/v1/cluster/raft", login)[1])["nodes"]
            return [node["is_linked"] for node in nodes if node["role"] == "voter"]

        wait(f"{count} pods have started", have_started)
        wait("the nodes agree", lambda: all(map(agrees, self.pods())))
        seconds = time.monotonic() - max(pod.started_at or 0 for pod in self.pods())
        wait("the pods are ready", lambda: all(pod.is_ready for pod in self.pods()))
        wait("the copies are on other machines", lambda: count == 1 or all(map(has_copy_elsewhere, self.pods())))
        if self.values.get("consistency") == "raft":
            wait("only running nodes vote", lambda: voters() == [True] * (count - 1 + count % 2))
        return seconds


def check_logins(release: Release) -> None:
    pod, host = release.pods()[0], {"Host": f"flockmq.{release.namespace}.svc:8080"}
    with dial(1883, pod.address, 30) as stream:
        expect("the answer to an anonymous client", Client(stream).connect("stranger", clean=False), 5)
    expect("the API without a login", pod.get("/api/v1/clients")[0], 401)
    expect("readiness by the Service's name", pod.get("/health/ready", host)[0], 200)
    expect("metrics with their token", pod.get("/metrics", host | release.bearer("metrics-token"))[0], 200)
    pair = release.bearer("api-token")["Authorization"].replace("Bearer ", "token:")
    browser = {"Host": "localhost:8080", "Authorization": f"Basic {base64.b64encode(pair.encode()).decode()}"}
    expect("the dashboard with the token as its password", pod.get("/", browser)[0], 200)
    has_token = (pod.root / "var/run/secrets/kubernetes.io").exists()
    expect("access to the Kubernetes API", has_token, release.values["discovery"] == "k8s")


def check_api_outage(release: Release, load: Load) -> None:
    login = release.bearer("api-token")

    def seed_errors(pod: Pod) -> float:
        return web.metric(pod.get("/metrics", login)[1].decode(), "cluster_seed_errors_total")

    before = {pod: seed_errors(pod) for pod in release.pods()}
    release.plane.kill_api()
    wait("each node misses the API server twice", lambda: all(n + 2 <= seed_errors(it) for it, n in before.items()))
    print(f"{release.namespace}, API server down: {load.verify()}", flush=True)
    for pod in before:
        pod.execute("cluster", "wait", "--converged", "--ready", "--nodes", str(len(before)), "--timeout", "60")
    release.plane.start_api()


def check_life(release: Release, consistency: str, discovery: str) -> None:
    release.apply(consistency=consistency, discovery=discovery)
    print(f"{release.namespace}, install: agreed {release.settle(3, []):.1f} s after the last start", flush=True)
    check_logins(release)
    token, pods = release.bearer("api-token"), release.pods()
    pods[0].execute("users", "add", USER, stdin=f"{PASSWORD}\n")
    load = Load(lambda: release.kubelet.endpoints.get(f"flockmq.{release.namespace}", []))
    load.verify()

    def finish(step: str, count: int, replaced: list[Pod]) -> list[Pod]:
        seconds = release.settle(count, replaced)
        outcome, now = load.verify(), release.pods()
        expect("pods that were stopped needlessly", [it.name for it in pods[:count] if it not in replaced + now], [])
        agreed = f"agreed {seconds:.1f} s after the last start; " if len(pods) <= count else ""
        print(f"{release.namespace}, {step}: {agreed}{outcome}", flush=True)
        return now

    if discovery == "k8s":
        check_api_outage(release, load)
        release.kubectl("delete", "pod", pods[1].name, "--wait=false")
        pods = finish("one pod moves", 3, [pods[1]])
    release.apply(config="[cluster]\ndrain_rate = 400\n")
    pods = finish("rolling update", 3, pods)
    for count in (5, 2, 3):
        release.apply(replicas=count)
        pods = finish(f"scale to {count}", count, [])
    release.kubectl("delete", "pods", "--all", "--wait=false")
    pods = finish("all pods deleted", 3, pods)
    # The pod that stops first, and has no sessions any more, runs alone for a while.
    release.kubelet.stop_delays_s, release.kubelet.start_delays_s = {1: 3, 2: 6}, {0: 10, 1: 18, 2: 18}
    release.kubectl("delete", "pods", "--all", "--wait=false")
    finish("all pods deleted, some late", 3, pods)
    release.kubelet.stop_delays_s, release.kubelet.start_delays_s = {}, {}
    expect("the token has outlived the upgrades", release.bearer("api-token") == token, True)
    load.stopped.set()


def check_refusals(plane: ControlPlane) -> None:
    plane.tool("helm", "lint", "--strict", CHART, "--set", "serviceMonitor.enabled=true,service.type=LoadBalancer")
    for values, reason in [
        ("replica=3", "replica"),
        ("discovery=etcd", "discovery"),
        ("drainTimeout=60", "drainTimeout"),
        ("consistency=raft,persistence.enabled=false", "voters must keep their logs"),
        ("tcp.enabled=false", "no client could connect"),
    ]:
        try:
            plane.tool("helm", "template", CHART, "--set", values)
        except Failure as refusal:
            if reason not in str(refusal).partition("Error")[2]:
                raise
        else:
            raise Failure(f"the chart accepts {values}")


def check_values(release: Release) -> None:
    """Runs one pod without a volume, with TLS, the user's own Secret, and settings in `config` and `env`."""
    check_refusals(release.plane)
    cert, key = release.plane.directory / "tls.crt", release.plane.directory / "tls.key"
    certificates.self_signed(key, cert, "flock.test", "DNS:flock.test")
    release.kubectl("create", "secret", "tls", "certificate", f"--cert={cert}", f"--key={key}")
    keys = [f"cluster-secret={os.urandom(16).hex()}", f"api-token={os.urandom(16).hex()}", "api-users="]
    release.kubectl("create", "secret", "generic", "own", *(f"--from-literal={it}" for it in keys))
    release.apply(
        replicas=1,
        existingSecret="own",
        persistence={"enabled": False},
        tcp={"enabled": False},
        tls={"secretName": "certificate", "config": 'tls.min_version = "1.3"'},
        drainTimeout="2m",
        config='durability = "async"\r\n[auth]\r\nallow_anonymous = true',
        env={"FLOCKMQ__NODE__ZONE": "cellar", "FLOCKMQ__RETAINED__MAX_MESSAGES": 12345678},
    )
    release.settle(1, [])
    pod = release.pods()[0]
    expect("the grace period", pod.spec["terminationGracePeriodSeconds"], 150)
    shown = pod.execute("config", "show")
    expect("values that are not in force", [it for it in ("cellar", "12345678", "async") if it not in shown], [])
    context = ssl.create_default_context(cafile=cert)
    with context.wrap_socket(dial(8883, pod.address, 30), server_hostname="flock.test") as stream:
        expect("the answer to an anonymous client over TLS", Client(stream).connect("guest", clean=False), 0)
    release.kubectl("scale", "statefulset/flockmq", "--replicas=2")
    release.settle(2, [])
    print("values: as documented", flush=True)


def main() -> None:
    parser = script.parser(__doc__, takes_program=False)
    parser.add_argument("cases", nargs="*")
    cases = list(dict.fromkeys(parser.parse_args().cases)) or CASES
    if not set(cases) <= set(CASES):
        parser.error(f"the cases are {', '.join(CASES)}")
    program = Path(os.environ.get("FLOCKMQ", ROOT / "target/debug/flockmq")).resolve()
    if not program.is_file():
        raise Failure(f"there is no program {program}: build it, or set FLOCKMQ")
    servers = tools.need_conda("kube-apiserver", *PACKAGES)
    tools.isolate(*NAMESPACES)
    expect("the process ID in the new namespaces", os.getpid(), 1)
    os.umask(0o022)
    run("mount", "-t", "tmpfs", "tmpfs", "/run")
    directory = ROOT / "target/check-chart"
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir(parents=True)
    plane = ControlPlane(servers, directory)
    plane.start()
    kubelet = Kubelet(plane, program)
    for case in cases:
        release = Release(kubelet, case)
        if case == "values":
            check_values(release)
        else:
            check_life(release, *case.split("-"))
        release.uninstall()


if __name__ == "__main__":
    try:
        script.run(main)
    except Failure as failure:
        sys.exit(f"chart: {failure}")
