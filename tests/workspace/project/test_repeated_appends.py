"""A checkpoint that repeats an item cannot take its earlier lines out of a log, and says so."""

from pathlib import Path

import pytest

from tests.support.commands import zlb_run
from tests.support.project_trees import write_files

pytestmark = pytest.mark.slow

WARNING = "lines may appear twice (all)"
PROJECT = ("--project",)
SENT = ("--send", "{}", "--return", "all", "--return", "{}.out")


def run(options, items, line="cat {} >> all; cp {} {}.out"):
    end = zlb_run(*options, "--checkpoint", "run.db", line, ":::", *items)
    assert end.code == 0, end.err
    return end.err


@pytest.mark.sampled(3)
@pytest.mark.parametrize("options", [PROJECT, SENT])
@pytest.mark.parametrize(
    ("edits", "items", "lines", "warns"),
    [
        ({"a": "10\n"}, "ab", "1 10 2", True),
        ({"a.out": "other"}, "ab", "1 1 2", True),
        ({}, "abc", "1 2 3", False),
        ({}, "a", "1 2", False),
    ],
)
def test_a_log_is_named_if_an_item_appends_again(options, edits, items, lines, warns):
    write_files({"a": "1\n", "b": "2\n", "c": "3\n"})
    assert WARNING not in run(options, "ab")
    write_files(edits)
    assert (WARNING in run(options, items)) == warns
    assert sorted(Path("all").read_text().split()) == lines.split()


def test_an_item_that_had_appended_nothing_is_repeated_quietly():
    write_files({"a": "1\n", "b": "2\n", "c": ""})
    line = "if test -s {}; then cat {} >> all; fi"
    run(PROJECT, "abc", line)
    write_files({"c": "3\n"})
    assert WARNING not in run(PROJECT, "abc", line)
    assert sorted(Path("all").read_text().split()) == ["1", "2", "3"]


@pytest.mark.parametrize(("first", "warns"), [("abc", True), ("ab", False)])
def test_a_group_that_has_grown_appends_again(first, warns):
    options = (*PROJECT, "-n2")
    run(options, first, "echo {} >> all")
    assert (WARNING in run(options, "abcd", "echo {} >> all")) == warns
    assert Path("all").read_text().count("c") == 1 + warns


def test_only_the_run_that_restarts_names_the_log():
    write_files({"all": "header\n"})
    options = (*PROJECT, "-n2", "--if-changed", "restart")
    run(options, "ab", "echo {} >> all")
    assert WARNING in run(options, "ab", "echo new {} >> all")
    assert WARNING not in run(options, "abcd", "echo new {} >> all")
    assert WARNING in run((*PROJECT, "--if-changed", "restart"), "ab", "echo newer {} >> all")
