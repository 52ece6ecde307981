"""A stand-in for the scheduler, the kubelet, the cluster's DNS and its Service proxy.

Each Pod runs as its specification says: with its user, variables, volumes, readiness probe and hook, in a root directory
without a shell, and in a network namespace with a new address. Resource limits, seccomp and the other probes are left
out, and a container that ends by itself is a failure.
"""

import base64
import http.client
import itertools
import os
import re
import shlex
import subprocess
import threading
import time
import traceback
from contextlib import suppress
from pathlib import Path
from typing import Any

from tests.harness import web
from tests.harness.checks import Failure
from tests.system.kubernetes.control_plane import BRIDGE, HOST, NETWORK, PORT, ControlPlane, run, wait

MACHINES = ["machine-a", "machine-b", "machine-c"]
ENTRYPOINT = "/usr/bin/flockmq"
# The directories of this machine that a dynamically linked program needs.
SHARED = ["/lib", "/lib64", "/usr/lib", "/proc"]
POLL_S = 0.5


class Pod:
    def __init__(self, kubelet: Kubelet, manifest: Any, number: int) -> None:
        self.kubelet, self.api, self.spec = kubelet, kubelet.plane.request, manifest["spec"]
        self.name: str = manifest["metadata"]["name"]
        self.namespace: str = manifest["metadata"]["namespace"]
        self.objects = f"/api/v1/namespaces/{self.namespace}"
        self.path = f"{self.objects}/pods/{self.name}"
        self.container, self.security = self.spec["containers"][0], self.spec["securityContext"]
        self.address, self.netns = f"{NETWORK}.{number}", f"pod{number}"
        self.ordinal = int(self.name.rpartition("-")[2])
        self.machine = MACHINES[self.ordinal % len(MACHINES)]
        self.root = kubelet.plane.directory / self.netns
        self.log = kubelet.plane.directory / f"{self.namespace}.{self.name}.{number}.log"
        self.mounts = {path: Path(path) for path in SHARED if Path(path).exists()}
        self.mounts |= {ENTRYPOINT: kubelet.program, "/dev/null": Path("/dev/null")}
        self.env = {"HOSTNAME": self.name, "KUBERNETES_SERVICE_HOST": HOST, "KUBERNETES_SERVICE_PORT": str(PORT)}
        self.deleted = threading.Event()
        self.started_at: float | None = None
        self.is_ready = self.is_gone = False
        self.write("/etc/nsswitch.conf", "hosts: files\n")
        self.write("/etc/host.conf", "multi on\n")

    def get(self, path: str, headers: dict[str, str] | None = None, port: str = "http") -> tuple[int, bytes]:
        number = next(it["containerPort"] for it in self.container["ports"] if it["name"] == port)
        return web.exchange(http.client.HTTPConnection(self.address, number, timeout=10), "GET", path, headers or {})

    def execute(self, *arguments: str, stdin: str = "") -> str:
        """Runs the program in the container, as `kubectl exec` does."""
        return run(*self.command(*arguments), stdin=stdin, env=self.env)

    def live(self) -> None:
        """Runs the Pod until it is deleted."""
        try:
            time.sleep(self.kubelet.start_delays_s.get(self.ordinal, 0))
            self.prepare()
            with self.log.open("wb") as log:
                process = subprocess.Popen(self.command(*self.container["args"]), env=self.env, stdout=log, stderr=log)
            self.started_at = time.monotonic()
            self.report(is_ready=False)
            while not self.deleted.wait(self.container["readinessProbe"]["periodSeconds"]):
                if process.poll() is not None:
                    raise Failure(f"ended by itself: {self.log.read_text()[-1000:]}")
                self.probe()
            self.stop(process)
        except Failure, OSError, LookupError, subprocess.SubprocessError:
            self.kubelet.failures.append(f"{self.log}: {traceback.format_exc()}")
        self.is_gone = True

    def prepare(self) -> None:
        self.api("POST", f"{self.path}/binding", {"metadata": {"name": self.name}, "target": {"name": self.machine}})
        link = f"link add name {self.netns} up master {BRIDGE} type veth peer name eth0 netns {self.netns}"
        run("ip", "-batch", "-", stdin=f"netns add {self.netns}\n{link}\n")
        inside = f"link set lo up\nlink set eth0 up\naddress add {self.address}/24 dev eth0\n"
        run("ip", "-netns", self.netns, "-batch", "-", stdin=inside)
        self.env["PATH"] = os.environ["PATH"]
        for variable in self.container["env"]:
            self.env[variable["name"]] = self.value_of(variable)
        volumes = {volume["name"]: volume for volume in self.spec["volumes"]}
        for mount in self.container["volumeMounts"]:
            self.mount(mount["mountPath"], volumes[mount["name"]])
        for path, source in self.mounts.items():
            self.write(f"{path}/.mount-point" if source.is_dir() else path, "")

    def value_of(self, variable: Any) -> str:
        match variable.get("valueFrom"):
            case {"fieldRef": {"fieldPath": field}}:
                return {"metadata.name": self.name, "status.podIP": self.address, "spec.nodeName": self.machine}[field]
            case {"configMapKeyRef": {"name": name, "key": key}}:
                return str(self.api("GET", f"{self.objects}/configmaps/{name}")["data"][key])
        return re.sub(r"\$\((\w+)\)", lambda found: self.env.get(found[1], found[0]), variable["value"])

    def mount(self, path: str, volume: Any) -> None:
        match volume:
            case {"configMap": {"name": name, "defaultMode": mode}}:
                for key, text in self.api("GET", f"{self.objects}/configmaps/{name}")["data"].items():
                    self.write(f"{path}/{key}", text, mode)
            case {"secret": {"secretName": name, "defaultMode": mode}}:
                for key, text in self.api("GET", f"{self.objects}/secrets/{name}")["data"].items():
                    self.write(f"{path}/{key}", base64.b64decode(text).decode(), mode)
            case {"projected": _}:
                account = f"{self.objects}/serviceaccounts/{self.spec['serviceAccountName']}"
                self.write(f"{path}/token", self.api("POST", f"{account}/token", {"spec": {}})["status"]["token"])
                self.write(f"{path}/ca.crt", self.kubelet.plane.authority.read_text())
                self.write(f"{path}/namespace", self.namespace)
            case _:
                name = self.netns if "emptyDir" in volume else volume["persistentVolumeClaim"]["claimName"]
                disk = self.mounts[path] = self.kubelet.plane.directory / f"{self.namespace}.{name}"
                (disk / "lost+found").mkdir(parents=True, exist_ok=True)
                run("chgrp", "-R", str(self.security["fsGroup"]), disk)
                run("chmod", "-R", "g+rwX", disk)

    def write(self, path: str, text: str, mode: int = 0o644) -> None:
        """Replaces a file of the container in one step."""
        draft = Path(f"{self.root}{path}.draft")
        draft.parent.mkdir(parents=True, exist_ok=True)
        draft.write_text(text)
        draft.chmod(mode)
        os.chown(draft, 0, self.security["fsGroup"])
        draft.replace(f"{self.root}{path}")

    def command(self, *arguments: str) -> list[str]:
        """The mounts exist only for this command, so removing the root directory reaches nothing through them."""
        steps = [["mount", "--rbind", str(source), f"{self.root}{path}"] for path, source in self.mounts.items()]
        user = "--userspec={runAsUser}:{runAsGroup} --groups={fsGroup}".format(**self.security).split()
        steps.append(["exec", "chroot", *user, str(self.root), ENTRYPOINT, *arguments])
        script = " && ".join(map(shlex.join, steps))
        return ["nsenter", f"--net=/run/netns/{self.netns}", "unshare", "--mount", "sh", "-c", script]

    def probe(self) -> None:
        probe, is_ready = self.container["readinessProbe"]["httpGet"], False
        with suppress(OSError):
            is_ready = self.get(probe["path"], port=probe["port"])[0] == 200
        if is_ready != self.is_ready:
            # While the API server is down, each probe tries again.
            with suppress(OSError):
                self.report(is_ready)

    def report(self, is_ready: bool) -> None:
        since = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
        ready = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": since}
        status = {"phase": "Running", "podIP": self.address, "podIPs": [{"ip": self.address}], "conditions": [ready]}
        self.api("PATCH", f"{self.path}/status", {"status": status})
        self.is_ready = is_ready

    def stop(self, process: subprocess.Popen[bytes]) -> None:
        pause = self.container["lifecycle"]["preStop"]["sleep"]["seconds"]
        time.sleep(pause + self.kubelet.stop_delays_s.get(self.ordinal, 0))
        process.terminate()
        if code := process.wait(self.spec["terminationGracePeriodSeconds"] - pause):
            raise Failure(f"exit code {code} after SIGTERM: {self.log.read_text()[-1000:]}")
        run("ip", "netns", "delete", self.netns)
        wait("the Pod is removed", lambda: self.api("DELETE", self.path, {"gracePeriodSeconds": 0}))


class Kubelet:
    def __init__(self, plane: ControlPlane, program: Path) -> None:
        self.plane, self.program = plane, program
        self.pods: dict[str, Pod] = {}
        self.failures: list[str] = []
        # The ready addresses of each Service, by NAME.NAMESPACE.
        self.endpoints: dict[str, list[str]] = {}
        # The times by which Pods are late, by ordinal, as with slow machines or volumes.
        self.start_delays_s: dict[int, float] = {}
        self.stop_delays_s: dict[int, float] = {}
        self.numbers = itertools.count(2)
        for machine in MACHINES:
            plane.request("POST", "/api/v1/nodes", {"metadata": {"name": machine}})
        threading.Thread(target=self.follow, daemon=True).start()

    def pods_in(self, namespace: str) -> list[Pod]:
        if self.failures:
            raise Failure(self.failures[0])
        pods = [pod for pod in list(self.pods.values()) if pod.namespace == namespace and not pod.is_gone]
        return sorted(pods, key=lambda pod: pod.name)

    def follow(self) -> None:
        while True:
            # Pods and endpoints stay as they are while the API server is down.
            with suppress(OSError):
                self.follow_pods()
                self.follow_endpoints()
            time.sleep(POLL_S)

    def follow_pods(self) -> None:
        for manifest in self.plane.request("GET", "/api/v1/pods")["items"]:
            uid = manifest["metadata"]["uid"]
            if uid not in self.pods:
                self.pods[uid] = Pod(self, manifest, next(self.numbers))
                threading.Thread(target=self.pods[uid].live, daemon=True).start()
            if "deletionTimestamp" in manifest["metadata"]:
                self.pods[uid].deleted.set()

    def follow_endpoints(self) -> None:
        endpoints: dict[str, list[str]] = {}
        for item in self.plane.request("GET", "/apis/discovery.k8s.io/v1/endpointslices")["items"]:
            name = f"{item['metadata']['labels']['kubernetes.io/service-name']}.{item['metadata']['namespace']}"
            ready = [it["addresses"][0] for it in item["endpoints"] or [] if it["conditions"]["ready"]]
            endpoints.setdefault(name, []).extend(ready)
        self.endpoints = endpoints
        hosts = "".join(f"{it} {name}.svc.cluster.local\n" for name, ready in endpoints.items() for it in ready)
        for pod in self.pods.values():
            if not pod.is_gone:
                pod.write("/etc/hosts", f"127.0.0.1 localhost\n{hosts}")
