"""The memory of a key that no snapshot has yet, and what comes back after deletes.

The second part fills a node, reads and deletes all, and waits for a step after each. Then it shows the node's
memory and disk each minute. The store is a folder of its own.
"""

from dataclasses import dataclass
from typing import Annotated

from harness import system
from harness.cluster import WITHOUT_STEPS, Settings, SingleNode, wait_for_steps
from harness.load import Compare, server
from harness.workspace import Workspace

TINY = ["--uncovered-keys 1100 --keys 200 --minutes 1"]
FIRST_KEYS = 1000


@dataclass(frozen=True)
class Options:
    uncovered_keys: Annotated[tuple[int, ...], "numbers of keys in the first part"] = (
        300_000,
        600_000,
        1_000_000,
        1_500_000,
        2_000_000,
    )
    keys: Annotated[int, "values of 1,000 bytes in the second part"] = 300_000
    minutes: Annotated[int, "time to watch the node after the deletes"] = 6
    no_deletes: Annotated[bool, "leave out the second part"] = False


def start(workspace: Workspace, settings: Settings) -> SingleNode:
    return SingleNode(
        workspace, {"durability": "os", **settings}, "--store", f"file://{workspace.folder}/store"
    )


def uncovered(workspace: Workspace, compare: Compare, options: Options) -> None:
    node = start(workspace, WITHOUT_STEPS)
    target = [server("node", "memcached", node.memcached)]
    compare.run("set-all", target, "--keys", FIRST_KEYS, "--value-bytes", 100)
    before, written = system.memory_mib(node.process.pid), 0
    for keys in sorted(options.uncovered_keys):
        compare.run("set-all", target, "--keys", keys, "--skip", written, "--value-bytes", 100)
        written = keys
        if (found := node.http.metric("tako_uncovered_records")) != max(keys, FIRST_KEYS):
            raise node.process.failure(f"only {found:.0f} of {keys} keys are uncovered, so a step came")
        workspace.pause(2)
        each = (system.memory_mib(node.process.pid) - before) * system.MIB / keys - 100
        workspace.figures.note("a recent key", bytes=each)
        print(f"{keys} uncovered keys: {each:.0f} bytes each, beside the value")


def after_deletes(workspace: Workspace, compare: Compare, options: Options) -> None:
    node = start(workspace, {})

    def show(when: str) -> None:
        memory = system.memory_mib(node.process.pid)
        print(f"{when}: {memory:.0f} MiB of memory, {system.disk_mib(node.var)} MiB of disk")

    show("empty")
    for what in ("set-all", "get-all", "delete-all"):
        compare.run(
            what, [server("node", "memcached", node.memcached)], "--keys", options.keys, "--value-bytes", 1000
        )
        wait_for_steps([node.http])
        show(f"after {what} of {options.keys / 1000:g} MB")
    for minute in range(1, options.minutes + 1):
        workspace.pause(60)
        show(f"minute {minute}")


def measure(workspace: Workspace, options: Options) -> None:
    compare = Compare(workspace)
    for measure_part in [uncovered] if options.no_deletes else [uncovered, after_deletes]:
        with workspace.inner() as part:
            measure_part(part, compare, options)
