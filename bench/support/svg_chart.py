"""Line charts with a logarithmic x axis, written as SVG. A fresh clone has no matplotlib."""

import math
from collections.abc import Iterator, Sequence
from html import escape
from typing import NamedTuple

WIDTH, HEIGHT = 960, 420
LEFT, RIGHT, TOP, BOTTOM = 70, 700, 50, 360
"""The edges of the plotting area. The legend is to its right."""
INSET = 20
"""Between those edges and the outermost points."""
COLOURS = "#0072b2", "#d55e00", "#009e73", "#cc79a7", "#e69f00", "#56b4e9", "#7f3c8d", "#555555", "#99b500"


class Curve(NamedTuple):
    """A line through `points`, and perhaps a star of the same colour."""

    name: str
    points: Sequence[tuple[float, float]]
    star: tuple[float, float] | None = None


class Chart(NamedTuple):
    """Curves below a dashed line at `limit`. The `notes` follow the legend."""

    title: str
    x_label: str
    y_label: str
    x_ticks: dict[float, str]
    curves: Sequence[Curve]
    limit: float
    notes: Sequence[str]


class _Scale:
    """The mapping from a chart's values to pixels."""

    def __init__(self, chart: Chart) -> None:
        points = [point for curve in chart.curves for point in curve.points]
        points += [curve.star for curve in chart.curves if curve.star]
        logarithms = [math.log(x) for x, _ in points]
        self._first = min(logarithms)
        self._span = max(logarithms) - self._first or 1.0
        self._highest = 1.08 * max(chart.limit, *(y for _, y in points))

    def x(self, value: float) -> int:
        fraction = (math.log(value) - self._first) / self._span
        return round(LEFT + INSET + fraction * (RIGHT - LEFT - 2 * INSET))

    def y(self, value: float) -> int:
        return round(BOTTOM - value / self._highest * (BOTTOM - TOP))

    def list_y_ticks(self) -> list[float]:
        """Return at most nine round values."""
        unit = 10.0 ** math.floor(math.log10(self._highest / 8))
        step = next(unit * factor for factor in (1, 2, 5, 10) if 8 * unit * factor >= self._highest)
        return [number * step for number in range(int(self._highest / step) + 1)]


def render(charts: Sequence[Chart]) -> str:
    """Return a document with one chart below the other."""
    size = f'viewBox="0 0 {WIDTH} {HEIGHT * len(charts)}" width="{WIDTH}"'
    lines = [f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="13">']
    lines.append('<rect width="100%" height="100%" fill="white"/>')
    for number, chart in enumerate(charts):
        scale = _Scale(chart)
        lines.append(f'<g transform="translate(0 {number * HEIGHT})">')
        lines += _draw_axes(chart, scale)
        lines += _draw_curves(chart, scale)
        lines.append("</g>")
    return "\n".join([*lines, "</svg>\n"])


def _draw_axes(chart: Chart, scale: _Scale) -> Iterator[str]:
    yield _text(LEFT, TOP - 20, chart.title, style='font-size="16"')
    for value, label in chart.x_ticks.items():
        yield f'<path d="M{scale.x(value)} {TOP}V{BOTTOM}" stroke="#e4e4e4"/>'
        yield _text(scale.x(value), BOTTOM + 20, label, "middle")
    for value in scale.list_y_ticks():
        yield f'<path d="M{LEFT} {scale.y(value)}H{RIGHT}" stroke="#e4e4e4"/>'
        yield _text(LEFT - 8, scale.y(value) + 4, f"{value:g}", "end")
    yield f'<path d="M{LEFT} {scale.y(chart.limit)}H{RIGHT}" stroke="black" stroke-dasharray="5"/>'
    yield _text((LEFT + RIGHT) // 2, BOTTOM + 45, chart.x_label, "middle")
    yield _text(-(TOP + BOTTOM) // 2, 22, chart.y_label, "middle", 'transform="rotate(-90)"')


def _draw_curves(chart: Chart, scale: _Scale) -> Iterator[str]:
    legend = []
    for number, curve in enumerate(chart.curves):
        colour = COLOURS[number % len(COLOURS)]
        pixels = [(scale.x(x), scale.y(y)) for x, y in sorted(curve.points)]
        path = " ".join(f"{x},{y}" for x, y in pixels)
        yield f'<polyline points="{path}" fill="none" stroke="{colour}" stroke-width="2"/>'
        yield from (f'<circle cx="{x}" cy="{y}" r="3" fill="{colour}"/>' for x, y in pixels)
        if curve.star:
            style = f'font-size="28" fill="{colour}" stroke="black"'
            yield _text(scale.x(curve.star[0]), scale.y(curve.star[1]) + 9, "★", "middle", style)
        legend.append((f"● {curve.name}", colour))
    legend += [(note, "black") for note in chart.notes]
    for row, (line, colour) in enumerate(legend):
        yield _text(RIGHT + 16, TOP + 12 + 20 * row, line, style=f'fill="{colour}"')


def _text(x: int, y: int, text: str, anchor: str = "start", style: str = "") -> str:
    return f'<text x="{x}" y="{y}" text-anchor="{anchor}" {style}>{escape(text)}</text>'
