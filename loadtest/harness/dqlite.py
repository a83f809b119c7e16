"""Runs dqlite's own benchmark on three nodes.

It begins before the other nodes vote, and commits on one disk until then. So only its last seconds count, and
all three nodes must vote before these.
"""

import subprocess
import sys
import time
from dataclasses import dataclass

from harness.errors import Failure
from harness.workspace import Workspace, free_address, wait

# In more than half of the runs on some machines, dqlite promotes its last node only after half a minute.
ATTEMPTS = 20


@dataclass(frozen=True)
class Benchmark:
    clients: int
    seconds: int
    value_bytes: int

    def latencies_ms(self, workspace: Workspace) -> list[float]:
        for _ in range(ATTEMPTS):
            with workspace.inner() as part:
                if latencies := self.attempt(part):
                    return latencies
            print("dqlite's nodes did not vote in time, so this run does not count", file=sys.stderr)
        raise Failure(f"none of {ATTEMPTS} runs of dqlite counts")

    def attempt(self, workspace: Workspace) -> list[float]:
        first, *others = addresses = [free_address() for _ in range(3)]
        folder = workspace.folder / "driver"
        load = ["--duration", self.seconds + 3, "--workers", self.clients, "--value-size", self.value_bytes]
        cluster = ["--db", first, "--driver", "--cluster", ",".join(map(str, addresses))]
        driver = workspace.start("dqlite", "dqlite-benchmark", "--dir", folder, *cluster, *load)
        for other in others:
            time.sleep(1)
            name = f"dqlite-{other.port}"
            workspace.start(
                name, "dqlite-benchmark", "--dir", workspace.folder / name, "--db", other, "--join", first
            )

        def is_over() -> bool:
            return not driver.is_running() or "Benchmark done" in driver.said()

        def all_vote() -> bool:
            try:
                asked = ["dqlite", "-s", str(first), "x", ".cluster"]
                return (
                    subprocess.run(asked, check=False, capture_output=True, timeout=10).stdout.count(b"voter")
                    == 3
                )
            except subprocess.TimeoutExpired:
                return False

        wait("dqlite's nodes", lambda: is_over() or all_vote(), self.seconds + 300, every=0.3)
        voting_nanos = time.time_ns()
        wait("the end of dqlite's benchmark", is_over, self.seconds + 300, every=0.5)
        # After a summary, each line has the time of a commit and how long it took.
        rows = (
            line.split() for file in folder.glob("*/results/*exec*") for line in file.read_text().splitlines()
        )
        commits = [(int(row[0]), float(row[1])) for row in rows if len(row) == 2 and len(row[0]) > 15]
        if not commits:
            raise driver.failure("it made no commit")
        since = max(commits)[0] - self.seconds * 10**9
        return [millis for at, millis in commits if since <= at] if voting_nanos <= since else []
