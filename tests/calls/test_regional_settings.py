"""Which locale and time zone settings zlb takes for a reason that results may differ."""

import os
import sys
import time

import pytest

from zlb.calls.client.check_rule import CheckRule
from zlb.calls.exchange import regional_settings
from zlb.calls.exchange.regional_settings import list_withheld, read_difference, report_settings
from zlb.calls.program.submitter.environment import NamedVariables
from zlb.jobs.stored.formats import RunRules
from zlb.maps.plan import MapPlan
from zlb.workspace.notices import Notices

ENGLISH = {"LANG": "en_US.UTF-8"}
on_posix = pytest.mark.skipif(sys.platform == "win32", reason="not applicable: needs POSIX locales")


@pytest.mark.parametrize(
    ("variables", "sent", "withheld"),
    [
        (ENGLISH, [], []),
        (ENGLISH | {"TZ": "UTC", "LC_TIME": "de_DE.UTF-8"}, [], ["TZ", "LC_TIME"]),
        (ENGLISH | {"TZ": "UTC", "LC_TIME": "de_DE.UTF-8"}, ["TZ", "LC_TIME"], []),
        (ENGLISH | {"LC_ALL": "C", "LC_TIME": "de_DE.UTF-8"}, ["LC_ALL"], []),
        (ENGLISH | {"LC_ALL": "en_US.utf8", "LC_CTYPE": "UTF-8", "LC_TERMINAL": "iTerm2"}, [], []),
        (ENGLISH | {"LANGUAGE": "en_US:en"}, [], []),
        (ENGLISH | {"LANGUAGE": "de:en"}, [], ["LANGUAGE"]),
        ({"LC_CTYPE": "C.UTF-8"}, [], []),
        ({"LANG": "C", "LC_CTYPE": "C.UTF-8"}, [], []),
        ({"LANG": "C", "LC_CTYPE": "C.UTF-8"}, ["LANG"], ["LC_CTYPE"]),
        ({"LANG": "C", "LC_CTYPE": "de_DE.UTF-8"}, [], ["LC_CTYPE"]),
    ],
)
def test_only_variables_with_an_effect_count_as_withheld(variables, sent, withheld):
    assert list_withheld(variables, sent) == withheld


@pytest.fixture
def set_variables(monkeypatch):
    """Return a function that leaves this process with only these regional variables."""

    def set_variables(variables):
        for name in regional_settings.REGIONAL_VARIABLES:
            patch.delenv(name, raising=False)
        for name, value in variables.items():
            patch.setenv(name, value)
        time.tzset()

    with monkeypatch.context() as patch:
        yield set_variables
    time.tzset()


@on_posix
@pytest.mark.parametrize(
    ("own", "language"),
    [
        ({"LANG": "C", "LC_CTYPE": "C.UTF-8"}, "C.UTF-8"),
        ({"LANG": "POSIX", "LC_CTYPE": "C.utf8"}, "C.UTF-8"),
        ({"LANG": "C"}, "C"),
        (ENGLISH | {"LC_CTYPE": "C.UTF-8"}, "en_US.UTF-8"),
    ],
)
def test_volunteers_get_the_character_set_that_python_has_added_to_the_c_locale(own, language, set_variables):
    set_variables(own)
    assert NamedVariables((), has_volunteers=True).offer_regional() == {"LANG": language}


@on_posix
@pytest.mark.parametrize(
    ("own", "sent", "differences"),
    [
        ({}, {}, set()),
        ({"LANG": "C"}, {"LANG": "xx_XX.UTF-8", "LC_ALL": "C"}, set()),
        ({"TZ": "JST-9"}, {}, {"the time zone"}),
        ({"TZ": "JST-9"}, {"TZ": "EST5"}, set()),
        ({}, {"TZ": "Nowhere/City"}, {"the time zone"}),
        ({}, {"LANG": "xx_XX.UTF-8"}, {"the locale"}),
        ({}, {"LC_COLLATE": "xx_XX.UTF-8"}, {"the locale"}),
        ({"LC_ALL": "de_DE.UTF-8"}, {"LANG": "C"}, {"the locale"}),
        ({"LC_ALL": "de_DE.UTF-8"}, {"LC_ALL": "C"}, set()),
        ({"LANG": "de_DE.UTF-8"}, {}, {"the locale"}),
        ({"LANG": "de_DE.UTF-8"}, {"LANG": "C"}, set()),
    ],
)
def test_a_worker_reports_how_its_commands_may_differ(set_variables, monkeypatch, own, sent, differences):
    monkeypatch.setattr(regional_settings, "notices", notices := Notices())
    notices.are_for_commands = True
    set_variables({"TZ": "UTC0"} | own)
    report_settings(sent)
    set_variables({"TZ": "UTC0"})
    assert {read_difference(text) for _, text in notices.take()} - {""} == differences


@on_posix
def test_calls_get_the_language_and_what_env_names(set_variables, caplog, monkeypatch):
    monkeypatch.setattr("zlb.workspace.warned._warned", set())
    set_variables(ENGLISH | {"TZ": "JST-9"})
    silent, naming = NamedVariables(has_volunteers=True), NamedVariables(["TZ", "HOME"], has_volunteers=True)
    assert naming.offer_regional() == ENGLISH | {"TZ": os.environ["TZ"]}
    assert naming.sets_zone and not caplog.text
    assert silent.offer_regional() == ENGLISH
    assert "pass env=['TZ']" in caplog.text and not silent.sets_zone
    assert not NamedVariables(["TZ"]).sets_zone


def test_a_keeper_knows_what_was_withheld():
    rule = CheckRule(2, 0, ("TZ",))
    assert RunRules.describe(MapPlan(), True, rule).check_rule == rule
