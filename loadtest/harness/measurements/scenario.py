"""Load and faults from a file in loadtest/scenarios, on the default cluster.

Prints the figures, and writes NAME.html and NAME.json. Ctrl-C ends the load early, with the figures so far.
loadtest/README.md lists the scenarios, and what their events can call.
"""

import json
import os
import re
import shlex
import signal
import subprocess
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated

from harness import events, peers, system
from harness.cluster import Cluster, Node, deployment, numbered_nodes
from harness.errors import BadOption, Failure
from harness.programs import ROOT, executable
from harness.workspace import Workspace

SCENARIOS = ROOT / "loadtest/scenarios"
# A scenario with this line gets another cluster.
FOUR_NODES = "# cluster: four nodes with auto_replace"
TINY = [
    "steady --stretch 0.02 --rate 100 --keys 100",
    "ycsb --stretch 0.02 --keys 100",
    "node-loss --stretch 0.3 --rate 50 --keys 100",
    "migration --rate 50 --keys 100",
    "healing --stretch 0.3 --rate 50 --keys 100",
    "neighbours --rate 20 --keys 100",
    "store-outage --stretch 0.05 --rate 50 --keys 100",
    "store-hangs --store minio --stretch 0.05 --rate 50 --keys 100",
]


@dataclass(frozen=True)
class Options:
    scenario: Annotated[str, "a name in loadtest/scenarios, or a file"]
    stretch: Annotated[float, "factor for all times of the scenario"] = 1
    rate: Annotated[int | None, "requests a second, in place of each fixed rate of the scenario"] = None
    keys: Annotated[int | None, "number of keys, in place of the scenario's"] = None
    store: Annotated[
        str, "the object store: a URL, or `minio` to start one (default: a temporary folder)"
    ] = ""
    others: Annotated[Path | None, "folder for the store and for nodes that join, such as /dev/shm"] = None
    out: Annotated[Path | None, "folder for the page and the result (default: var/loadtest)"] = None
    bench: Annotated[Path | None, "another program whose `bench` makes the load"] = None
    bench_options: Annotated[str, "more options for `tako bench`, as in --bench-options='--seed 7'"] = ""


@dataclass(frozen=True)
class Outcome:
    exit_code: int
    result: Path
    stolen_seconds: float


def adapted(workspace: Workspace, options: Options) -> Path:
    """The scenario's file, or a copy with another rate or number of keys."""
    file = (
        Path(options.scenario) if Path(options.scenario).is_file() else SCENARIOS / f"{options.scenario}.yaml"
    )
    if not file.is_file():
        names = ", ".join(sorted(it.stem for it in SCENARIOS.glob("*.yaml")))
        raise BadOption(f"{options.scenario} is no file, and none of {names}")
    if not (options.rate or options.keys):
        return file
    text = file.read_text()
    if options.rate:
        text = re.sub(r"rate: \w+/s", f"rate: {options.rate}/s", text)
    if options.keys:
        text = re.sub(r"(?m)^keys: \d+", f"keys: {options.keys}", text)
    return workspace.write(f"adapted-{file.name}", text)


def neighbour_options(workspace: Workspace, options: Options) -> list[object]:
    more: list[object] = [*workspace.programs.options(), "--stretch", options.stretch]
    more += ["--keys", options.keys] if options.keys else []
    more += ["--others", options.others.absolute()] if options.others else []
    return more + ["--hurry"] * workspace.hurries


def start(
    workspace: Workspace, options: Options, has_four_nodes: bool
) -> tuple[Cluster, list[Node], dict[str, str]]:
    """Returns the cluster, all nodes that events can name, and the variables of their commands."""
    others = workspace.temporary_folder(options.others)
    # The scenario `store-outage` expects the store in the cluster's own folder.
    store = options.store or f"file://{others if options.others else workspace.folder / 'cluster'}/store"
    of_store, of_events = dict[str, str](), dict[str, str]()
    if store == "minio":
        minio = peers.Minio(workspace, [others / f"drive{number}" for number in range(4)])
        store, of_store, of_events = (
            "s3://tako/cluster",
            minio.variables(),
            {"STORE_PID": str(minio.process.pid)},
        )
    nodes = numbered_nodes(range(1, 7))
    layout = (
        deployment(*([it] for it in nodes[:4]), buckets_per_key=3)
        if has_four_nodes
        else deployment(nodes[:3])
    )
    settings = {"auto_replace": "on" if has_four_nodes else "off", "deployments": {"d": layout}}
    cluster = Cluster(
        workspace, settings, "--store", store, variables=of_store, nodes=nodes[: 3 + has_four_nodes]
    )
    if options.store == "minio":
        # The cluster needs its store to stop, and a scenario may have halted that.
        workspace.callback(minio.process.child.send_signal, signal.SIGCONT)
    events.Orders(cluster, nodes, ["--store", store], others, neighbour_options(workspace, options))
    of_events |= {
        "TAKO": str(workspace.programs.tako()),
        "COORDINATOR": str(cluster.coordinator),
        "STORE": store,
    }
    return (
        cluster,
        nodes,
        {**of_store, **of_events, "VAR": str(cluster.var), "RUN_SCENARIO": str(events.ORDER)},
    )


def play(workspace: Workspace, options: Options, log: Path | None = None) -> Outcome:
    """With `log`, the output of `tako bench` goes to that file."""
    file, name = adapted(workspace, options), Path(options.scenario).stem
    program = executable(options.bench) if options.bench else workspace.programs.tako()
    out = options.out or (workspace.folder if workspace.hurries else ROOT / "var/loadtest")
    out.mkdir(parents=True, exist_ok=True)
    cluster, nodes, variables = start(workspace, options, FOUR_NODES in file.read_text().splitlines())
    command = [program, "bench", "--scenario", file, "--url", cluster.proxy.url]
    command += ["--stretch", options.stretch] if options.stretch != 1 else []
    command += [word for node in nodes for word in ("--metrics", f"{node.id}={node.http.url}")]
    command += [
        "--report",
        out / f"{name}.html",
        "--result",
        out / f"{name}.json",
        *shlex.split(options.bench_options),
    ]
    output = workspace.enter_context(log.open("wb")) if log else None
    stolen_before = system.stolen_seconds()
    bench = subprocess.Popen(
        list(map(str, command)), env={**os.environ, **variables}, stdout=output, stderr=output
    )
    workspace.callback(bench.kill)
    try:
        bench.wait()
    except KeyboardInterrupt:
        # It got the signal too, and prints its figures.
        bench.wait()
        raise
    return Outcome(bench.returncode, out / f"{name}.json", system.stolen_seconds() - stolen_before)


def note(workspace: Workspace, result: Path) -> None:
    course = json.loads(result.read_text())["course"]
    for phase in course["phases"]:
        workspace.figures.note(f"total: {phase['name']}", errors=phase["errors"])
        for kind in ("total", "reads", "writes"):
            # A phase may have no request of a kind.
            if latency := phase[kind]["latency"]:
                times = {f"{it}_ms": latency[f"{it}_us"] / 1000 for it in ("p50", "p99", "max")}
                workspace.figures.note(
                    f"{kind}: {phase['name']}", rate=phase[kind]["rate_per_second"], **times
                )
    for event in course["events"]:
        workspace.figures.note(f"event: {event['name']}", seconds=event["took"])


def measure(workspace: Workspace, options: Options) -> None:
    outcome = play(workspace, options)
    if outcome.exit_code == BadOption.exit_code:
        raise BadOption("`tako bench` refused its options or the scenario")
    print(f"The host took {1000 * outcome.stolen_seconds:.0f} ms from the processors.")
    print(f"{outcome.result.with_suffix('.html')}, {outcome.result}")
    if outcome.exit_code:
        raise Failure(f"`tako bench` ended with exit code {outcome.exit_code}")
    note(workspace, outcome.result)
