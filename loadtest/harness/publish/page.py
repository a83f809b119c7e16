"""Keeps each section's result in a file, and writes the page's tables and charts from these files.

A block of the page runs from `<!-- figures: NAME -->` to `<!-- end -->`. Text outside the blocks is never
changed, and neither is a block whose section has no result.
"""

import dataclasses
import json
import re
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from harness.errors import Failure
from harness.figures import Figures
from harness.programs import ROOT
from harness.publish import overview
from harness.publish.markdown import Chart
from harness.publish.sections import SECTIONS, Section

PUBLISHED = ROOT / "docs/reference/benchmarks.md"


@dataclass(frozen=True)
class Result:
    # What `tako --version` says.
    program: str
    program_sha256: str
    machine: str
    date: str
    seconds: int
    # The figures of each command.
    runs: dict[str, Figures]

    def label(self) -> str:
        commands = ", ".join(f"`loadtest/run {it}`" for it in self.runs)
        peers = {name: it for run in self.runs.values() for name, it in run.versions.items()}
        programs = ", ".join([self.program, *(f"{name} {it}" for name, it in peers.items())])
        return f"<sub>{commands} · {programs} · {self.machine}</sub>"


def replace(file: Path, text: str) -> None:
    """An interrupted run leaves the old file or the new one."""
    file.parent.mkdir(parents=True, exist_ok=True)
    draft = file.with_name(f"{file.name}.draft")
    draft.write_text(text)
    draft.replace(file)


class Page:
    """benchmarks.md in a folder, with its results and charts in benchmarks/ beside it."""

    def __init__(self, folder: Path) -> None:
        self.file, self.results = folder / PUBLISHED.name, folder / PUBLISHED.stem
        if not self.file.exists():
            replace(self.file, PUBLISHED.read_text())

    def result(self, section: Section) -> Result | None:
        file = self.results / f"{section.name}.json"
        if not file.exists():
            return None
        try:
            saved = json.loads(file.read_text())
            return Result(**saved | {"runs": {name: Figures(**it) for name, it in saved["runs"].items()}})
        except (ValueError, KeyError, TypeError) as error:
            raise Failure(f"{file} is damaged ({error}); restore or delete it") from None

    def save(self, section: Section, result: Result) -> None:
        text = json.dumps(dataclasses.asdict(result), indent=2)
        # The rounds of a quantity share a line.
        text = re.sub(r"\[\n[^]]*\]", lambda it: json.dumps(json.loads(it[0])), text)
        replace(self.results / f"{section.name}.json", f"{text}\n")

    def draw(self, section: Section) -> None:
        if not (result := self.result(section)):
            return
        measured = {it.name: next(iter(found.runs.values())) for it in SECTIONS if (found := self.result(it))}
        try:
            for name, parts in section.tables(*result.runs.values()).items():
                self.fill(name, [*parts, result.label()])
            self.fill("overview", overview.draw(measured))
        except (LookupError, ArithmeticError, ValueError, TypeError) as error:
            raise Failure(f"the saved figures do not fit the tables: {error!r}") from None

    def fill(self, name: str, parts: Sequence[str | Chart]) -> None:
        before, start, rest = self.file.read_text().partition(f"<!-- figures: {name} -->")
        old, end, after = rest.partition("<!-- end -->")
        if not end or "<!-- figures:" in old:
            raise Failure(f"{self.file} lacks `<!-- figures: {name} -->`, or the `<!-- end -->` after it")
        texts = []
        for part in parts:
            if isinstance(part, Chart):
                replace(self.results / f"{name}.svg", part.svg)
                texts.append(f"![{part.title}]({self.results.name}/{name}.svg)")
            else:
                texts.append(part)
        replace(self.file, "\n\n".join([before + start, *texts, end + after]))
