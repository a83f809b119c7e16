#!/usr/bin/env python3
"""Runs the scenario `scaling` several times, and compares the 99th percentile during its moves with that before.

    loadtest/scaling.py [RUNS [RATE…]]        default: 10 runs with 1000 requests a second; a run takes 100 s

One run says little on a shared machine. So this prints each run, and then the percentiles over the requests of
all runs, and of those that the host left alone. Several rates take turns. The variables of `run-scenario` apply.
Exits with 1 if a request failed or a move did not end.
"""

import csv
import json
import os
import re
import statistics
import subprocess
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path

HERE = Path(__file__).resolve().parent
# A hundredth of a run. If the host of a virtual machine takes more, the 99th percentile shows the host.
STOLEN_MS_MAX = 900


@dataclass
class Run:
    """Latencies in milliseconds: before, while the cluster grows, and while it shrinks."""

    phases: list[list[float]]
    failed: int
    unfinished_moves: int
    stolen_ms: int

    def ratio(self) -> float:
        """The slower direction over before."""
        before, *moves = map(p99, self.phases)
        return max(moves) / before

    def __str__(self) -> str:
        before, up, down = map(p99, self.phases)
        return (
            f"p99 before {before:.1f} ms, growing {up:.1f} ms ({up / before:.2f}), shrinking {down:.1f} ms"
            f" ({down / before:.2f}); {self.failed} failed; the host took {self.stolen_ms / 1000:.2f} s"
        ) + (f"; MOVES THAT DID NOT END: {self.unfinished_moves}" if self.unfinished_moves else "")


def p99(latencies: list[float]) -> float:
    return sorted(latencies)[len(latencies) * 99 // 100]


def run(rate: int, folder: Path) -> Run:
    result = folder / "scaling.json"
    result.unlink(missing_ok=True)
    scenario, answers = folder / "scaling.yaml", folder / "answers.csv"
    scenario.write_text((HERE / "scenarios/scaling.yaml").read_text().replace("1000/s", f"{rate}/s"))
    command = [str(HERE / "run-scenario"), str(scenario), "--answers", str(answers)]
    environment = {**os.environ, "OUT": str(folder)}
    done = subprocess.run(command, check=False, env=environment, capture_output=True, text=True)
    stolen = re.search(r"The host took (\d+) ms", done.stdout)
    if not stolen or not result.exists():
        sys.exit(done.stdout + done.stderr)
    course = json.loads(result.read_text())["course"]
    with answers.open() as file:
        rows = [
            ((int(row["due_unix_ms"]) - course["began_unix_ms"]) / 1000, int(row["latency_us"]) / 1000)
            for row in csv.DictReader(file)
        ]
    phases = course["phases"]
    return Run(
        phases=[[ms for due, ms in rows if phase["from"] <= due < phase["until"]] for phase in phases],
        failed=sum(phase["errors"] + phase["wrong"] for phase in phases),
        unfinished_moves=sum(event["failure"] is not None for event in course["events"]),
        stolen_ms=int(stolen[1]),
    )


def summarize(name: str, runs: list[Run]) -> None:
    if not runs:
        print(f"{name}: none")
        return
    pooled = Run(
        phases=[[ms for one in runs for ms in one.phases[phase]] for phase in range(3)],
        failed=sum(one.failed for one in runs),
        unfinished_moves=sum(one.unfinished_moves for one in runs),
        stolen_ms=sum(one.stolen_ms for one in runs),
    )
    ratios = [one.ratio() for one in runs]
    print(f"{name} ({len(runs)}): {pooled}")
    print(
        f"    the slower direction of a run: median {statistics.median(ratios):.2f}"
        f" ({min(ratios):.2f} to {max(ratios):.2f})"
    )


def main() -> int:
    if not all(word.isdecimal() and int(word) > 0 for word in sys.argv[1:]):
        print(__doc__, file=sys.stderr)
        return 2
    count, *rates = [int(word) for word in sys.argv[1:]] or [10]
    runs: dict[int, list[Run]] = {rate: [] for rate in rates or [1000]}
    with tempfile.TemporaryDirectory() as folder:
        for number in range(1, count + 1):
            for rate, of_rate in runs.items():
                of_rate.append(run(rate, Path(folder)))
                print(f"{rate}/s, run {number}: {of_rate[-1]}", flush=True)
    for rate, of_rate in runs.items():
        summarize(f"{rate}/s, all runs", of_rate)
        summarize(f"{rate}/s, quiet host", [one for one in of_rate if one.stolen_ms <= STOLEN_MS_MAX])
    return int(any(one.failed or one.unfinished_moves for of_rate in runs.values() for one in of_rate))


if __name__ == "__main__":
    sys.exit(main())
