"""Judges a run by its samples: were all answers right, and was the second half flat?

A figure is flat if its mean in the last quarter of the run is at most a tenth above that in the third
quarter. Each quarter has the same faults. What grows steadily from nothing is two fifths above.
"""

import math
import statistics
from dataclasses import dataclass

from harness.figures import print_head, print_row
from harness.soak.record import Run, Series
from harness.soak.servers import MEMORY_MIB, RESTARTED
from harness.system import MIB

GROWTH_MAX = 0.1
# The store keeps each table for 45 minutes, so a shorter run is still filling it in its second half.
FLAT_FROM_MINUTES = 100
FAILED_SHARE_MAX = 0.05
PROCESSES = ["n1", "n2", "n3", "p1", "c1"]
NEVER_ABOVE_ZERO = ["tako_damage", "tako_last_loss_timestamp_seconds", "tako_stale_records_total"]


@dataclass(frozen=True)
class Resource:
    title: str
    # For each process, or for the store.
    paths: list[str]
    unit: int
    # Growth up to this many units is chance, however small the figure.
    noise: float


RESOURCES = [
    Resource("memory with SQL processes, MiB", [f"{it}/memory" for it in PROCESSES], MIB, 1),
    Resource("descriptors", [f"{it}/descriptors" for it in PROCESSES], 1, 2),
    Resource("threads", [f"{it}/threads" for it in PROCESSES], 1, 2),
    # Their number stays at its peak. Their stacks count as memory.
    Resource("spare threads", [f"{it}/spare_threads" for it in PROCESSES], 1, math.inf),
    Resource("disk, MiB", [f"{it}/disk" for it in PROCESSES], MIB, 1),
    Resource("store, MiB", ["store/bytes"], MIB, 0),
    Resource("objects in the store", ["store/objects"], 1, 0),
]


def last_quarters(series: Series) -> tuple[list[float], list[float]]:
    third, last = ([it for _, it in series[len(series) * n // 4 : len(series) * (n + 1) // 4]] for n in (2, 3))
    return third or last, last


def means(run: Run, path: str, unit: int) -> tuple[float, float]:
    third, last = last_quarters(run.series(path))
    return statistics.mean(third) / unit, statistics.mean(last) / unit


def growth(run: Run) -> list[str]:
    """Prints the table of all resources. Returns those that grew, with their parts."""
    found = []
    print_head("resource", "of", "third quarter", "last quarter", "change", "peak")
    for resource in RESOURCES:
        for path in resource.paths:
            before, after = means(run, path, resource.unit)
            owner, peak = path.partition("/")[0], max(it for _, it in run.series(path)) / resource.unit
            change = f"{after / before - 1:+.0%}" if before else ""
            print_row(resource.title, owner, f"{before:.1f}", f"{after:.1f}", change, f"{peak:.1f}")
            # Restarts decide the figures of that node.
            if owner != RESTARTED and after - before > max(GROWTH_MAX * before, resource.noise):
                parts = ((it, *means(run, it, resource.unit)) for it in run.paths(path))
                grown = ", ".join(f"{it} from {old:.1f} to {new:.1f}" for it, old, new in parts if old < new)
                found.append(f"{resource.title} of {owner} is not flat: {grown}")
    return found


def troubles_of_load(run: Run, is_long: bool) -> list[str]:
    """Prints what the clients did. A cluster that refuses its load would be flat too."""
    found = []
    for kind in sorted({path.rpartition("/")[2] for path in run.paths("load")}):
        done = run.series(f"load/done/{kind}")
        count, failed = done[-1][1], run.series(f"load/failed/{kind}")[-1][1]
        print(f"{kind}: {count:.0f} operations, and {failed:.0f} that failed")
        before, after = (it[-1] - it[0] for it in last_quarters(done))
        if not count or (is_long and failed > FAILED_SHARE_MAX * count):
            found.append(f"{kind}: too many operations failed")
        if is_long and after <= (1 - GROWTH_MAX) * before:
            found.append(f"{kind}: {after:.0f} operations in the last quarter, but {before:.0f} in the third")
    return found


def troubles_of_processes(run: Run) -> list[str]:
    found = []
    for name in PROCESSES:
        # docs/operating/memory.md allows a quarter more.
        peak = max(it for _, it in run.series(f"{name}/memory")) / MIB
        if peak > 1.25 * MEMORY_MIB:
            found.append(f"{name} took {peak:.0f} MiB of memory")
        raised = (it for it in NEVER_ABOVE_ZERO if any(n for _, n in run.series(f"{name}/metrics/{it}")))
        found += [f"{name} reported {it}" for it in raised]
    return found


def judge(run: Run) -> list[str]:
    """Prints the figures, and returns what did not hold."""
    is_long = run.planned_minutes >= FLAT_FROM_MINUTES
    print(f"== {run.samples[-1][0]:.0f} minutes, {len(run.faults)} faults, {len(run.wrong)} wrong answers")
    found = [f"wrong answer: {it}" for it in run.wrong[:10]]
    found += troubles_of_load(run, is_long) + troubles_of_processes(run)
    grown = growth(run)
    if not is_long:
        print(f"Flatness is judged only in runs of {FLAT_FROM_MINUTES} minutes or more.")
    return found + grown * is_long + ["the run has not reached its end"] * (not run.is_audited)
