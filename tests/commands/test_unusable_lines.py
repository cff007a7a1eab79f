"""Command lines that are refused or cause a warning, and commands that cannot start."""

import errno
import os
import shlex
import subprocess
import tempfile
from pathlib import Path
from unittest.mock import Mock

import pytest

from tests.support.commands import zlb_run
from zlb.calls.exchange.command_errors import CommandFailed
from zlb.commands.released_forms import encode_row
from zlb.commands.settings import CommandSettings
from zlb.commands.submitter.items import ItemFormat, ItemList, read_items
from zlb.commands.submitter.plan import CommandLine, CommandPlan
from zlb.commands.worker.capture import MEMORY_BYTES

REFUSALS = {
    "echo :::+ a": "needs a list before it",
    "echo ::::": "needs the name of a file",
    "echo :::: .": "Is a directory",
    "--quote -L1 echo :::: quote": "it ends within quotes",
    "--colsep '((' echo ::: a": "a Python regular expression",
    "--colsep ' *' echo ::: a": "must not match empty text",
    "--colsep , --header : echo {a} :::: sheet": "the header has that name twice",
    "--workdir missing echo ::: a": "a directory that exists here",
    "--env _ echo ::: a": "name each variable",
    r"'echo \{}' ::: a": "a backslash cannot quote a placeholder",
    "'cat <<\"END\"\n{}\nEND' ::: a": "whose delimiter is quoted",
    "--return '' echo ::: a": "need the name of a file",
    "--send loop echo ::: a": "leads to a directory that contains it",
}


@pytest.mark.parametrize(("line", "cause"), REFUSALS.items())
def test_line_is_refused_before_any_command_runs(line, cause):
    Path("quote").write_text("it's\n")
    Path("sheet").write_text("a,a\n1,2\n")
    Path("loop").mkdir()
    Path("loop/again").symlink_to(".")
    ended = zlb_run(*shlex.split(line))
    assert (ended.code, ended.out) == (2, "")
    assert cause in ended.err


@pytest.mark.parametrize(
    ("values", "items", "warning"),
    [((), [], "is empty, so no command runs"), (("b\nc",), [("a", "b\nc")], "stays one item")],
)
def test_surprising_list_causes_a_warning(caplog, values, items, warning):
    assert list(read_items([ItemList(("a",)), ItemList(values)], ItemFormat())[1]) == items
    assert warning in caplog.text


def run_here(command):
    plan = CommandPlan(CommandLine(command, 1))
    function = plan.make_function(CommandSettings(output_bytes_max=2 * MEMORY_BYTES))
    return function(encode_row(plan.make_call(("a",), 1)))[0]


def test_column_zero_stays_text_with_a_warning(caplog):
    assert run_here("echo {0} {}") == b"{0} a\n"
    assert "{0} is text here" in caplog.text


@pytest.mark.parametrize(
    ("number", "cause", "code"),
    [(errno.ENOENT, "command not found", 127), (errno.E2BIG, "cannot start", 126)],
)
def test_command_that_cannot_start_has_the_exit_code_of_a_shell(monkeypatch, number, cause, code):
    plan = CommandPlan(CommandLine("cat", 1))
    function = plan.make_function(CommandSettings())
    monkeypatch.setattr(subprocess, "Popen", Mock(side_effect=OSError(number, os.strerror(number), "cat")))
    with pytest.raises(CommandFailed, match=cause) as raised:
        function(encode_row(plan.make_call(("a",), 1)))
    assert raised.value.args[1] == code


def test_command_fails_if_its_output_cannot_be_stored(monkeypatch):
    monkeypatch.setattr(tempfile, "TemporaryFile", Mock(side_effect=OSError(errno.ENOSPC, "No space left")))
    with pytest.raises(CommandFailed, match="does not fit TMPDIR: No space left"):
        run_here(f"head -c {MEMORY_BYTES + 1} /dev/zero; : {{}}")
