"""A place where the manual's commands run: Kubernetes, MinIO, and an operator's shell."""

import os
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

from harness import programs
from harness.errors import Failure
from harness.programs import ROOT
from harness.web import Address
from harness.workspace import Workspace
from machines.cluster import STORE_KEY, STORE_PORT, STORE_SECRET, manual
from machines.network import HOST

from kube.control_plane import TOOLS, ControlPlane

PAGE, CHART, IMAGE = "kubernetes.md", "cmd/tako/package/helm", "registry.example/tako"
# The tag of the image in the manual.
VERSION: str = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
ENDPOINT = f"http://{HOST}:{STORE_PORT}"
COMMAND_SECONDS_MAX = 1_200


class Site:
    def __init__(self, workspace: Workspace) -> None:
        self.workspace, self.api = workspace, ControlPlane(workspace)
        self.home, self.bucket = workspace.folder / "operator", workspace.folder / "store/bucket"
        (self.home / "bin").mkdir(parents=True)
        shutil.copytree(ROOT / CHART, self.home / CHART)
        (self.home / "bin/tako").symlink_to(workspace.programs.tako().resolve())
        self.variables = {
            "PATH": f"{self.home}/bin:{TOOLS.resolve()}:{os.environ['PATH']}",
            "HOME": str(self.home),
            "PYTHONPATH": os.environ["PYTHONPATH"],
            "KUBECONFIG": str(self.api.write_kubeconfig("operator/kubeconfig", self.api.tls / "ca.pem")),
            "TEST_API_AUTHORITY": str(self.api.tls / "ca.pem"),
        }

    def start_store(self) -> None:
        self.bucket.mkdir(parents=True)
        variables = {"MINIO_ROOT_USER": STORE_KEY, "MINIO_ROOT_PASSWORD": STORE_SECRET, "MINIO_CI_CD": "on"}
        variables |= {"MINIO_BROWSER": "off", "MINIO_UPDATE": "off"}
        options = ["server", "--quiet", "--address", f"{HOST}:{STORE_PORT}", self.bucket.parent]
        minio = self.workspace.start("minio", programs.minio(), *options, variables=variables)
        minio.wait_for_answer(Address(STORE_PORT, HOST), "/minio/health/cluster")

    def use_stand_in_kubectl(self) -> None:
        command = self.home / "bin/kubectl"
        command.write_text(f'#!/bin/sh\nexec {sys.executable} -m kube.kubectl "$@"\n')
        command.chmod(0o755)

    def attempt(self, script: str) -> tuple[int, str]:
        """Runs a script of bash. Returns its exit code, and both of its outputs as one."""
        # A file, because a command in the background would keep a pipe open.
        output: Path = self.home.parent / "operator.log"
        with output.open("ab") as file:
            start = file.tell()
            code = subprocess.run(
                ["bash", "-euo", "pipefail", "-c", script],
                check=False,
                cwd=self.home,
                env=self.variables,
                stdin=subprocess.DEVNULL,
                stdout=file,
                stderr=file,
                timeout=COMMAND_SECONDS_MAX,
            ).returncode
        return code, output.read_bytes()[start:].decode(errors="replace")

    def run(self, script: str) -> str:
        code, said = self.attempt(script)
        if code:
            raise Failure(f"this ended with exit code {code}:\n{script}\n{said[-3000:]}")
        return said

    def refused(self, script: str, cause: str) -> None:
        code, said = self.attempt(script)
        if not code or cause not in said:
            raise Failure(f"this should fail with `{cause}`, and ended with {code}:\n{script}\n{said[-3000:]}")

    def make_secrets(self) -> None:
        """As the manual says. The API server then admits only pods of the standard `restricted`."""
        keys = {"KEY_ID=…": f"KEY_ID={STORE_KEY}", "ACCESS_KEY=…": f"ACCESS_KEY={STORE_SECRET}"}
        self.run(manual(PAGE, "kubectl create namespace", keys))
        self.run("kubectl label namespace tako pod-security.kubernetes.io/enforce=restricted")

    def install_commands(self, more_values: str) -> str:
        own = {"secret: tako-store}\n": f"secret: tako-store, endpoint: '{ENDPOINT}', allowHttp: true}}\n{more_values}\n"}
        return manual(PAGE, "helm install tako", own)
