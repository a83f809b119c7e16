"""The room that small values take in the object store.

The default cluster gets values of 100 bytes that do not compress, each once, and then writes snapshots.
The log is counted apart, because the store keeps it only for the time that `history` names.
"""

from dataclasses import dataclass
from pathlib import Path
from typing import Annotated

from harness.cluster import Cluster
from harness.load import Compare, server
from harness.workspace import Workspace

TINY = ["--keys 200"]
KEY_BYTES, VALUE_BYTES = len("key-00000000"), 100


@dataclass(frozen=True)
class Options:
    keys: Annotated[int, "number of keys"] = 200_000


def bytes_in(folder: Path) -> int:
    return sum(it.stat().st_size for it in folder.rglob("*") if it.is_file())


def measure(workspace: Workspace, options: Options) -> None:
    compare, cluster = Compare(workspace), Cluster(workspace)
    target = [server("proxy", "memcached", cluster.memcached)]
    compare.run("set-all", target, "--keys", options.keys, "--value-bytes", VALUE_BYTES)
    cluster.request_steps()
    cluster.process.stop()
    written = options.keys * (KEY_BYTES + VALUE_BYTES)
    stored, logged = (bytes_in(cluster.var / it) / written for it in ("store", "store/log"))
    print(f"for each byte of keys and values: {stored - logged:.2f} in snapshots, {logged:.2f} in the log")
    workspace.figures.note("store", snapshot_factor=stored - logged, log_factor=logged)
