"""Writes numbers and tables as the benchmarks page shows them."""

import math
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

from harness.figures import Figures


@dataclass(frozen=True)
class Chart:
    title: str
    svg: str


# For each marker of the page, its tables and at most one chart.
Blocks = dict[str, list[str | Chart]]
Row = Sequence[str | float]


def number(value: float) -> str:
    """A count is exact. Any other figure has three digits, or two if it is below 1."""
    if isinstance(value, int) or value == 0:
        return f"{value:,.0f}"
    digits = 2 if abs(value) < 0.995 else 3
    rounded = float(f"{value:.{digits}g}")
    decimals = digits - 1 - math.floor(math.log10(abs(rounded)))
    return f"{rounded:,.{max(0, decimals)}f}"


def table(titles: Sequence[str], rows: Iterable[Row]) -> str:
    def line(cells: Row) -> str:
        return "| " + " | ".join(it if isinstance(it, str) else number(it) for it in cells) + " |"

    if not (lines := list(map(line, rows))):
        raise LookupError(f"any row of {line(titles)}")
    return "\n".join([line(titles), "|---" * len(titles) + "|", *lines])


def cells(figures: Figures, subject: str, *quantities: str) -> list[float]:
    return [figures.median(subject, it) for it in quantities]


def by_subject(figures: Figures, title: str, subjects: Mapping[str, str], **columns: str) -> str:
    """A row for each subject and a column for each quantity. Both mappings lead to the titles."""
    rows: list[Row] = [[name, *cells(figures, subject, *columns)] for subject, name in subjects.items()]
    return table([title, *columns.values()], rows)


def named(figures: Figures, prefix: str = "") -> dict[str, str]:
    """The subjects with this prefix, each with the rest of its name as its title."""
    return {prefix + rest: rest for rest in figures.below(prefix)}
