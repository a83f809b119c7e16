"""Measures the figures of docs/reference/benchmarks.md, and writes its tables and charts.

Run it on an idle machine. It saves the results and the page after each section, and goes on after one that
fails. It skips the sections that this same program has measured with the same commands, so the next run
continues an interrupted one. A section that is not measured keeps its table and its label.
"""

import hashlib
import json
import shlex
import signal
import subprocess
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated

from harness import system
from harness.errors import BadOption, Failure, Missing
from harness.figures import Figures, print_head, print_row
from harness.programs import ENTRY, output_of
from harness.publish.page import PUBLISHED, Page, Result
from harness.publish.sections import SECTIONS, Section
from harness.workspace import Workspace

TINY = [f"--tiny --only {it.name}" for it in SECTIONS]


@dataclass(frozen=True)
class Options:
    only: Annotated[tuple[str, ...], "only these sections, in this order"] = ()
    again: Annotated[bool, "also measure the sections that this program has measured"] = False
    minutes: Annotated[float | None, "start no section that is expected to end after this time"] = None
    list: Annotated[bool, "only list the sections, with their expected minutes and their needs"] = False
    draw: Annotated[bool, "only write the tables and charts from the saved results"] = False
    out: Annotated[Path | None, "write a copy of the page, and the results, to this folder"] = None
    tiny: Annotated[bool, "try it at tiny sizes; without --out, in a temporary folder"] = False


def chosen(options: Options) -> list[Section]:
    sections = {it.name: it for it in SECTIONS}
    if unknown := set(options.only) - set(sections):
        raise BadOption(f"there is no section {min(unknown)}; see loadtest/run publish --list")
    return [sections[name] for name in options.only or sections]


def open_page(workspace: Workspace, options: Options) -> Page:
    folder = options.out or (workspace.folder if options.tiny else PUBLISHED.parent)
    named = (workspace.programs.named_tako, workspace.programs.named_examples)
    is_debug = any(it and it.resolve().parent.name == "debug" for it in named)
    if folder.resolve() == PUBLISHED.parent and (options.tiny or workspace.hurries or is_debug):
        raise BadOption("figures of --tiny, --hurry or a debug build mean nothing; give --out another folder")
    return Page(folder)


def print_sections(page: Page, sections: list[Section]) -> None:
    print_head("section", "expected minutes", "in total", "needs", "saved result")
    total = 0.0
    for section in sections:
        total += section.minutes
        result = page.result(section)
        saved = f"{result.program}, in {result.seconds / 60:.1f} minutes" if result else "none"
        print_row(section.name, section.minutes, f"{total:g}", ", ".join(section.needs), saved)


def run(workspace: Workspace, command: str, minutes_max: float) -> Figures:
    """Runs a measurement in a process of its own, so that nothing of it affects the next one."""
    print(f"  loadtest/run {command}")
    with workspace.inner() as part:
        file = part.folder / "figures.json"
        words = [*shlex.split(command), *part.programs.options(), *["--hurry"] * part.hurries]
        process = part.start(words[0], ENTRY, *words, "--figures", file, last_signal=signal.SIGTERM)
        try:
            code = process.child.wait(60 * minutes_max)
        except subprocess.TimeoutExpired:
            raise process.failure(f"it did not end within {minutes_max:g} minutes") from None
        if code == Missing.exit_code:
            raise Missing(process.said().splitlines()[-1])
        if code:
            raise process.failure(f"exit code {code}")
        return Figures(**json.loads(file.read_text()))


def publish(workspace: Workspace, options: Options, page: Page, section: Section, minutes_left: float) -> str:
    """Returns what became of the section."""
    tako, commands = workspace.programs.tako(), section.commands(options.tiny)
    checksum, saved = hashlib.sha256(tako.read_bytes()).hexdigest(), page.result(section)
    if saved and not options.again and (saved.program_sha256, list(saved.runs)) == (checksum, commands):
        page.draw(section)
        return "skipped, because this program has measured it"
    if minutes_left < section.minutes:
        return f"left for another run, because it takes about {section.minutes:g} minutes"
    print(f"{section.name}: about {section.minutes:g} minutes at its full size")
    section.prepare(workspace.programs)
    version, begun = output_of(tako, "--version").stdout.strip(), time.monotonic()
    # The limit ends a measurement that hangs, and leaves time for a slow machine.
    runs = {it: run(workspace, it, minutes_max=2 + 3 * section.minutes) for it in commands}
    seconds = round(time.monotonic() - begun)
    page.save(section, Result(version, checksum, system.machine(), time.strftime("%Y-%m-%d"), seconds, runs))
    page.draw(section)
    return f"measured in {seconds} s"


def measure(workspace: Workspace, options: Options) -> None:
    sections, page = chosen(options), open_page(workspace, options)
    if options.list:
        print_sections(page, sections)
        return
    if options.draw:
        for section in sections:
            page.draw(section)
        return
    workspace.programs.tako()
    end, failures = time.monotonic() / 60 + (options.minutes or float("inf")), dict[str, Exception]()
    for section in sections:
        try:
            outcome = publish(workspace, options, page, section, end - time.monotonic() / 60)
        except (Failure, OSError) as error:
            failures[section.name], outcome = error, f"FAILED: {error}"
        print(f"{section.name}: {outcome}")
    print(f"The page is {page.file}, and the results are in {page.results}.")
    if any(not isinstance(it, Missing) for it in failures.values()):
        raise Failure(f"these sections failed: {' '.join(failures)}")
    if failures:
        raise Missing("; ".join(f"{name}: {error}" for name, error in failures.items()))
