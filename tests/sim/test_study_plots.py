"""The studies' plots show the committed data."""

from importlib import import_module

import pytest

from tests.support.study_rows import read_rows
from zlb.cli.commands.sim import STUDIES
from zlb.sim.studies.plots import HeatMap, plot_heat_maps

pytestmark = pytest.mark.slow


@pytest.fixture
def figure():
    return pytest.importorskip("matplotlib.figure").Figure()


def draw(name, figure):
    """Draw a study's committed rows, and return them."""
    study = import_module(f"zlb.sim.studies.{name}").STUDY
    rows = [study.row_type(**row) for row in read_rows(name)]
    study.draw(rows, figure.add_subplot())
    return rows


@pytest.mark.parametrize("name", STUDIES)
def test_every_panel_has_data_and_a_label(name, figure):
    draw(name, figure)
    assert figure.axes
    assert all(panel.has_data() and (panel.get_xlabel() or panel.get_ylabel()) for panel in figure.axes)


def test_missed_updates_are_plotted_over_the_heartbeat(figure):
    rows = draw("replicas", figure)
    assert figure.axes[1].lines[0].get_xydata().tolist() == [[row.heartbeat_s, row.late] for row in rows]


def test_imbalance_is_plotted_over_the_diameter(figure):
    draw("thresholds", figure)
    assert [list(line.get_xdata()) for line in figure.axes[0].lines] == [[1, 3, 7, 15, 31]] * 2


def test_heat_maps_share_their_scales_and_keep_their_durations(figure):
    plot_heat_maps(figure, [HeatMap("long", [[1, 2], [3, 9]], 8), HeatMap("short", [[1, 0]], 5)])
    long, short = (panel.images[0] for panel in figure.axes[:2])
    assert long.get_array().tolist() == [[1, 3], [2, 9]], "a row for each peer"
    assert (long.get_extent()[1], short.get_extent()[1]) == (8, 5)
    assert long.axes.get_xlim() == (0, 8)
    assert short.get_clim() == (0, 9)
