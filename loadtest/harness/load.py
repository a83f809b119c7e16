"""Drives the load generators: `tako bench`, the example `compare` for other servers' protocols, and wrk."""

import csv
import json
import re
import signal
import subprocess
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from harness.errors import Failure
from harness.programs import output_of
from harness.web import Address
from harness.workspace import Workspace


@dataclass(frozen=True)
class Answer:
    """A line of `tako bench --answers`."""

    due_unix_seconds: float
    kind: str
    latency_ms: float


def read_answers(file: Path) -> list[Answer]:
    with file.open() as lines:
        return [
            Answer(int(row["due_unix_ms"]) / 1000, row["kind"], int(row["latency_us"]) / 1000)
            for row in csv.DictReader(lines)
        ]


class Bench:
    """`tako bench` in the background."""

    def __init__(self, workspace: Workspace, target: Address, *options: object) -> None:
        self.result = workspace.temporary_folder() / "result.json"
        command = [workspace.programs.tako(), "bench", "--url", target.url, "--result", self.result]
        self.process = workspace.start("bench", *command, *options)

    def wait_for_preload(self) -> None:
        self.process.wait_until("the preload", lambda: "preloaded" in self.process.said(), seconds_max=120)

    def finish(self, early: bool = False) -> Any:
        """Returns the figures of the target. Fails if an answer was wrong."""
        code = self.process.stop(signal.SIGINT) if early else self.process.child.wait()
        if code not in (0, 128 + signal.SIGINT):
            raise self.process.failure(f"exit code {code}")
        target = json.loads(self.result.read_text())["target"]
        if wrong := target["verification"]["violations"]:
            raise Failure(f"wrong answers: {wrong}")
        return target


def server(name: str, protocol: str, *addresses: Address) -> str:
    """A server as `compare` names it."""
    return f"{name}={protocol}://{','.join(map(str, addresses))}"


def read_table(table: str) -> dict[str, dict[str, float]]:
    """The medians that `compare` prints for each server. `ratio` is the first server's rate over its own."""
    servers = {}
    for line in table.splitlines()[2:]:
        name, *cells = (it.strip() for it in line.split("|")[1:-1])
        numbers = [float(it.split()[0]) if it else 1 for it in cells]
        servers[name] = dict(zip(("rate", "p50_ms", "p99_ms", "ratio"), numbers, strict=True))
    return servers


class Compare:
    """loadtest/examples/compare, which puts one load on several servers in turn, and checks each answer."""

    def __init__(self, workspace: Workspace, rounds: int = 1, seconds: float = 1) -> None:
        self.program = workspace.programs.example("compare")
        self.figures = workspace.figures
        self.length = ["--rounds", rounds, "--seconds", seconds]

    def run(self, what: str, servers: Sequence[str], *options: object) -> str:
        return output_of(self.program, what, *self.length, *options, *servers).stdout

    def rate(self, what: str, target: str, *options: object) -> float:
        """Requests a second."""
        return next(iter(read_table(self.run(what, [target], *options)).values()))["rate"]

    def print_table(self, title: str, what: str, servers: Sequence[str], *options: object) -> None:
        """Prints each round to standard error, and then their medians. Above a ratio of 1, the first wins.

        The figures are noted as `TITLE: SERVER`.
        """
        print(f"\n{title}\n")
        command = [self.program, what, *self.length, *options, *servers]
        done = subprocess.run(list(map(str, command)), check=False, stdout=subprocess.PIPE, text=True)
        if done.returncode:
            raise Failure(f"the load failed: {title}")
        print(done.stdout, end="")
        for name, quantities in read_table(done.stdout).items():
            self.figures.note(f"{title}: {name}", **quantities)


@dataclass(frozen=True)
class Wrk:
    """wrk with a script in Lua. The script prints FAILED if an answer is wrong in spite of its status."""

    script: Path
    seconds: int
    clients: int = 64
    threads: int = 1

    def output(self, url: str, *arguments: object) -> str:
        load = ["-t", self.threads, "-c", self.clients, "-d", self.seconds, "--timeout", 20]
        return output_of("wrk", *load, "-s", self.script, url, "--", *arguments).stdout

    def rate(self, target: Address, *arguments: object) -> float:
        """Requests a second. Fails if one was refused."""
        said = self.output(target.url, *arguments)
        if "Non-2xx" in said or "FAILED" in said:
            raise Failure(f"requests failed:\n{said[-1000:]}")
        return float(re.findall(r"Requests/sec: *([\d.]+)", said)[0])
