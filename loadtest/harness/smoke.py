"""Runs every measurement once at a tiny size, to show that it still works.

Prints a line for each run, and the output of those that fail. The figures would mean nothing. A run that
lacks a program is "ignored", and one that lacks only a peer says so.
"""

import shlex
import signal
import subprocess
import time
from dataclasses import dataclass
from typing import Annotated

from harness.errors import BadOption, Failure, Missing
from harness.measurements import MEASUREMENTS
from harness.programs import ENTRY, SKIPPED
from harness.publish import command as publish
from harness.workspace import Workspace

SECONDS_MAX = 600
TESTED = {**MEASUREMENTS, "publish": publish}


@dataclass(frozen=True)
class Options:
    only: Annotated[tuple[str, ...], "only these measurements"] = ()
    strict: Annotated[bool, "fail if a program or a peer is missing"] = False
    verbose: Annotated[bool, "print the output of all runs"] = False


def passes(workspace: Workspace, options: Options, line: str) -> bool:
    begun = time.monotonic()
    command = [ENTRY, *shlex.split(line), "--hurry", *workspace.programs.options()]
    process = workspace.start("measurement", *command, last_signal=signal.SIGTERM)
    try:
        code = process.child.wait(SECONDS_MAX)
    except subprocess.TimeoutExpired:
        print(f"stopping `{line}` after {SECONDS_MAX} s")
        code = process.stop()
    said = process.said().splitlines()
    lacks = sorted({it.removeprefix(SKIPPED) for it in said if it.startswith(SKIPPED)})
    if code == Missing.exit_code:
        lacks = said[-1:]
    has_failed = code not in (0, Missing.exit_code) or (options.strict and bool(lacks))
    result = "FAILED" if has_failed else "ignored" if code else "partly" if lacks else "ok"
    print(f"{result:8}{time.monotonic() - begun:4.0f} s  {line}")
    for detail in said if has_failed or options.verbose else lacks:
        print(f"    {detail}")
    return not has_failed


def measure(workspace: Workspace, options: Options) -> None:
    if unknown := set(options.only) - set(TESTED):
        raise BadOption(f"there is no measurement {min(unknown)}; see loadtest/run --help")
    # Builds the examples before the first run's time begins.
    for example in ("compare", "least", "least_reads", "relay"):
        workspace.programs.example(example)
    lines = [f"{name} {tiny}" for name in options.only or TESTED for tiny in TESTED[name].TINY]
    failed = [line for line in lines if not passes(workspace, options, line)]
    if failed:
        raise Failure(f"{len(failed)} of {len(lines)} runs failed")
