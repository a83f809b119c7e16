"""Starts Tako: single nodes, and whole clusters under `tako cluster`."""

import json
import os
import signal
import time
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

from harness.errors import Failure
from harness.web import Address, Refused, metric_sum
from harness.workspace import Process, Workspace, free_address, wait

# Keys of the configuration; see docs/reference/configuration.md.
Settings = Mapping[str, object]
HURRIED: Settings = {"snapshot": {"interval": "1s"}, "step_interval": "off"}
WITHOUT_STEPS: Settings = {"journal": {"disk": "4GiB"}, "snapshot": {"interval": "1h", "bytes": "900MiB"}}


@dataclass(frozen=True)
class Node:
    """A node's entry in the configuration."""

    id: str
    http: Address = field(default_factory=free_address)
    rpc: Address = field(default_factory=free_address)
    memcached: Address | None = None

    def entry(self) -> Settings:
        ports = {"http_port": self.http.port, "rpc_port": self.rpc.port}
        return {"host": self.http.host, **ports} | (
            {"memcached_port": self.memcached.port} if self.memcached else {}
        )

    def serves(self) -> bool:
        return self.http.metric("tako_node_serving") == 1


def numbered_nodes(numbers: Iterable[int]) -> list[Node]:
    return [Node(f"n{number}") for number in numbers]


def deployment(*buckets: Sequence[Node], buckets_per_key: int = 1) -> dict[str, object]:
    named = {f"b{at}": {node.id: node.entry() for node in bucket} for at, bucket in enumerate(buckets, 1)}
    return {"hash": {"buckets_per_key": buckets_per_key}, "buckets": named}


def coordinated_by(address: Address) -> Settings:
    return {"coordinators": {"c1": [address.host, address.port]}}


def configure(workspace: Workspace, name: str, settings: Settings) -> Path:
    """Writes NAME.yaml. The active deployment is `d`, unless the settings name another."""
    hurried = HURRIED if workspace.hurries else {}
    return workspace.write(f"{name}.yaml", json.dumps({"active_deployment": "d", **hurried, **settings}))


def wait_for_steps(nodes: Sequence[Address]) -> None:
    """Waits until snapshots have all records. That may take a `step_interval`, ten minutes by default."""
    wait("the steps", lambda: metric_sum(nodes, "tako_uncovered_records") == 0, seconds_max=900, every=0.2)


def request_steps(
    workspace: Workspace,
    coordinator: Address,
    nodes: Sequence[Address],
    variables: Mapping[str, str] | None = None,
) -> None:
    """Brings all records into snapshots at once. A backup asks for steps; it is deleted, to keep no files.

    The command opens the store itself, so it needs the `variables` that lead the nodes there.
    """

    def are_covered() -> bool:
        name = f"step-{time.time_ns()}"
        for verb in ("create", "delete"):
            command = [workspace.programs.tako(), "ctl", "backup", verb, name, "--coordinator", coordinator]
            process = workspace.start("backup", *command, variables=variables)
            if code := process.child.wait():
                raise process.failure(f"exit code {code}")
        # The other replicas learn of a step a moment later.
        time.sleep(0.5)
        return metric_sum(nodes, "tako_uncovered_records") == 0

    wait("the requested steps", are_covered, seconds_max=900, every=1)


class SingleNode:
    """A running node that is the whole cluster, without a coordinator."""

    def __init__(
        self,
        workspace: Workspace,
        settings: Settings,
        *options: object,
        name: str = "tako",
        program: Sequence[object] = (),
        variables: Mapping[str, str] | None = None,
    ) -> None:
        """`program` is a command that stands for `tako`."""
        self.memcached = free_address()
        node = Node("n1", memcached=self.memcached)
        self.http, self.var = node.http, workspace.folder / name
        self.file = configure(workspace, name, {**settings, "deployments": {"d": deployment([node])}})
        command = [*(program or [workspace.programs.tako()]), "node", "--id", node.id, "--config", self.file]
        self.node = node
        self.launch = partial(
            workspace.start, name, *command, "--var", self.var, *options, variables=variables
        )
        self.start()

    def start(self) -> None:
        self.process = self.launch()
        self.process.wait_for_answer(self.http, "/readyz")
        self.process.wait_until("it serves", self.node.serves)
        self.process.wait_for_port(self.memcached)


class Cluster:
    """A running cluster. By default, it has three nodes in one bucket, a proxy and a coordinator."""

    process: Process

    def __init__(
        self,
        workspace: Workspace,
        settings: Settings | None = None,
        *options: object,
        name: str = "cluster",
        variables: Mapping[str, str] | None = None,
        nodes: Sequence[Node] = (),
    ) -> None:
        self.workspace, self.name, self.options, self.variables = workspace, name, options, variables
        self.var = workspace.folder / name
        self.nodes = nodes or numbered_nodes([1, 2, 3])
        self.proxy, self.memcached, self.coordinator = free_address(), free_address(), free_address()
        layout = {**coordinated_by(self.coordinator), "deployments": {"d": deployment(self.nodes)}}
        self.file = configure(workspace, name, {**layout, **(settings or {})})
        self.start()

    def start(self) -> None:
        command = [self.workspace.programs.tako(), "cluster", self.file, "--var", self.var, *self.options]
        ports = ["--proxy", self.proxy.port, "--memcached", self.memcached.port]
        self.process = self.workspace.start(
            self.name, *command, *ports, variables=self.variables, last_signal=signal.SIGTERM
        )
        self.process.wait_until("it is ready", lambda: "is ready" in self.process.said())
        self.process.wait_for_answer(self.proxy, "/readyz?replicas=all")

    def restart(self) -> None:
        self.process.stop()
        self.start()

    def request_steps(self) -> None:
        request_steps(self.workspace, self.coordinator, self.http, self.variables)

    @property
    def http(self) -> list[Address]:
        return [node.http for node in self.nodes]

    def pid(self, process_id: str) -> int:
        return int((self.var / f"run/{process_id}.pid").read_text())

    def signal(self, process_id: str, number: int) -> None:
        os.kill(self.pid(process_id), number)

    def sql(self, path: str, sql: str, idempotency_key: str = "", **more: object) -> Any:
        """Runs a script through the proxy. One with a key is repeated after a 503."""
        headers = {"Idempotency-Key": idempotency_key} if idempotency_key else {}
        for _ in range(100):
            try:
                return json.loads(
                    self.proxy.ask("POST", f"/sql/{path}", json.dumps({"sql": sql, **more}), headers)
                )
            except Refused as refusal:
                if refusal.status != 503 or not idempotency_key:
                    raise
        raise Failure(f"{path} stays unavailable")
