"""The parts of `bin/compare` that need no zlb."""

import re
from dataclasses import replace
from itertools import product

import pytest

from tests.modes import trial
from tests.modes.choices import list_choices
from tests.modes.command_line import SUBJECTS
from tests.modes.commands import Commands
from tests.modes.documented import DOCUMENTED
from tests.modes.generator import draw_scenario
from tests.modes.grids import Shape
from tests.modes.maps import Map
from tests.modes.messages import ANYTHING, split_stderr
from tests.modes.modes import MODES, PROJECT_MODES
from tests.modes.outcomes import Difference, Outcome, compare, in_any_order
from tests.modes.private_packages import PACKAGES
from tests.modes.projects import CHANGES
from tests.modes.scenario import KINDS, PROJECT_KINDS, Fault, Morning, Scenario
from tests.modes.searches import Search, draw_search, list_hits
from tests.modes.surroundings import OWN_PATHS, SPELLINGS, USES
from tests.modes.work import THRESHOLDS
from zlb.core import limits

TRACEBACK = 'Traceback (most recent call last):\n  File "x.py", line 1\nKeyError: 1\n'


def draw(seed):
    return draw_scenario(seed, list(MODES), list(KINDS))


@pytest.mark.slow
def test_a_seed_determines_a_scenario_that_can_be_replayed():
    for seed in range(20):
        scenario = draw(seed)
        assert scenario == draw(seed) == Scenario.from_json(scenario.to_json())
        assert draw_search(seed) == Search.from_json(draw_search(seed).to_json())


@pytest.mark.nightly
def test_the_generator_draws_every_choice():
    """A choice that `is_valid` always rejects would test nothing."""
    scenarios = [draw(seed) for seed in range(1000)]
    assert sum(scenario.width > 1 and scenario.work.count > 1 for scenario in scenarios) > 500
    assert {scenario.mode_name for scenario in scenarios} == set(MODES)
    in_the_way_of_idioms = ["feature_name", "peers", "slots", "kind"]
    scenarios += [
        draw_scenario(seed, ["no-grid", "own-peer"], ["map"], in_the_way_of_idioms) for seed in range(900)
    ]
    parts = [part for one in scenarios for part in (one.work, one.morning, one.fault, one.shape)]
    parts += map(draw_search, range(300))
    in_projects = (draw_scenario(seed, ["no-grid"], ["project commands"]) for seed in range(100))
    parts += (Commands(script=one.work.script) for one in in_projects)  # one script needs a project
    for kind in (Commands, Map, Morning, Fault, Shape, Search):
        for field in list_choices(kind):
            drawn = {getattr(part, field.name) for part in parts if isinstance(part, kind)}
            if field.name == "sweep":  # only on engines
                continue
            if field.name in ("harmless", "write", "size", "shout_call"):  # many values that are alike
                assert len(drawn) > 4
            else:
                assert drawn == {field.default, *field.metadata["others"]}, field.name


@pytest.mark.slow
def test_projects_are_drawn_in_all_modes_with_both_copies_and_kills_during_delivery():
    modes = [name for name in PROJECT_MODES if not (MODES[name].first_release or MODES[name].has_standby)]
    scenarios = [draw_scenario(seed, modes, list(PROJECT_KINDS)) for seed in range(250)]
    assert all(one == Scenario.from_json(one.to_json()) for one in scenarios)
    assert len({(one.mode_name, type(one.work), one.work.copy) for one in scenarios}) == 4 * len(modes)
    assert {one.mode_name for one in scenarios if one.work.dies_in_delivery} == set(modes)
    assert {one.work.entry_change for one in scenarios} == {"", *CHANGES}
    outside = {(one.work.outside, one.work.forgets_include) for one in scenarios}
    assert outside == set(product(["", *SPELLINGS], [False, True]))
    assert {one.work.own_path for one in scenarios} == {"", *OWN_PATHS}
    assert {one.work.outside_use for one in scenarios} == set(USES)
    assert {one.work.package for one in scenarios if one.has_desks} == {"", *PACKAGES}
    assert {one.work.lacking for one in scenarios} >= {"one peer", "all peers"}


@pytest.mark.parametrize(
    ("aspect", "change"),
    [
        ("exit code", {"code": 6}),
        ("stdout", {"stdout": ""}),
        ("file", {"files": {}}),
        ("file", {"files": {"a": "1", "stray": ""}}),
        ("starts", {"starts": ("1", "1")}),
        ("rows", {"rows": 2}),
        ("logs", {"logged": ""}),
        ("stderr", {"stderr": ""}),
        ("processes", {"processes": ("(frozen) sleep 1",)}),
        ("warning", {"said": ""}),
        ("needless warning", {"said": "model.bin is discarded\nzlb: something is odd\n"}),
        ("traceback", {"servers_said": TRACEBACK}),
    ],
)
def test_each_aspect_of_an_outcome_is_compared(aspect, change):
    said = "model.bin is discarded\ncat {}: 1/1 (100 %), in 0.32 s\n"
    right = Outcome(0, "out", {"a": "1"}, ("1",), 1, "out", "err", said=said, must_say=("model.bin",))
    differences = compare([right, right], [replace(right, **change), right], "the oracle")
    assert [(one.aspect, one.round) for one in differences] == [(aspect, 1)]


def test_a_disturbed_run_may_warn_but_shows_no_traceback():
    differences = compare([Outcome(0, may_say=(ANYTHING,))], [Outcome(0, said=TRACEBACK)], "the oracle")
    assert [one.aspect for one in differences] == ["traceback"]


def test_a_quoted_command_is_not_taken_for_its_stderr():
    quoted = "a.txt\techo remark on 1 >&2\n"
    assert split_stderr(quoted + "a.txt\tremark on 1\n") == ("a.txt\tremark on 1\n", quoted)


def test_lines_in_any_order_must_each_occur_as_often():
    expected = in_any_order("a\nb\n")
    assert expected == "b\na\n"
    assert expected not in ("a\n", "a\nb\nb\n", "a\nb", None)


@pytest.mark.slow
def test_a_search_for_three_hits_needs_three_different_true_ones():
    search = Search(goal="three")
    a, b, c, d, *_ = list_hits(search.algo, search.prefix, search.numbers)
    expected = search.expect().stdout
    assert expected == d + a + c
    assert expected not in (a + b, a + b + b, a + b + c + c, a + b + c + d, a + b + "1" + c)


def test_the_drawn_sizes_lie_around_the_limits_for_files():
    names = "BULK_BYTES_MIN CALL_FRAME_BYTES READ_FILE_BYTES_MAX JOB_PIECE_BYTES CACHED_FILE_BYTES_MIN"
    names += " RUN_BACKLOG_BYTES_MAX CALL_BYTES_IN_FLIGHT_MAX SHARED_FILE_BYTES_MIN"
    assert {getattr(limits, name) for name in names.split()} <= set(THRESHOLDS)


@pytest.mark.parametrize("entry", DOCUMENTED, ids=lambda entry: entry.__name__)
def test_a_documented_difference_links_to_the_manual(entry, root):
    page, anchor = entry.link.split("#")
    headings = re.findall(r"^#+ (.*)", (root / "docs" / page).read_text(), re.MULTILINE)
    assert anchor in [re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings]


def test_shrinking_keeps_only_what_the_difference_needs():
    def play(scenario):
        if scenario.mode.is_detached and scenario.work.tag and scenario.morning.again:
            return trial.Verdict([Difference("stdout", "", "")])
        return trial.Verdict([Difference("file", "", "")])

    work = Commands(count=4, names="odd", checkpoint=True, body_name="sort", files="sent", tag=True)
    drawn = Scenario("far-keeper", work, Morning("repeat", from_elsewhere=True), Fault("kill collector", 7))
    shrunk, _ = trial.shrink(drawn, play(drawn), play)
    assert shrunk == Scenario("detached", Commands(tag=True), Morning("repeat"))


def test_the_nightly_workflow_draws_fresh_seeds_of_every_subject(root):
    workflow = root / ".github/workflows/compare.yml"
    if not workflow.exists():
        pytest.skip("not applicable: the sdist has no workflows")
    assert set(re.findall(r"subject: (\w+)", workflow.read_text())) == set(SUBJECTS)
