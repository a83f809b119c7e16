"""Draws bars and lines in SVG. Each chart has a white ground, so that it is legible on a dark page too."""

import math
from collections.abc import Mapping, Sequence
from html import escape

from harness.publish.markdown import Chart, number

WIDTH, TOP, ROW = 800, 50, 26
BLUE, ORANGE, GREY, PALE, INK = "#2b6cb0", "#c05621", "#718096", "#e2e8f0", "#1a202c"


def text(x: float, y: float, words: str, anchor: str = "start", colour: str = INK) -> str:
    """`y` is the middle of the line."""
    return f'<text x="{x:.0f}" y="{y + 4:.0f}" text-anchor="{anchor}" fill="{colour}">{escape(words)}</text>'


def line(colour: str, *points: tuple[float, float], width: int = 1) -> str:
    path = " ".join(f"{x:.0f},{y:.0f}" for x, y in points)
    return f'<polyline points="{path}" fill="none" stroke="{colour}" stroke-width="{width}"/>'


def chart(title: str, height: int, shapes: Sequence[str]) -> Chart:
    size = f'width="{WIDTH}" height="{height}"'
    start = [
        f'<svg xmlns="http://www.w3.org/2000/svg" {size} viewBox="0 0 {WIDTH} {height}"',
        '  font-family="sans-serif" font-size="13">',
        f'<title>{escape(title)}</title><rect {size} fill="white"/>',
        f'<g font-size="15" font-weight="bold">{text(16, 22, title)}</g>',
    ]
    return Chart(title, "\n".join([*start, *shapes, "</svg>\n"]))


def bars(title: str, figures: Mapping[str, float], are_ratios: bool = False) -> Chart:
    """Ratios begin at 1, on a logarithmic scale: half and double have bars of the same length."""
    lengths = {name: math.log(it) if are_ratios else it for name, it in figures.items()}
    low, high = min(0, *lengths.values()), max(0, *lengths.values())
    left, bottom = 40 + 7 * max(map(len, figures)), TOP + ROW * len(figures)
    scale = (WIDTH - 110 - left) / (high - low or 1)
    base, shapes = left - low * scale, list[str]()
    for row, (name, length) in enumerate(lengths.items()):
        y, end = TOP + ROW * (row + 0.5), base + length * scale
        shapes += [
            line(PALE, (16, y + ROW / 2), (WIDTH - 16, y + ROW / 2)),
            text(16, y, name),
            line(ORANGE if length < 0 else BLUE, (base, y), (end, y), width=16),
            text(max(base, end) + 6, y, number(figures[name])),
        ]
    shapes.append(line(GREY, (base, TOP), (base, bottom)))
    if are_ratios:
        shapes.append(text(base - 8, bottom + 16, "Tako is slower", "end", ORANGE))
        shapes.append(text(base + 8, bottom + 16, "Tako is faster", "start", BLUE))
    return chart(title, bottom + (36 if are_ratios else 16), shapes)


def growth(title: str, nodes: Sequence[int], gains: Mapping[str, Sequence[float]]) -> Chart:
    """Two lines, beside that of growth in proportion to the nodes."""
    series = {"in proportion": [it / nodes[0] for it in nodes], **gains}
    highest = math.ceil(max(max(it) for it in series.values()))
    left, right, bottom = 50, WIDTH - 170, 300

    def place(count: int, gain: float) -> tuple[float, float]:
        return left + (right - left) * count / nodes[-1], bottom - (bottom - TOP) * gain / highest

    shapes = [text(place(it, 0)[0], bottom + 18, f"{it} nodes", "middle") for it in nodes]
    for gain in range(highest + 1):
        _, y = place(0, gain)
        shapes += [line(PALE, (left, y), (right, y)), text(left - 10, y, str(gain), "end")]
    for row, (name, colour) in enumerate(zip(series, (GREY, BLUE, ORANGE), strict=True)):
        points, y, width = list(map(place, nodes, series[name])), TOP + ROW * row, 3 if row else 1
        shapes.append(line(colour, *points, width=width))
        shapes += [f'<circle cx="{x:.0f}" cy="{y:.0f}" r="4" fill="{colour}"/>' for x, y in points if row]
        shapes += [line(colour, (right + 24, y), (right + 48, y), width=width), text(right + 56, y, name)]
    return chart(title, bottom + 40, shapes)
