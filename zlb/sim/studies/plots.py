"""The parts that the studies' plots share. They draw on matplotlib's axes, which the caller provides."""

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from zlb.sim.studies.rows import Row


class HeatMap(NamedTuple):
    """The loads of all peers at equal steps of time, in a run that took `seconds`."""

    title: str
    loads: Sequence[Sequence[float]]
    seconds: float


def plot_lines(rows: Sequence[Row], axes: Any, by: str, x: str, y: str) -> None:
    """Plot field `y` over field `x`, a line for each value of the field `by`."""
    for name in dict.fromkeys(getattr(row, by) for row in rows):
        points = [row for row in rows if getattr(row, by) == name]
        axes.plot([getattr(row, x) for row in points], [getattr(row, y) for row in points], "o-", label=name)


def remove_axes(axes: Any) -> Any:
    """Remove `axes` to make room for panels, and return its figure, which takes over its title."""
    figure = axes.figure
    figure.suptitle(axes.get_title())
    axes.remove()
    return figure


def split_axes(axes: Any, *widths: int) -> Any:
    """Replace `axes` with a row of panels of these relative widths."""
    return remove_axes(axes).subplots(1, len(widths), width_ratios=widths)


def plot_bars(
    axes: Any, names: Sequence[str], series: Mapping[str, Sequence[float]], label: str, form: str = "{:.3g}"
) -> None:
    """Draw a group of labelled horizontal bars for each name, with one bar of each series."""
    height = 0.8 / len(series)
    for number, (legend, values) in enumerate(series.items()):
        bars = axes.barh([row + number * height for row in range(len(names))], values, height, label=legend)
        axes.bar_label(bars, fmt=form, padding=2, fontsize=8)
    axes.set_yticks([row + 0.4 - height / 2 for row in range(len(names))], names, fontsize=9)
    axes.invert_yaxis()
    axes.margins(x=0.3)
    axes.set_xlabel(label)
    if len(series) > 1:
        axes.legend(loc="lower center", bbox_to_anchor=(0.5, 1), ncols=2, fontsize=9)


def mark_bars(
    axes: Any, bars: Sequence[object], values: Sequence[float | None], marker: str, **style: object
) -> None:
    """Mark a value on each horizontal bar that has one."""
    points = [(value, bar) for value, bar in zip(values, bars, strict=True) if value is not None]
    axes.plot([value for value, _ in points], [bar for _, bar in points], marker, **style)


def label_log_bars(axes: Any, minimum: float, label: str) -> None:
    """Order horizontal bars from the top, on a logarithmic axis that starts at `minimum`."""
    axes.invert_yaxis()
    axes.set_xscale("log")
    axes.set_xlim(left=minimum)
    axes.xaxis.set_major_formatter("{x:g}")
    axes.set_xlabel(label)


def set_log_x(axes: Any, values: Sequence[float], label: str) -> None:
    """Make the horizontal axis logarithmic, with a tick at each of the measured `values`."""
    axes.set(xscale="log", xlabel=label, xticks=sorted(set(values)))
    axes.set_xticks([], minor=True)
    axes.xaxis.set_major_formatter("{x:,g}")


def set_log_y(axes: Any, label: str) -> None:
    """Make the vertical axis logarithmic, with plain numbers at 1, 2, 5, 10 and so on."""
    axes.set(yscale="log", ylabel=label)
    axes.locator_params(axis="y", subs=(1, 2, 5))
    axes.set_yticks([], minor=True)
    axes.yaxis.set_major_formatter("{x:,g}")


def plot_heat_maps(figure: Any, runs: Sequence[HeatMap]) -> None:
    """Fill a figure with a heat map for each run. All have the same scales of time and colour."""
    from matplotlib.colors import PowerNorm

    panels = figure.subplots(len(runs), sharex=True, squeeze=False)[:, 0]
    highest = max(max(map(max, run.loads)) for run in runs) or 1.0
    norm = PowerNorm(0.4, vmin=0, vmax=highest)  # so that short queues show beside long ones
    for (title, loads, seconds), panel in zip(runs, panels, strict=True):
        by_peer = list(zip(*loads, strict=True))
        extent = (0, seconds, len(by_peer), 0)
        panel.imshow(by_peer, aspect="auto", extent=extent, norm=norm, interpolation="nearest", cmap="magma")
        panel.set_title(title, loc="left", fontsize=10)
        panel.set_ylabel("peer")
        panel.locator_params(axis="y", integer=True)
    panels[-1].set(xlabel="time, s", xlim=(0, max(run.seconds for run in runs)))
    figure.colorbar(panels[-1].images[0], ax=panels, label="load, s of work")
