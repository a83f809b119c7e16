"""The tables about faults, moves and large clusters. Each function gets the figures of its commands."""

from collections.abc import Mapping

from harness.figures import Figures
from harness.publish import charts
from harness.publish.markdown import Blocks, Row, by_subject, cells, named, table

IDLE = {
    "core_percent": "percent of a core",
    "kb_rate": "kB sent per second",
    "connections": "connections",
    "mib": "MiB of memory",
    "change_seconds": "seconds until all nodes have a new configuration",
    "change_kb": "further kB sent for it",
}
ZONE_EVENTS = {
    "start_seconds": "the new cluster is healthy",
    "notice_seconds": "the proxy names all nodes of the lost zone",
    "recovery_seconds": "the cluster is healthy after they start empty",
    "growth_seconds": "the cluster is healthy after more nodes start",
}


def faults(loss: Figures, migration: Figures, outage: Figures) -> Blocks:
    phases = {
        "a node is killed": (loss, "total: without n2"),
        "it restarts": (loss, "total: n2 restarted"),
        "an empty node replaces it": (loss, "total: n2 replaced"),
        "three nodes are added": (migration, "total: from three to six"),
        "they are removed": (migration, "total: back to three"),
        "the object store fails": (outage, "total: without the store"),
        "it comes back": (outage, "total: with the store again"),
    }

    def before(run: Figures) -> float:
        return run.median(next(iter(named(run, "total: "))), "p99_ms")

    rows: list[Row] = [
        [name, before(run), *cells(run, phase, "p99_ms", "max_ms", "errors")]
        for name, (run, phase) in phases.items()
    ]
    p99 = {"before any fault": before(loss)} | {
        name: run.median(it, "p99_ms") for name, (run, it) in phases.items()
    }
    events = {
        "event: restart n2, until it serves": "a killed node serves again",
        "event: replace n2 by an empty node, until it serves": "an empty node serves in its place",
    }
    return {
        "faults": [
            charts.bars("Latency during faults: p99 in milliseconds", p99),
            table(["event", "p99 before, ms", "p99 during, ms", "longest, ms", "failed requests"], rows),
            by_subject(loss, "under this load", events, seconds="seconds"),
        ]
    }


def recovery(figures: Figures) -> Blocks:
    rates, seconds = (
        figures.subjects["writes"]["rate"],
        figures.subjects["a node replaced by an empty one"]["seconds"],
    )
    rows = [[at, *pair] for at, pair in enumerate(zip(rates, seconds, strict=True), 1)]
    return {"recovery": [table(["round", "writes per second before", "seconds until the node serves"], rows)]}


def repairs(figures: Figures) -> Blocks:
    return {"repairs": [by_subject(figures, "event", named(figures), seconds="seconds")]}


def move(block: str, figures: Figures) -> Blocks:
    titles = ["data, MiB", "seconds until the new nodes serve", "until the move ends", "KiB from other nodes"]
    times = cells(figures, "move to two", "serving_seconds", "seconds", "received_kib")
    return {block: [table(titles, [[figures.median("data", "mib"), *times]])]}


def by_size(figures: Figures, title: str, unit: str, quantities: Mapping[str, str]) -> str:
    sizes = named(figures, "nodes: ")
    rows: list[Row] = [
        [name, *(figures.median(size, it) for size in sizes)] for it, name in quantities.items()
    ]
    return table([title, *(f"{it} {unit}" for it in sizes.values())], rows)


def zones(figures: Figures) -> Blocks:
    loads = {
        subject: f"{size} nodes, while {phase}"
        for size in figures.below("nodes: ")
        for subject, phase in named(figures, f"{size}: ").items()
    }
    return {
        "zones": [
            by_size(figures, "an idle node among", "nodes", IDLE),
            by_size(figures, "seconds until", "nodes", ZONE_EVENTS),
            by_subject(figures, "requests", loads, p99_ms="p99, ms", errors="failed"),
        ]
    }


def simulator(figures: Figures) -> Blocks:
    quantities = {"message_rate": "messages sent per second", **IDLE}
    return {"simulator": [by_size(figures, "an idle node among", "simulated", quantities)]}
