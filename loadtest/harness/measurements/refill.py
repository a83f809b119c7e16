"""The time until an empty node votes, right after writes at full speed. The store is MinIO. Needs wrk."""

from dataclasses import dataclass
from typing import Annotated

from harness.load import Wrk
from harness.over_minio import ClusterOverMinio
from harness.programs import require
from harness.workspace import Workspace

TINY = ["--seconds 1 --rounds 1"]
LUA = """
local value = ("v"):rep(100)
function request() return wrk.format("PUT", "/values/" .. math.random(1e9), nil, value) end
"""


@dataclass(frozen=True)
class Options:
    seconds: Annotated[int, "time of the writes in each round"] = 30
    rounds: Annotated[int, "number of rounds"] = 3


def measure(workspace: Workspace, options: Options) -> None:
    require("wrk")
    cluster = ClusterOverMinio(workspace, {}, memory_mib=4096)
    wrk = Wrk(workspace.write("put.lua", LUA), options.seconds)
    for _ in range(options.rounds):
        rate = wrk.rate(cluster.proxy)
        print(f"{rate:.0f} writes a second")
        workspace.figures.note("writes", rate=rate)
        cluster.replace("n3")
