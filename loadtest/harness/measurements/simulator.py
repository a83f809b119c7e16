"""What an idle cluster of hundreds of nodes costs each of them, in the simulator.

It runs `tako-sim --size`. That program is beside `tako`, unless the variable TAKO_SIM names it. 600 nodes
need about 18 GB of memory.
"""

import json
from dataclasses import dataclass
from typing import Annotated

from harness.programs import output_of, version_of
from harness.workspace import Workspace

TINY = ["--nodes 3 4"]


@dataclass(frozen=True)
class Options:
    nodes: Annotated[tuple[int, ...], "one simulated cluster for each number of nodes"] = (6, 60, 200, 600)


def measure(workspace: Workspace, options: Options) -> None:
    simulator = workspace.programs.simulator()
    workspace.figures.versions["tako-sim"] = version_of(simulator, "--version")
    for size in options.nodes:
        # Huge pages would count as memory that the nodes use.
        costs = json.loads(output_of("env", "MIMALLOC_ALLOW_THP=0", simulator, "--size", size).stdout)
        quantities = {
            "core_percent": costs["idle_processor"],
            "message_rate": costs["idle_messages"],
            "kb_rate": costs["idle_bytes"] / 1000,
            "connections": costs["connections"],
            "mib": costs["memory_kib"] / 1024,
            "change_seconds": costs["change_seconds"],
            "change_kb": costs["change_bytes"] / 1000,
        }
        print(f"{size} simulated nodes:", ", ".join(f"{name} {it:.2f}" for name, it in quantities.items()))
        workspace.figures.note(f"nodes: {size}", **quantities)
