"""The tables about values. Each function gets the figures of its section's commands, in their order."""

from harness.figures import Figures
from harness.publish import charts
from harness.publish.markdown import Blocks, Row, by_subject, cells, named, table

RATE = {"rate": "per second", "p50_ms": "median, ms", "p99_ms": "p99, ms"}
REQUESTS = {"get": "get", "put": "put", "compare-and-set, each client on a key of its own": "compare-and-set"}
UNSYNCED = "set, without sync to the disk (Tako: `durability: os`)"
SYNCED = "set, synced to the disk before the answer"
WORKLOADS = {
    "total: A": "A: half reads, half updates",
    "total: B": "B: 95 % reads",
    "total: C": "C: only reads",
    "total: D": "D: reads of new records",
    "total: E": "E: short scans",
    "total: F": "F: half reads, half read-modify-writes",
}


def cluster(few: Figures, many: Figures) -> Blocks:
    proxied = {f"{load}: Tako, through the proxy": name for load, name in REQUESTS.items()}
    rows: list[Row] = [
        [
            name,
            few.median(f"{load}: Tako", "rate"),
            *cells(few, f"{load}: etcd", "rate", "ratio"),
            many.median(f"{load}: etcd", "ratio"),
        ]
        for load, name in REQUESTS.items()
    ]
    titles = ["request", "Tako, per second", "etcd, per second", "ratio", "ratio with ten times the keys"]
    counters = {f"incr by 32 clients through the proxy, counters: {it}: Tako": it for it in ("1", "32")}
    return {
        "cluster": [by_subject(few, "request through the proxy", proxied, **RATE)],
        "etcd": [table(titles, rows)],
        "counters": [by_subject(few, "counters", counters, **RATE)],
    }


def ycsb(figures: Figures) -> Blocks:
    rates = {name: figures.median(it, "rate") for it, name in WORKLOADS.items()}
    rows = by_subject(figures, "workload", WORKLOADS, **RATE, errors="failed")
    return {"ycsb": [charts.bars("YCSB: operations per second", rates), rows]}


def one_node(figures: Figures) -> Blocks:
    rows: list[Row] = [
        [
            name,
            figures.median(f"{load}: Tako", "rate"),
            peer,
            *cells(figures, f"{load}: {peer}", "rate", "ratio"),
        ]
        for load, name in {"get": "get", UNSYNCED: "set, not synced", SYNCED: "set, synced"}.items()
        for peer in figures.below(f"{load}: ")
        if not peer.startswith("Tako")
    ]
    return {"one-node": [table(["request", "Tako, per second", "peer", "peer, per second", "ratio"], rows)]}


def nodes(figures: Figures) -> Blocks:
    counts, kinds = figures.below("reads: "), ("reads", "writes")
    gains = {
        kind: [figures.ratio(f"{kind}: {it}", f"{kind}: {counts[0]}") for it in counts] for kind in kinds
    }
    reads, writes = ([figures.median(f"{kind}: {it}", "rate") for it in counts] for kind in kinds)
    failed = [sum(sum(figures.subjects[f"{kind}: {it}"]["errors"]) for kind in kinds) for it in counts]
    titles = ["nodes", "reads per second", "growth", "writes per second", "growth", "failed"]
    rows = zip(counts, reads, gains["reads"], writes, gains["writes"], failed, strict=True)
    chart = charts.growth(
        f"Throughput as a multiple of that of {counts[0]} nodes", list(map(int, counts)), gains
    )
    return {"nodes": [chart, table(titles, rows)]}


def listings(block: str, figures: Figures) -> Blocks:
    columns = {"gets": "gets per second", "pages": "pages per second", "ratio": "ratio"}
    return {
        block: [
            by_subject(figures, "listing", named(figures), **columns, first_pages="pages per second at first")
        ]
    }


def watchers(figures: Figures) -> Blocks:
    costs = {"beside": "writes per second", "alone": "without watchers", "ratio": "ratio"}
    return {
        "watchers": [
            by_subject(figures, "watchers", named(figures, "delay: "), p50_ms="median, ms", p99_ms="p99, ms"),
            by_subject(figures, "watchers", named(figures, "writes: "), **costs, peak_mib="proxy, MiB"),
        ]
    }


def beyond_disk(figures: Figures) -> Blocks:
    beyond, fits = named(figures, "warm reads: ")
    compared = [figures.median(fits, "ratio"), figures.median("beyond", "store_requests")]
    rows: list[Row] = [
        ["a fifth of the data", *cells(figures, beyond, *RATE), *compared],
        ["three times the data", *cells(figures, fits, *RATE), "", ""],
    ]
    return {"beyond-disk": [table(["`cache.disk`", *RATE.values(), "ratio", "requests to the store"], rows)]}


def stalls(figures: Figures) -> Blocks:
    kinds = {f"{it}: steady": it for it in ("writes", "reads")}
    return {"stalls": [by_subject(figures, "requests", kinds, **RATE, max_ms="longest, ms")]}


def room(store: Figures, memory: Figures) -> Blocks:
    key_bytes = max(memory.subjects["a recent key"]["bytes"])
    rows: list[Row] = [
        ["snapshots, for each byte of keys and values", store.median("store", "snapshot_factor")],
        ["the log, for each byte of keys and values", store.median("store", "log_factor")],
        ["memory of a key that is not yet in a snapshot, without its value, at most", key_bytes],
    ]
    return {"room": [table(["subject", "bytes"], rows)]}
