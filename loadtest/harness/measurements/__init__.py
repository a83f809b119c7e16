"""The measurements, by the names that `loadtest/run` knows.

Each module has a docstring, which is its help, and:

    Options                      a dataclass with its options and their defaults; see `harness.options`
    TINY                         the options of its smoke runs, one text for each
    measure(workspace, options)  starts servers, prints figures, and raises `Failure` if an answer is wrong

A figure that the benchmarks page shows also goes to `workspace.figures`; see `harness.publish`.
"""

from types import ModuleType

from harness.measurements import (
    beyond_disk,
    cluster,
    compare,
    files,
    growth,
    history,
    idle,
    kumofs,
    large,
    listings,
    memory,
    million,
    moving,
    nodes,
    refill,
    repairs,
    reports,
    room,
    scaling,
    scenario,
    segments,
    simulator,
    soak,
    sql,
    tracing,
    transactions,
    vectors,
    watchers,
    working_set,
    zones,
)

OF_VALUES = [compare, cluster, kumofs, listings, watchers, idle, tracing]
OF_SIZES = [working_set, beyond_disk, growth, memory, room, nodes]
OF_SQL = [sql, transactions, reports, vectors, segments, history, files, large, million]
OF_FAULTS_AND_MOVES = [scenario, refill, repairs, scaling, moving, zones, simulator, soak]
MEASUREMENTS: dict[str, ModuleType] = {
    module.__name__.rpartition(".")[2].replace("_", "-"): module
    for module in (*OF_VALUES, *OF_SIZES, *OF_SQL, *OF_FAULTS_AND_MOVES)
}
