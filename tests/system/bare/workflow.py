"""Runs the jobs of a GitHub workflow, each on a new bare machine. Every action that a job uses has a stand-in here."""

import itertools
import json
import shutil
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from tests.harness import ROOT, tools
from tests.harness.checks import Failure, expect
from tests.system.bare.expressions import Context, evaluate, expand
from tests.system.bare.machine import CHECKOUT, DIRECTORY, Machine

Yaml = dict[str, Any]
Inputs = dict[str, str]
# Kept between runs, so that a later job can be repeated alone.
ARTIFACTS = DIRECTORY / "artifacts"
# The owner of the checkout on GitHub's runners. A job in a container runs as root.
RUNNER_USER = 1001


def read_workflow(name: str) -> Yaml:
    # The harness needs no Python package, so Debian's interpreter converts the file.
    tools.need_debian_file("/usr/lib/python3/dist-packages/yaml", "python3-yaml")
    convert = "import json, sys, yaml; json.dump(yaml.safe_load(sys.stdin), sys.stdout)"
    text = (ROOT / ".github/workflows" / name).read_text()
    workflow: Yaml = json.loads(subprocess.check_output(["/usr/bin/python3", "-c", convert], input=text, text=True))
    expect(f"the shell of {name}", workflow["defaults"]["run"]["shell"], "bash")
    return workflow


def matrix(job: Yaml) -> Iterator[Context]:
    """Yields the context of each run of a job."""
    axes = job.get("strategy", {}).get("matrix", {})
    for values in itertools.product(*axes.values()):
        yield {f"matrix.{name}": value for name, value in zip(axes, values)}


class Job:
    """One run of a job."""

    def __init__(self, machine: Machine, context: Context) -> None:
        self.machine = machine
        self.context = dict(context)
        # The digest of each file or image whose provenance the job attests, by its name.
        self.attested: dict[str, str] = {}
        self.actions: dict[str, Callable[[Inputs], None]] = {
            "actions/attest": self.attest,
            "actions/checkout": self.checkout,
            "actions/download-artifact": self.download_artifact,
            "actions/setup-node": self.setup_node,
            "actions/setup-python": self.setup_python,
            "actions/upload-artifact": self.upload_artifact,
            "azure/setup-helm": self.setup_helm,
        }

    def run(self, job: Yaml) -> None:
        variables = self.expand_all(job.get("env", {}))
        self.context |= {f"env.{name}": value for name, value in variables.items()}
        self.machine.environment |= variables | {"CI": "true", "GITHUB_REF_NAME": self.context["github.ref_name"]}
        for step in job["steps"]:
            if "if" in step and not evaluate(step["if"], self.context):
                raise Failure(f"the rehearsal must run every step, but this condition is false: {step['if']}")
            if "run" in step:
                self.run_script(step)
            elif action := self.actions.get(step["uses"].partition("@")[0]):
                print(f"==> a stand-in for {step['uses']}", flush=True)
                action(self.expand_all(step.get("with", {})))
            else:
                raise Failure(f"the rehearsal has no stand-in for {step['uses']}")

    def expand_all(self, values: Yaml) -> dict[str, str]:
        return {name: expand(value, self.context) for name, value in values.items()}

    def run_script(self, step: Yaml) -> None:
        outputs = "/run/outputs"
        self.machine.write(outputs, "")
        variables = self.expand_all(step.get("env", {})) | {"GITHUB_OUTPUT": outputs}
        self.machine.run(expand(step["run"], self.context), variables)
        for line in self.machine.path(outputs).read_text().splitlines():
            name, value = line.split("=", 1)
            self.context[f"steps.{step.get('id')}.outputs.{name}"] = value

    def checkout(self, _: Inputs) -> None:
        self.machine.run(f"chown --recursive {RUNNER_USER} {CHECKOUT}")

    def setup_node(self, inputs: Inputs) -> None:
        self.lend_tool("node", f"nodejs={inputs['node-version']}")

    def setup_python(self, inputs: Inputs) -> None:
        version = self.machine.path(f"{CHECKOUT}/{inputs['python-version-file']}").read_text().strip()
        self.lend_tool("python3", f"python={version}")

    def setup_helm(self, inputs: Inputs) -> None:
        self.lend_tool("helm", f"kubernetes-helm={inputs['version'].removeprefix('v')}")

    def lend_tool(self, program: str, package: str) -> None:
        """Gives the machine that version from conda-forge. The package's other programs stay out of PATH."""
        prefix = tools.need_conda(program, package).parent
        shutil.copytree(prefix, self.machine.path(f"/opt/{program}"), symlinks=True)
        for command in (program, "npm", "npx"):
            if (prefix / "bin" / command).exists():
                self.machine.path(f"/usr/local/bin/{command}").symlink_to(f"/opt/{program}/bin/{command}")

    def upload_artifact(self, inputs: Inputs) -> None:
        artifact = ARTIFACTS / inputs["name"]
        shutil.rmtree(artifact, ignore_errors=True)
        shutil.copytree(self.machine.path(inputs["path"]), artifact)

    def download_artifact(self, inputs: Inputs) -> None:
        for artifact in ARTIFACTS.iterdir():
            shutil.copytree(artifact, self.machine.path(inputs["path"]), dirs_exist_ok=True)

    def attest(self, inputs: Inputs) -> None:
        if "subject-checksums" in inputs:
            self.attested |= read_checksums(self.machine.path(inputs["subject-checksums"]))
        else:
            self.attested[inputs["subject-name"]] = inputs["subject-digest"]


def read_checksums(file: Path) -> dict[str, str]:
    return {name: digest for digest, name in map(str.split, file.read_text().splitlines())}
