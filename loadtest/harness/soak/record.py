"""The file of samples. Each line is a JSON object: the plan, a sample, a fault, a wrong answer or the end.

A sample maps paths to numbers, such as `n1/descriptors/socket`. So a total is the sum below a prefix, and
whatever grows can be broken down afterwards. Sizes are bytes.
"""

import contextlib
import json
import os
import re
import threading
import time
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from harness import system
from harness.errors import Failure
from harness.soak.servers import Servers
from harness.soak.threads import count_threads

FILE = "samples.ndjson"
# Minutes, each with a figure.
Series = list[tuple[float, float]]


class Recorder:
    def __init__(self, folder: Path) -> None:
        self.file, self.begun, self.lock = folder / FILE, time.monotonic(), threading.Lock()
        self.file.write_text("")

    def seconds(self) -> float:
        return time.monotonic() - self.begun

    def write(self, **line: object) -> None:
        with self.lock, self.file.open("a") as file:
            print(json.dumps({"seconds": round(self.seconds(), 1), **line}), file=file)


def files(folder: Path) -> Iterator[tuple[str, os.stat_result]]:
    for place, _, names in os.walk(folder):
        for name in names:
            with contextlib.suppress(FileNotFoundError):
                yield f"{place}/{name}"[len(str(folder)) + 1 :], os.lstat(f"{place}/{name}")


def of_store(folder: Path) -> Counter[str]:
    """MinIO keeps each object as a folder, with the file `xl.meta` of some hundred bytes more."""
    figures = Counter[str]()
    for path, status in files(folder):
        found = re.match(r"(partitions)/[^/]+/db/(\w+)|(log)/[^/]+/([a-z]+)", path)
        kind = "/".join(filter(None, found.groups())) if found else "other"
        figures[f"store/bytes/{kind}"] += status.st_size
        figures[f"store/objects/{kind}"] += path.endswith("/xl.meta")
    return figures


def of_process(servers: Servers, name: str) -> Counter[str]:
    figures, pid = Counter[str](), servers.processes[name].pid
    for path, status in files(servers.var(name)):
        kind = "/".join(Path(path).parts[2:-1][:2]) if path.startswith("data/") else ""
        figures[f"disk/{kind or 'other'}"] += 512 * status.st_blocks
    figures["memory/own"] = 1024 * system.field(f"{pid}/status", "RssAnon")
    figures["program"] = 1024 * system.field(f"{pid}/status", "RssFile")
    figures["processor_ms"] = round(1000 * system.processor_seconds(pid))
    figures.update(count_threads(pid))
    for child in system.descendants(pid):
        # A process that has just ended lacks the field.
        with contextlib.suppress(OSError, StopIteration):
            figures["memory/sql"] += 1024 * system.field(f"{child}/status", "RssAnon")
    for descriptor in Path(f"/proc/{pid}/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):
            target = os.readlink(descriptor)
            kind = "deleted" if target.endswith("(deleted)") else "file"
            figures[f"descriptors/{kind if target.startswith('/') else target.partition(':')[0]}"] += 1
    return figures


def sample(servers: Servers) -> dict[str, float]:
    """Take it while no fault lasts, because it asks each process."""
    figures: dict[str, float] = dict(of_store(servers.store_folder))
    figures["store/processor_ms"] = round(1000 * system.processor_seconds(servers.minio.process.pid))
    for name, address in servers.http.items():
        figures |= {f"{name}/{path}": number for path, number in of_process(servers, name).items()}
        for line in address.get("/metrics").splitlines():
            series, _, value = line.rpartition(" ")
            if line.startswith("tako_") and "_bucket{" not in series:
                figures[f"{name}/metrics/{series}"] = float(value)
    return figures


@dataclass(frozen=True)
class Run:
    """The content of a file of samples, which may still grow. Times are minutes."""

    planned_minutes: float
    samples: list[tuple[float, dict[str, float]]]
    faults: list[tuple[float, str]]
    wrong: list[str]
    is_audited: bool

    def series(self, prefix: str) -> Series:
        """The sums of all figures at and below a path."""
        paths = self.paths(prefix)
        return [(at, sum(figures.get(path, 0) for path in paths)) for at, figures in self.samples]

    def paths(self, prefix: str) -> list[str]:
        known = {path for _, figures in self.samples for path in figures}
        return sorted(path for path in known if f"{path}/".startswith(f"{prefix}/"))


def read(folder: Path) -> Run:
    # The last line may be unfinished.
    lines = [json.loads(line) for line in (folder / FILE).read_text().split("\n")[:-1]]
    samples = [(it["seconds"] / 60, it["sample"]) for it in lines if "sample" in it]
    if not samples:
        raise Failure(f"{folder / FILE} has no sample")
    return Run(
        planned_minutes=lines[0]["plan"]["minutes"],
        samples=samples,
        faults=[(it["seconds"] / 60, it["fault"]) for it in lines if "fault" in it],
        wrong=[it["wrong"] for it in lines if "wrong" in it],
        is_audited=any("audited" in it for it in lines),
    )
