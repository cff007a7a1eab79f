"""The parts of `bin/compare` that need no processes."""

import re
from dataclasses import replace

import pytest

from tests.modes import trial
from tests.modes.choices import list_choices
from tests.modes.commands import Commands
from tests.modes.documented import DOCUMENTED, is_documented
from tests.modes.maps import Map
from tests.modes.modes import MODES
from tests.modes.outcomes import Difference, Outcome, compare
from tests.modes.scenario import KINDS, Fault, Morning, Scenario, draw_scenario


def draw(seed):
    return draw_scenario(seed, list(MODES), list(KINDS))


def test_a_seed_determines_a_scenario_that_can_be_replayed():
    for seed in range(20):
        scenario = draw(seed)
        assert scenario == draw(seed) == Scenario.from_json(scenario.to_json())


@pytest.mark.slow
def test_the_generator_draws_every_choice():
    """A choice that `is_valid` always rejects would test nothing."""
    scenarios = [draw(seed) for seed in range(1000)]
    assert {scenario.mode_name for scenario in scenarios} == set(MODES)
    scenarios += [
        draw_scenario(seed, ["no-grid"], ["map"], ["feature_name"]) for seed in range(300)
    ]  # idioms
    parts = [part for one in scenarios for part in (one.work, one.morning, one.fault)]
    for kind in (Commands, Map, Morning, Fault):
        for field in list_choices(kind):
            drawn = {getattr(part, field.name) for part in parts if isinstance(part, kind)}
            if field.name in ("harmless", "write"):  # many values that are alike
                assert len(drawn) > 4
            else:
                assert drawn == {field.default, *field.metadata["others"]}, field.name


@pytest.mark.parametrize(
    ("aspect", "change"),
    [
        ("exit code", {"code": 6}),
        ("stdout", {"stdout": ""}),
        ("file", {"files": {}}),
        ("file", {"files": {"a": "1", "stray": ""}}),
        ("starts", {"starts": ("1", "1")}),
        ("rows", {"rows": 2}),
        ("warning", {"stderr": "done"}),
    ],
)
def test_each_aspect_of_an_outcome_is_compared(aspect, change):
    right = Outcome(0, "out", {"a": "1"}, ("1",), 1, stderr="model.bin is discarded")
    differences = compare([right, right], [replace(right, **change), right], "the oracle")
    assert [(one.aspect, one.round) for one in differences] == [(aspect, 1)]


def test_a_lost_file_is_documented_only_with_a_warning():
    scenario = Scenario("far-peer", Map(body_name="undeclared"))
    lost = Difference("file", "weights", None, "project/model.bin")
    assert not is_documented(scenario, lost, between_modes=False)
    assert is_documented(scenario, replace(lost, said="model.bin is discarded"), between_modes=False)
    assert not is_documented(scenario, replace(lost, said="model.bin is discarded"), between_modes=True)


@pytest.mark.parametrize("entry", DOCUMENTED, ids=lambda entry: entry.explains.__name__)
def test_a_documented_difference_links_to_the_manual(entry, root):
    page, anchor = entry.link.split("#")
    headings = re.findall(r"^#+ (.*)", (root / "docs" / page).read_text(), re.MULTILINE)
    assert anchor in [re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings]


def test_shrinking_keeps_only_what_the_difference_needs(monkeypatch):
    def try_scenario(lab, scenario):
        if scenario.mode.is_detached and scenario.work.tag and scenario.morning.again:
            return trial.Finding(scenario, [Difference("stdout", "", "")], "")
        return trial.Finding(scenario, [Difference("file", "", "")], "")

    monkeypatch.setattr(trial, "try_scenario", try_scenario)
    work = Commands(count=4, names="odd", checkpoint=True, body_name="sort", files="sent", tag=True)
    drawn = Scenario("far-keeper", work, Morning("repeat", from_elsewhere=True), Fault("kill collector", 7))
    shrunk = trial.shrink(None, try_scenario(None, drawn)).scenario
    assert shrunk == Scenario("detached", Commands(tag=True), Morning("repeat"))
