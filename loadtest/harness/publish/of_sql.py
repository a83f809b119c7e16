"""The tables about databases. Each function gets the figures of its section's commands, in their order."""

from harness.figures import Figures
from harness.publish.markdown import Blocks, Row, by_subject, cells, named, table

# Each peer, and the load on Tako that it is compared with.
COMMITS = [
    ("SQLite, one disk, 1 client", "1 client"),
    ("SQLite, one disk, 1 client", "64 clients"),
    ("SQLite, one disk, 64 clients", "64 clients"),
    ("dqlite, 1 client", "1 client"),
    ("dqlite, 16 clients", "64 clients"),
]
SEARCHES = {
    "Tako": "`vector_top_k`",
    "Tako, first search after a write": "the first one after a write",
    "Tako, ORDER BY the distance": "`ORDER BY vector_distance_cos(…)`",
    "libSQL, ORDER BY the distance": "the same in libSQL",
}
PHASE = {"seconds": "seconds", "peak_mib": "most memory, MiB"}


def commits(figures: Figures) -> Blocks:
    rows: list[Row] = [
        [peer, figures.median(peer, "rate"), own, figures.ratio(f"Tako, {own}", peer)]
        for peer, own in COMMITS
    ]
    loads = named(figures, "Tako, ")
    return {
        "commits": [by_subject(figures, "commits of one row", loads, rate="per second", p50_ms="median, ms")],
        "commit-peers": [table(["peer", "its commits per second", "Tako with", "ratio"], rows)],
        "lost": [by_subject(figures, "system", named(figures, "loss: "), answered="answered", lost="lost")],
    }


def transfers_over_postgresql(figures: Figures) -> float:
    *_, own, peer = named(figures, "transfer, ")
    return figures.ratio(own, peer)


def transactions(figures: Figures) -> Blocks:
    rows: list[Row] = [
        [f"{name}, at `{route}`", 64, 1, figures.median(f"{kind}, 64 clients, {route}", "rate"), ""]
        for kind, name in {"read": "a row by its key", "write": "an `UPDATE`"}.items()
        for route in ("/sql/", "/db/")
    ]
    batch = figures.median("transfer in one request, 64 clients, 1 database", "rate")
    rows.append(["a transfer in one request", 64, 1, batch, ""])
    *own, peer = named(figures, "transfer, ")
    for load in own:
        count = load.split()[1]
        ratio = transfers_over_postgresql(figures) if load == own[-1] else ""
        rows.append(["a transfer in four requests", count, count, figures.median(load, "rate"), ratio])
    rows.append(["the same in PostgreSQL", count, "", figures.median(peer, "rate"), ""])
    return {"transactions": [table(["work", "clients", "databases", "per second", "ratio"], rows)]}


def databases(figures: Figures) -> Blocks:
    query = {
        "databases": "databases",
        "first_seconds": "seconds at first",
        "seconds": "seconds when repeated",
    }
    faults = {it: it for it in ("killed", "frozen")}
    return {
        "query-all": [by_subject(figures, "query", {"query": "`GROUP BY` and `reduce`"}, **query)],
        "writer": [by_subject(figures, "the writer is", faults, max_seconds="longest commit, seconds")],
    }


def reports(figures: Figures) -> Blocks:
    columns = {"ms": "Tako, ms", "sqlite_ms": "SQLite, ms", "ratio": "time over SQLite's"}
    return {"reports": [by_subject(figures, "report", named(figures), **columns)]}


def searches(figures: Figures) -> str:
    title = f"search among {figures.median('Tako', 'vectors'):,} vectors"
    return by_subject(figures, title, SEARCHES, ms="ms", ratio="time over NumPy's")


def vectors(figures: Figures) -> Blocks:
    indexes = {"Tako, few vectors": "Tako", "libSQL's index, few vectors": "libSQL"}
    columns = {"vectors": "vectors", "ms": "search, ms", "rate": "inserts per second"}
    return {
        "vectors": [
            searches(figures),
            by_subject(figures, "index", indexes, **columns, bytes="bytes per vector"),
        ]
    }


def many_vectors(figures: Figures) -> Blocks:
    return {"many-vectors": [searches(figures)]}


def history(figures: Figures) -> Blocks:
    titles = ["clients", "databases", "commits per second, with history", "without", "ratio"]
    rows = [
        cells(figures, it, "clients", "databases", "kept", "off", "ratio")
        for it in named(figures, "commits: ")
    ]
    return {"history": [table(titles, rows), by_subject(figures, "work", named(figures, "work: "), ms="ms")]}


def files(figures: Figures) -> Blocks:
    return {"files": [by_subject(figures, "work", named(figures), seconds="seconds", list="LIST", get="GET")]}


def scan_times(figures: Figures, *sizes: str) -> str:
    titles = ["database, MiB", "first scan, seconds", "repeated scan, seconds", "time over SQLite's"]
    return table(
        titles, [cells(figures, f"scan: {it}", "mib", "first_seconds", "seconds", "ratio") for it in sizes]
    )


def scans(figures: Figures) -> Blocks:
    return {"scans": [scan_times(figures, "small", "large")]}


def large(block: str, figures: Figures) -> Blocks:
    phases = {it: it for it, quantities in figures.subjects.items() if "max_ms" in quantities}
    del phases["download of the small one"]
    phases["download of the large one"] = "download"
    others = {"p50_ms": "other writes: median, ms", "p99_ms": "p99, ms", "max_ms": "longest, ms"}
    row = {"large_ms": "ms", "small_ms": "in the small database, ms", "ratio": "time over that"}
    store = {"factor": "bytes per byte", "log_factor": "of these in the log", "history_mib": "history, MiB"}
    return {
        block: [
            by_subject(figures, "work", phases, **PHASE, **others),
            by_subject(figures, "a random row", named(figures, "row "), **row),
            scan_times(figures, "large"),
            by_subject(figures, "room", {"store": "in the object store, just after the load"}, **store),
        ]
    }


def million(figures: Figures) -> Blocks:
    reads = named(figures, "among ")
    return {
        "million": [
            by_subject(figures, "work", {it: it for it in figures.subjects if it not in reads}, **PHASE),
            by_subject(figures, "databases", reads, p50_ms="a random row: median, ms", p99_ms="p99, ms"),
        ]
    }
