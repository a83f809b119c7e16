"""Counts the threads of a process, and tells the spare ones of tokio's pools from all others.

A pool for blocking work starts a thread whenever all are busy, and ends one that has had no work for 10 s.
But it gives work to its idle threads in turn, so a few calls a second keep all of them. Its size is thus
that of its busiest moment, and can rise at any time without a leak. A thread that is stuck in its work is
not idle, and still counts.
"""

import contextlib
from collections import Counter
from pathlib import Path

# The names that Tako's runtimes give to their threads.
RUNTIMES = {"tokio-rt-worker", "upkeep", "urgent", "tako-cache"}
# FUTEX_WAIT_BITSET_PRIVATE, with which Rust waits for a condition variable.
WAIT = "0x89"


def awaited_address(thread: Path) -> str | None:
    """The condition variable for which a thread waits with a time limit, as the idle ones of a pool do."""
    match (thread / "syscall").read_text().split():
        case [_, address, operation, _, time_limit, *_] if operation == WAIT and time_limit != "0x0":
            return address
    return None


def count_threads(pid: int) -> Counter[str]:
    """Returns `threads/NAME` and `spare_threads/NAME`. The first idle thread of each pool is not spare."""
    figures, awaited = Counter[str](), set[str]()
    for thread in Path(f"/proc/{pid}/task").iterdir():
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            name = (thread / "comm").read_text().strip()
            address = awaited_address(thread) if name in RUNTIMES else None
            figures[f"{'spare_threads' if address in awaited else 'threads'}/{name}"] += 1
            if address:
                awaited.add(address)
    return figures
