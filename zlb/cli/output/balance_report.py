"""What `zlb-sim balance` found, as a table, and as one web page that needs nothing else."""

import base64
import html
from collections.abc import Sequence
from typing import TYPE_CHECKING

from zlb import __version__
from zlb.cli.output.figures import render_png
from zlb.core import humanize
from zlb.core.limits import SECOND
from zlb.drivers.extras import describe_missing
from zlb.sim.studies.plots import HeatMap, plot_heat_maps

if TYPE_CHECKING:
    from zlb.sim.scenarios.balancing import BalancingResult

COLUMNS = {
    "policy": "who gets a task, and which tasks move on",
    "tasks": "finished, of those submitted",
    "response": "mean time from submission to result",
    "p99": "99th percentile of the response time",
    "ideal": "the mean response if one dispatcher knew everything: one queue for all peers, the same tasks",
    "variance": "of the peers' loads at one time, averaged over time; a load is seconds of work that a peer holds",
    "messages": "a second and peer",
    "moves": "how often a task moved, on average",
    "balanced": "convergence time: when the loads became even; never if a burst stayed on a few peers",
    "last": "when the last result came",
}
"""The headings of the table, and what they mean."""

PAGE = """<!doctype html>
<html lang="en"><meta charset="utf-8"><title>zlb: balance of {peers} peers</title>
<style>
body {{ font: 16px/1.5 system-ui, sans-serif; max-width: 60em; margin: 2em auto; padding: 0 1em; }}
table {{ border-collapse: collapse; }}
th, td {{ padding: .2em .8em; text-align: right; border-bottom: 1px solid #ccc; }}
th:first-child, td:first-child {{ text-align: left; }} img {{ max-width: 100%; }} dt {{ font-weight: bold; }}
</style>
<h1>How {peers} peers shared their tasks</h1>
<p>{summary}</p>
<table><tr>{headings}</tr>{rows}</table>
{figure}
<h2>What the columns mean</h2><dl>{meanings}</dl>
<h2>Parameters</h2><table>{parameters}</table>
<p>Simulated by zlb {version}; the same seed and parameters give the same digest: {digests}.</p>
</html>
"""


def as_cells(result: BalancingResult) -> list[str]:
    """Return a row of the table, as people read it."""
    after = result.balanced_after
    unbalanced = "never" if result.setting.burst else ""
    return [
        result.policy,
        f"{result.finished:,}/{result.submitted:,}",
        humanize.seconds(result.response),
        humanize.seconds(result.response_p99),
        humanize.seconds(result.ideal),
        f"{result.variance:.3g} s²",
        "" if result.messages is None else f"{result.messages:.1f}/s",
        "" if result.transfers is None else f"{result.transfers:.2f}",
        unbalanced if after is None else humanize.seconds(after),
        humanize.seconds(result.last_result),
    ]


def write_report(results: Sequence[BalancingResult]) -> str:
    """Return the page, with figures if matplotlib is installed."""
    setting = results[0].setting
    simulated = [result for result in results if result.digest]
    best = min(simulated, key=lambda result: result.response)
    asked = f" and ask for {100 * setting.load:.0f} % of the capacity" if setting.load else ""
    summary = (
        f"Tasks take {humanize.seconds(setting.task_ns / SECOND)} on average{asked}. "
        f"The policy {best.policy} is the best here: results take {humanize.seconds(best.response)}, where "
        f"{humanize.seconds(best.ideal)} would be ideal."
    )
    parameters = {name: getattr(setting, name) for name in setting.__slots__}
    return PAGE.format(
        peers=setting.peers,
        summary=html.escape(summary),
        headings="".join(f"<th>{heading}</th>" for heading in COLUMNS),
        rows="".join(
            "<tr>" + "".join(f"<td>{html.escape(cell)}</td>" for cell in as_cells(result)) + "</tr>"
            for result in results
        ),
        figure=_draw(results),
        meanings="".join(f"<dt>{name}</dt><dd>{meaning}</dd>" for name, meaning in COLUMNS.items()),
        parameters="".join(
            f"<tr><td>{name}</td><td>{html.escape(str(value))}</td></tr>"
            for name, value in parameters.items()
        ),
        version=__version__,
        digests=", ".join(result.digest for result in simulated),
    )


def _make_heat_map(result: BalancingResult) -> HeatMap:
    """Return a run's heat map. Its title says so if only some peers' loads were recorded."""
    shown, peers = len(result.loads[0]), result.setting.peers
    title = f"{result.policy}, {shown} of {peers:,} peers" if shown < peers else result.policy
    return HeatMap(title, result.loads, result.setting.duration_ns / SECOND)


def _draw(results: Sequence[BalancingResult]) -> str:
    """Return the load of every peer over time, a heat map for each policy, as an image within the page."""
    runs = [_make_heat_map(result) for result in results]
    picture = render_png(lambda figure: plot_heat_maps(figure, runs), (9, 1 + 2.2 * len(runs)))
    if picture is None:
        return f"<p>No figures: {html.escape(describe_missing('bench', 'matplotlib'))}</p>"
    packed = base64.b64encode(picture).decode()
    return f'<h2>Load of every peer over time</h2><img alt="heat maps of loads" src="data:image/png;base64,{packed}">'
