"""How a project is switched on, and what it cannot be combined with."""

import os

import pytest

import zlb
from tests.support.commands import zlb_run
from tests.support.project_trees import write_files


@pytest.mark.parametrize(
    ("words", "variable", "root"),
    [
        ("--project", "", "study/data"),
        ("--project -k", "..", "study/data"),
        ("--project ..", "", "study"),
        ("--project=..", "", "study"),
        ("-u", "..", "study"),
        ("--project=", "..", None),
        ("", "", None),
    ],
)
def test_the_directory_is_optional_and_the_command_keeps_its_words(
    project, monkeypatch, words, variable, root
):
    monkeypatch.setenv("ZLB_PROJECT", variable)
    os.chdir("data")
    os.mkdir("julia")
    end = zlb_run("--dryrun", *words.split(), "julia", "--project", "{}", ":::", "a")
    assert end.out == "julia --project a\n"
    assert end.err.partition(" has ")[0] == (f"zlb: the project {project.parent / root}" if root else "")


def test_a_dry_run_lists_the_project_on_stderr():
    write_files({".zlbignore": "data\n", "jobs.log": "", "a\x1bb": ""})
    end = zlb_run("--project", "--dry-run", "--joblog", "jobs.log", "cat", ":::", "a")
    assert [line.strip() for line in end.err.splitlines()[1:]] == [
        "5 B  .zlbignore",
        r"0 B  a\x1bb",
        "2 B  settings",
        "left out  data/ (ignored)",
        "left out  jobs.log (zlb's own)",
    ]


@pytest.mark.parametrize(
    ("words", "reason"),
    [
        ("--project --volunteers", "volunteers would see"),
        ("--project --workdir .", "--workdir"),
        ("--project --return ../{}", "outside the project"),
        ("--project=/", "root of the file system"),
        ("--project=data", "or a directory above it"),
        ("--project=1", "must be a directory"),
    ],
)
def test_commands_are_refused_with_the_reason(words, reason):
    end = zlb_run(*words.split(), "echo", ":::", "a")
    assert end.code == 2
    assert reason in end.err


def test_grids_are_refused_with_the_reason(project, monkeypatch):
    with pytest.raises(ValueError, match="volunteers would see"):
        zlb.Grid(project=True, volunteers=True)
    with pytest.raises(TypeError, match="project must be"):
        zlb.Grid(project=1)
    monkeypatch.setenv("HOME", str(project))
    with pytest.raises(ValueError, match="contains your home"):
        zlb.Project("..")
    monkeypatch.setenv("ZLB_PROJECT", ".")
    with pytest.raises(ValueError, match=r"ZLB_PROJECT: .* is your home"):
        zlb.Pool()
    zlb.Grid(project=False).shutdown()
