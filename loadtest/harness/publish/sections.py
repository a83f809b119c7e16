"""The sections that `publish` measures: the most important first, and the long ones last."""

import importlib.util
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial

from harness import peers, programs
from harness.errors import Missing
from harness.publish import of_faults, of_sql, of_values
from harness.publish.markdown import Blocks


@dataclass(frozen=True)
class Section:
    name: str
    # An estimate for two cores, without builds.
    minutes: float
    tables: Callable[..., Blocks]
    # Each command of `loadtest/run`, and what makes it tiny: further options, or another command.
    runs: Mapping[str, str]
    needs: Sequence[str] = ()

    def commands(self, is_tiny: bool) -> list[str]:
        if not is_tiny:
            return list(self.runs)
        return [f"{full} {tiny}" if tiny.startswith("--") else tiny for full, tiny in self.runs.items()]

    def prepare(self, own: programs.Programs) -> None:
        """Builds what it needs, or raises `Missing`: no table is published without its peers."""
        for need in self.needs:
            match need:
                case "compare":
                    own.example(need)
                case "tako-sim":
                    own.simulator()
                case "minio":
                    programs.minio()
                case "postgresql":
                    if not peers.pgbench():
                        raise Missing(programs.advice(need))
                case "numpy" | "libsql":
                    if not importlib.util.find_spec(need):
                        raise Missing(f"Python lacks {need}; run: pip install {need}")
                case _:
                    programs.require(need)


ONCE = "--rounds 1 --seconds 1"
FEW_KEYS = "--keys 200 --rounds 1 --seconds 0.1"
LIGHT_LOAD = "--rate 50 --keys 100"
FEW_VECTORS = "--vectors 200 --indexed 20 --dimensions 8 --rounds 1"
FEW_ROWS = "--mib 8 --small-mib 1 --requests 5"
MOVE = "--moves 1 --no-load"
SMALL_MOVE = f"moving 1 {MOVE} --value-kib 64"

SECTIONS = [
    Section(
        "cluster",
        2.5,
        of_values.cluster,
        {
            "cluster --loads get put swap counters --keys 10000 --seconds 2": FEW_KEYS,
            "cluster --loads get put swap --keys 100000 --seconds 1": FEW_KEYS,
        },
        ["etcd", "compare"],
    ),
    Section(
        "commits",
        2.5,
        of_sql.commits,
        {"sql --seconds 2": ONCE},
        ["wrk", "dqlite", "dqlite-benchmark", "litestream"],
    ),
    Section(
        "transactions",
        2.5,
        of_sql.transactions,
        {"transactions --databases 1 16 64": f"{ONCE} --databases 2"},
        ["wrk", "postgresql"],
    ),
    Section(
        "faults",
        2,
        of_faults.faults,
        {
            "scenario node-loss --stretch 0.5": f"{LIGHT_LOAD} --stretch 0.2",
            "scenario migration --stretch 0.5": LIGHT_LOAD,
            "scenario store-outage --stretch 0.5": f"{LIGHT_LOAD} --stretch 0.05",
        },
    ),
    Section("recovery", 1.5, of_faults.recovery, {"refill --rounds 2": ONCE}, ["wrk", "minio"]),
    Section(
        "nodes",
        6,
        of_values.nodes,
        {"nodes --seconds 6 --rounds 5": "--counts 3 4 --share 0.5 --seconds 1 --clients 2 --rounds 1"},
    ),
    Section(
        "one-node",
        1,
        of_values.one_node,
        {"compare --loads get set synced --no-minimal --seconds 1": FEW_KEYS},
        ["memcached", "redis-server", "etcd", "compare"],
    ),
    Section("ycsb", 0.5, of_values.ycsb, {"scenario ycsb --stretch 0.2": "--stretch 0.03 --keys 100"}),
    Section("reports", 0.5, of_sql.reports, {"reports --rounds 5": "--rows 500 --rounds 1"}),
    Section("databases", 1.5, of_sql.databases, {"segments": "--segments 10"}),
    Section("repairs", 1.5, of_faults.repairs, {"repairs": "--keys 200"}, ["compare"]),
    Section("move", 0.5, partial(of_faults.move, "move"), {f"moving 100 {MOVE}": SMALL_MOVE}, ["ss"]),
    Section(
        "room",
        1,
        of_values.room,
        {"room": "--keys 200", "memory --no-deletes": "--uncovered-keys 1100"},
        ["compare"],
    ),
    Section(
        "history",
        3,
        of_sql.history,
        {
            "history --seconds 2": f"{ONCE} --written-segments 3 --read-segments 2 --points 2"
            " --copied-rows 200 --migrated-segments 10"
        },
        ["wrk"],
    ),
    Section("vectors", 2, of_sql.vectors, {"vectors --rounds 9": FEW_VECTORS}, ["numpy", "libsql"]),
    Section(
        "listings",
        1,
        partial(of_values.listings, "listings"),
        {"listings --seconds 1": f"{ONCE} --keys 200"},
        ["wrk"],
    ),
    Section("watchers", 1.5, of_values.watchers, {"watchers --seconds 2": f"{ONCE} --watchers 3"}, ["wrk"]),
    Section(
        "scans",
        1,
        of_sql.scans,
        {"large --mib 140 --memory-mib 4096 --requests 100 --no-copies": FEW_ROWS},
        ["minio"],
    ),
    Section(
        "stalls",
        2,
        of_values.stalls,
        {"scenario large-values --store minio --others /dev/shm": f"{LIGHT_LOAD} --stretch 0.02"},
        ["minio"],
    ),
    Section(
        "beyond-disk",
        5,
        of_values.beyond_disk,
        {"beyond-disk --seconds 2": "--data-mib 5 --rounds 1 --seconds 0.1"},
        ["minio", "compare"],
    ),
    Section("zones", 6, of_faults.zones, {"zones": "--nodes 3"}, ["ip", "unshare", "nsenter"]),
    Section("files", 8, of_sql.files, {"files": "--files 20 --rows 500"}, ["curl", "minio"]),
    Section(
        "many-vectors",
        8,
        of_sql.many_vectors,
        {"vectors --vectors 1000000 --rounds 5 --indexed 100": FEW_VECTORS},
        ["numpy", "libsql"],
    ),
    Section(
        "many-keys",
        20,
        partial(of_values.listings, "many-keys"),
        {"listings --keys 10000000 --seconds 2": f"{ONCE} --keys 200"},
        ["wrk"],
    ),
    Section(
        "large-move", 10, partial(of_faults.move, "large-move"), {f"moving 10240 {MOVE}": SMALL_MOVE}, ["ss"]
    ),
    Section(
        "large",
        12,
        partial(of_sql.large, "large"),
        {"large --row-bytes 1900 --random-bytes 400 --no-copies": FEW_ROWS},
        ["minio"],
    ),
    Section(
        "large-copies",
        10,
        partial(of_sql.large, "large-copies"),
        {"large --row-bytes 32000 --random-bytes 1000 --requests 300": f"{FEW_ROWS} --row-bytes 3200"},
        ["minio"],
    ),
    Section("simulator", 50, of_faults.simulator, {"simulator": "--nodes 3 4"}, ["tako-sim"]),
    Section("million", 70, of_sql.million, {"million": "--databases 40 --few 10"}, ["minio"]),
]
