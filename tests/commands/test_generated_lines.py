"""Reading a line or a script for its paths and programs never raises, whatever its syntax."""

import os
import pickle
import re
from contextlib import suppress
from pathlib import Path
from random import Random

import pytest

from zlb import Project
from zlb.calls.exchange.command_errors import CommandNotFound
from zlb.commands.released_forms import decode_row
from zlb.commands.submitter.directory_choice import DirectoryAccess
from zlb.commands.submitter.plan import CommandLine, CommandPlan
from zlb.commands.submitter.running import CommandRows, CommandRun, RunOptions
from zlb.commands.worker import requirement_checks
from zlb.workspace import sharing_tokens
from zlb.workspace.notices import Notices

PROGRAMS = [
    "cat",
    "cd",
    "cp",
    "mv",
    "rm",
    "ln",
    "tee",
    "mkdir",
    "eval",
    "sh -c",
    ".",
    "touch",
    "make -C",
    "x=",
    "",
]
PIECES = [
    *(
        "~/raw/",
        "~",
        "~x/",
        "../raw/",
        "$RAW/",
        "$HOME",
        "$PWD",
        "./",
        "..",
        "a",
        "a/",
        "_",
        "1",
        ".sh",
        "-I",
        "-",
    ),
    *(
        "{}",
        "{#}",
        "${1}",
        "$2",
        "$",
        "${x%/*}",
        "${",
        "{a,b}",
        "{",
        "}",
        "*",
        "?",
        "[",
        "[z-a]",
        "=",
        ",",
        ":",
    ),
    *("'a b'", '"$x"', "$(a)", "`a`", "é", "\udcff", "n" * 300),
]
OPERATORS = [*"       ;|><\n", " >> ", " && ", " || ", " 2>&1 ", *"()'\"`\\#", "$(", "<<E\n"]


def draw_line(rng):
    line = rng.choice(PROGRAMS) + " "
    for _ in range(rng.randint(1, 4)):
        line += "".join(rng.choices(PIECES, k=rng.randint(1, 5)))
        line += rng.choice([rng.choice(OPERATORS), f"; {rng.choice(PROGRAMS)} "])
    return line


def read(line, item, project, items_are_commands=False):
    try:
        plan = CommandPlan(CommandLine(line, project=project, items_are_commands=items_are_commands))
    except ValueError as error:
        if re.search("[{]|placeholder|lacks a closing", str(error)):  # a usage error
            return
        raise
    if plan.project:
        plan.project.freeze()
    run = CommandRun(plan, [(item,)], RunOptions())
    (row,) = CommandRows(run, lambda *_: DirectoryAccess(None)).open()
    if needs := decode_row(pickle.loads(pickle.dumps(row))).needs:
        with suppress(CommandNotFound), requirement_checks.provide_paths(needs, os.environ):
            pass


@pytest.mark.slow
@pytest.mark.parametrize("seeds", [range(150), pytest.param(range(150, 1500), marks=pytest.mark.nightly)])
def test_generated_lines_and_scripts_are_read(seeds, directory, monkeypatch):
    (raw := directory.parent / "raw").mkdir()
    (raw / "a").touch()
    monkeypatch.setenv("HOME", str(directory.parent))
    monkeypatch.setenv("RAW", str(raw))
    monkeypatch.setattr(requirement_checks, "notices", Notices())
    monkeypatch.setattr(sharing_tokens, "list_places", lambda token: [])  # a line may name any directory
    monkeypatch.setattr(sharing_tokens.SharingStamps, "leave", lambda *_: sharing_tokens.Stamp())
    monkeypatch.setattr(
        "zlb.commands.submitter.python_packages.choose_packages", lambda *_: None
    )  # it is slow
    failures = []
    for seed in seeds:
        rng = Random(seed)
        line = draw_line(rng)
        Path("job.sh").write_bytes(os.fsencode(line))
        project = rng.choice([None, Project(), Project()])
        try:
            read("bash job.sh", "a", project)
            read("eval {}", line, project, items_are_commands=True)
            read(line, rng.choice(PIECES), project)
        except Exception as error:  # noqa: BLE001 - all are reported together
            failures.append(f"{line!r}: {error!r}")
    assert not failures, "\n".join(failures)
