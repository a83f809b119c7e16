"""What the tests share: a cluster whose processes are started one by one, and the frame of a run."""

import signal
import sys
from collections.abc import Callable, Mapping
from pathlib import Path

from harness.cluster import Settings, configure, coordinated_by, deployment, numbered_nodes
from harness.errors import Failure
from harness.programs import ROOT, Programs
from harness.workspace import Process, Workspace, free_address

TOOLS = ROOT / "target/tools/front"


class Machines:
    """The addresses and the configuration of a coordinator, three nodes and two proxies. None runs at first."""

    def __init__(self, workspace: Workspace, settings: Settings) -> None:
        self.workspace, self.coordinator = workspace, free_address()
        nodes = numbered_nodes([1, 2, 3])
        self.http = {node.id: node.http for node in nodes} | {"p1": free_address(), "p2": free_address()}
        layout = {**coordinated_by(self.coordinator), "deployments": {"d": deployment(nodes)}}
        self.file = configure(workspace, "cluster", {"partitions": 2, **layout, **settings})
        self.running: dict[str, Process] = {}

    def start(self, name: str, *options: object, variables: Mapping[str, str] | None = None) -> Process:
        """The first letter of the name is that of its role."""
        source = ["--coordinator", self.coordinator]
        roles: dict[str, list[object]] = {
            "c": ["coordinator", "--config", self.file],
            "n": ["node", *source],
            "p": ["proxy", *source, "--port", self.http[name].port] if name in self.http else [],
        }
        command = [self.workspace.programs.tako(), *roles[name[0]], "--id", name, *options]
        self.running[name] = self.workspace.start(name, *command, variables=variables)
        return self.running[name]

    def stop(self, name: str) -> None:
        if code := self.running[name].stop(signal.SIGTERM):
            raise self.running[name].failure(f"it ended with exit code {code}")


def say(text: str) -> None:
    print(text, flush=True)


def run(test: Callable[[Workspace], None]) -> None:
    """Runs a test with the program that the command line names. After a failure, shows the ends of all logs."""
    with Workspace(Programs(Path(sys.argv[1]), None), hurries=False) as workspace:
        try:
            test(workspace)
        except (Failure, OSError) as failure:
            for log in sorted(workspace.folder.glob("*.log")):
                say(f"--- {log.name}\n{log.read_text(errors='replace')[-1500:]}")
            sys.exit(f"FAILED: {failure}")
