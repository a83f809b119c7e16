"""How long a node takes to restart, and a cluster to remove a node that has failed.

A single node gets values of 100 bytes, and writes no snapshot. It is killed and started, then stopped and
started, and must still have every value. For each removal, one of four nodes is killed or frozen, and
`tako ctl detach` follows at once. The store is a folder.
"""

import signal
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Annotated

from harness.cluster import WITHOUT_STEPS, Cluster, SingleNode, deployment, numbered_nodes
from harness.errors import expect
from harness.figures import timed
from harness.load import Compare, server
from harness.programs import output_of
from harness.workspace import Workspace

TINY = ["--keys 200"]
# Written just before a node fails.
RECENT_KEYS = 1000


@dataclass(frozen=True)
class Options:
    keys: Annotated[int, "values of the node that restarts"] = 1_000_000


def show(workspace: Workspace, name: str, work: Callable[[], object]) -> None:
    seconds = timed(work)
    print(f"{name}: {seconds:.2f} s")
    workspace.figures.note(name, seconds=seconds)


def restarts(workspace: Workspace, compare: Compare, keys: int) -> None:
    node = SingleNode(workspace, WITHOUT_STEPS, "--store", f"file://{workspace.folder}/store")
    target, data = [server("node", "memcached", node.memcached)], ["--keys", keys, "--value-bytes", 100]
    compare.run("set-all", target, *data)
    expect(node.http.metric("tako_uncovered_records"), keys, "the values that are in no snapshot")
    node.process.kill()
    show(workspace, f"a start after `kill -9`, with {keys:,} values in the journal", node.start)
    expect(node.process.stop(), 0, "the node's exit code")
    show(workspace, "a start with these values after a clean stop", node.start)
    compare.run("get-all", target, *data)


def removal(workspace: Workspace, compare: Compare, is_frozen: bool) -> None:
    nodes = numbered_nodes([1, 2, 3, 4])
    layout = deployment(*([it] for it in nodes), buckets_per_key=3)
    cluster = Cluster(workspace, {"deployments": {"d": layout}}, nodes=nodes)
    target = [server("proxy", "http", cluster.proxy)]
    compare.run("set-all", target, "--keys", RECENT_KEYS)
    if is_frozen:
        # It could not stop with the others.
        workspace.callback(cluster.signal, "n4", signal.SIGKILL)
    cluster.signal("n4", signal.SIGSTOP if is_frozen else signal.SIGKILL)
    detach = [workspace.programs.tako(), "ctl", "detach", "n4", "--coordinator", cluster.coordinator]
    name = f"removal of a node that was just {'frozen' if is_frozen else 'killed'}"
    show(workspace, name, partial(output_of, *detach))
    compare.run("get-all", target, "--keys", RECENT_KEYS)


def measure(workspace: Workspace, options: Options) -> None:
    compare = Compare(workspace)
    with workspace.inner() as part:
        restarts(part, compare, options.keys)
    for is_frozen in (False, True):
        with workspace.inner() as part:
            removal(part, compare, is_frozen)
