"""Draws the samples of a run as one SVG picture. The second half is shaded, and ticks mark the faults."""

import html
import itertools
import math
from collections.abc import Iterator, Mapping
from pathlib import Path

from harness.soak.record import Run, Series
from harness.soak.verdict import RESOURCES

FILE = "plots.svg"
WIDTH, HEIGHT, LEFT, TOP, LEGEND, BELOW = 440, 170, 55, 35, 165, 40
PANEL_WIDTH, PANEL_HEIGHT = LEFT + WIDTH + LEGEND, TOP + HEIGHT + BELOW
COLOURS = ["#0072b2", "#d55e00", "#009e73", "#cc79a7", "#e69f00", "#56b4e9", "#000000"]


def ticks(most: float) -> list[float]:
    """Round numbers from 0 up to at least `most`."""
    most = most or 1
    power = 10 ** math.floor(math.log10(most / 6))
    step = next(power * it for it in (1, 2, 5, 10) if most <= 6 * power * it)
    return [step * it for it in range(math.ceil(most / step) + 1)]


def panel(run: Run, title: str, lines: Mapping[str, Series]) -> Iterator[str]:
    minutes = max(run.planned_minutes, run.samples[-1][0])
    levels = ticks(max((it for line in lines.values() for _, it in line), default=0))

    def x(at: float) -> float:
        return round(WIDTH * at / minutes, 1)

    def y(figure: float) -> float:
        return round(HEIGHT * (1 - figure / levels[-1]), 1)

    yield f'<text y="-12" font-weight="bold">{html.escape(title)}</text>'
    yield f'<rect x="{WIDTH / 2}" width="{WIDTH / 2}" height="{HEIGHT}" fill="#f2f2f2"/>'
    for level in levels:
        yield f'<path d="M0 {y(level)}h{WIDTH}" stroke="#ddd"/>'
        yield f'<text x="-6" y="{y(level) + 4}" text-anchor="end">{level:g}</text>'
    for at in (it for it in ticks(minutes) if it <= minutes):
        yield f'<text x="{x(at)}" y="{HEIGHT + 22}" text-anchor="middle">{at:g} min</text>'
    for at, fault in run.faults:
        yield f'<path d="M{x(at)} {HEIGHT}v7" stroke="#888"><title>{html.escape(fault)}</title></path>'
    for row, ((name, line), colour) in enumerate(zip(lines.items(), itertools.cycle(COLOURS))):
        points = " ".join(f"{x(at)},{y(figure)}" for at, figure in line)
        yield f'<polyline points="{points}" fill="none" stroke="{colour}"/>'
        yield f'<text x="{WIDTH + 10}" y="{10 + 16 * row}" fill="{colour}">{html.escape(name)}</text>'


def panels(run: Run) -> Iterator[tuple[str, dict[str, Series]]]:
    for resource in RESOURCES:
        paths = {path.partition("/")[0]: path for path in resource.paths}
        if len(paths) == 1:
            (whole,) = resource.paths
            parts = sorted(run.paths(whole), key=lambda it: -run.samples[-1][1].get(it, 0))
            paths |= {it.removeprefix(f"{whole}/"): it for it in parts[:5]}
        yield (
            resource.title,
            {name: [(at, it / resource.unit) for at, it in run.series(path)] for name, path in paths.items()},
        )
    for title, prefix in {"operations a second": "load/done", "failures a second": "load/failed"}.items():
        yield title, {it.removeprefix(f"{prefix}/"): rates(run.series(it)) for it in run.paths(prefix)}


def rates(counts: Series) -> Series:
    pairs = itertools.pairwise(counts)
    return [(end, (new - old) / (end - start) / 60) for (start, old), (end, new) in pairs if start < end]


def draw(run: Run, folder: Path) -> Path:
    groups = [
        f'<g transform="translate({LEFT + at % 2 * PANEL_WIDTH} {TOP + at // 2 * PANEL_HEIGHT})">'
        + "\n".join(panel(run, title, lines))
        + "</g>\n"
        for at, (title, lines) in enumerate(panels(run))
    ]
    size = f'width="{2 * PANEL_WIDTH}" height="{math.ceil(len(groups) / 2) * PANEL_HEIGHT}"'
    (folder / FILE).write_text(
        f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="12">\n'
        f'<rect {size} fill="white"/>\n{"".join(groups)}</svg>\n'
    )
    return folder / FILE
