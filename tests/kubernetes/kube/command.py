"""The entry of tests/kubernetes/run: it prepares what needs a network, then runs in namespaces without one."""

import argparse
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

from harness import programs
from harness.errors import Failure
from harness.programs import ROOT, Programs, output_of
from harness.workspace import Workspace
from machines import network
from machines.cluster import STORE_KEY, STORE_SECRET
from machines.command import give_up
from machines.image import install_tools

from kube import guest, volumes
from kube.kubelet import Kubelet
from kube.life import Life
from kube.services import Services
from kube.site import ENDPOINT, IMAGE, VERSION, Site


def options() -> argparse.Namespace:
    parser = argparse.ArgumentParser("tests/kubernetes/run", description="Runs the Helm chart on Kubernetes.")
    parser.add_argument("run", choices=["life", "guest", "shell"], help="README.md explains them")
    parser.add_argument("--tako", type=Path, required=True, help="the program")
    parser.add_argument("--minutes-max", type=int, default=90, help="the run fails after these; default 90")
    return parser.parse_args()


def start_stand_ins(site: Site) -> Kubelet:
    site.api.start("node-lifecycle-controller")
    # `ip netns` keeps its namespaces there.
    output_of("mount", "-t", "tmpfs", "tmpfs", "/run")
    # The test's program may be rebuilt meanwhile, and the pods' user must be able to run it.
    program = site.workspace.folder / "tako"
    shutil.copy(site.workspace.programs.tako(), program)
    program.chmod(0o755)
    site.use_stand_in_kubectl()
    volumes.provide(site.api)
    Services(site.api)
    return Kubelet(site.api, {f"{IMAGE}:{tag}": program for tag in (VERSION, "next")})


def open_shell(site: Site) -> None:
    print(f"Images: {IMAGE}:{VERSION} and :next. MinIO: {ENDPOINT}, bucket `bucket`, keys {STORE_KEY} {STORE_SECRET}.")
    subprocess.run(["bash"], check=False, cwd=site.home, env=site.variables)


def keep_evidence(site: Site) -> None:
    site.attempt("kubectl get pods -o wide; kubectl get events")
    folder, kept = site.workspace.folder, Path(tempfile.mkdtemp(prefix="tako-kubernetes-"))
    for file in folder.glob("*.log"):
        shutil.copy(file, kept)
    for file in folder.glob("pods/*/log"):
        shutil.copy(file, kept / f"{file.parent.name}.log")
    print(f"all logs are in {kept}", file=sys.stderr)


def main() -> None:
    given = options()
    install_tools({"ip": "iproute2", "curl": "curl", "openssl": "openssl"})
    output_of(ROOT / "tests/kubernetes/install")
    programs.minio()
    disk = guest.prepare() if given.run == "guest" else None
    network.enter()
    os.umask(0o022)
    for number in (signal.SIGALRM, signal.SIGTERM):
        signal.signal(number, give_up)
    signal.alarm(60 * given.minutes_max)
    with Workspace(Programs(given.tako, None), hurries=False) as workspace:
        site = Site(workspace)
        try:
            site.start_store()
            if disk:
                guest.run(site, disk)
            elif given.run == "shell":
                start_stand_ins(site)
                open_shell(site)
            else:
                Life(site, start_stand_ins(site)).run()
        except Exception:
            keep_evidence(site)
            raise
        finally:
            # This ends all pods, before their volumes are deleted. Only this test has processes in its namespace.
            if os.getpid() == 1:
                os.kill(-1, signal.SIGKILL)


if __name__ == "__main__":
    try:
        main()
    except Failure as failure:
        print(f"FAILED: {failure}", file=sys.stderr)
        sys.exit(failure.exit_code)
