"""What Linux tells about processes, the machine and files."""

import contextlib
import os
import resource
import time
from pathlib import Path

MIB = 1 << 20


def processors() -> int:
    return len(os.sched_getaffinity(0))


def machine() -> str:
    """The processor, the cores and the memory, in words."""
    lines = (line.partition(":") for line in Path("/proc/cpuinfo").read_text().splitlines())
    facts = {name.strip(): value.strip() for name, _, value in lines}
    model = facts.get("model name", os.uname().machine).replace("(R)", "").replace(" Processor", "")
    kind = "virtual " if "hypervisor" in facts.get("flags", "") else ""
    return f"{kind}{model}, {processors()} cores, {machine_memory_mib() / 1024:.0f} GiB"


def field(file: str, name: str) -> int:
    """The number in the line `NAME: NUMBER` of a file below /proc."""
    lines = Path("/proc", file).read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith(f"{name}:"))


def memory_mib(pid: int, kind: str = "VmRSS") -> float:
    """Resident memory. The kind `VmHWM` is its peak, and `RssAnon` leaves out mapped files."""
    return field(f"{pid}/status", kind) / 1024


def machine_memory_mib() -> int:
    return field("meminfo", "MemTotal") // 1024


def processor_seconds(pid: int) -> float:
    # The clock of that process's processor time; see clock_getcpuclockid(3).
    return time.clock_gettime((~pid << 3) | 2)


def written_bytes(pid: int) -> int:
    return field(f"{pid}/io", "wchar")


def descendants(pid: int) -> list[int]:
    """The children of a process, their children, and so on."""
    children: dict[int, list[int]] = {}
    for stat in Path("/proc").glob("[0-9]*/stat"):
        # Any process may end meanwhile.
        with contextlib.suppress(OSError):
            parent = int(stat.read_text().rpartition(")")[2].split()[1])
            children.setdefault(parent, []).append(int(stat.parent.name))
    found = [pid]
    for one in found:
        found += children.get(one, [])
    return found[1:]


def stolen_seconds() -> float:
    """The time in which the host of a virtual machine ran something else. Only Linux counts it."""
    stat = Path("/proc/stat")
    return int(stat.read_text().split()[8]) / os.sysconf("SC_CLK_TCK") if stat.exists() else 0


def disk_mib(folder: Path) -> int:
    """The room that a folder takes, as `du` counts it."""
    blocks: dict[int, int] = {}
    for place, _, names in os.walk(folder):
        for name in (".", *names):
            # A running server may remove a file at any time.
            with contextlib.suppress(FileNotFoundError):
                status = Path(place, name).lstat()
                blocks[status.st_ino] = status.st_blocks
    return -(-512 * sum(blocks.values()) // MIB)


def allow_all_open_files() -> None:
    most = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
