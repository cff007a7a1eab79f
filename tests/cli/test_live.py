"""The progress display, seen through a terminal small enough to be read: hits stay, and the display goes."""

import logging
import os
import re
import threading
from collections.abc import Callable
from io import StringIO
from types import SimpleNamespace
from typing import Any

import pytest
from click.testing import Result

from zlb.cli.output import console, writer
from zlb.cli.output.console import SafeConsole
from zlb.core.events import HitFound, NeighbourUp, Notice

Call = Callable[..., Result]

SECOND = 10**9
CONTROL = re.compile(r"\x1b\[(\??[0-9;]*)([A-Za-z])|(\r)|(\n)|([^\x1b\r\n]+)")


class Terminal(StringIO):
    """Understands what rich and plain lines need: going up, to the left, and wiping lines."""

    columns = 100

    def __init__(self) -> None:
        super().__init__()
        self._written = threading.Condition()

    def write(self, text: str) -> int:
        with self._written:
            self._written.notify()
            return super().write(text)

    def once(self, seen: str) -> list[str]:
        """The lines as they are seen once that is among them: they are written by a thread."""
        with self._written:
            assert self._written.wait_for(lambda: any(seen in line for line in self.screen()), 30)
            return self.screen()

    def isatty(self) -> bool:
        return True

    def screen(self) -> list[str]:
        """The lines as they are seen, without blank ones at the end."""
        rows, row, column = [""], 0, 0
        for number, letter, left, down, text in CONTROL.findall(self.getvalue()):
            if text:
                rows[row] = rows[row].ljust(column)[:column] + text + rows[row][column + len(text) :]
                column += len(text)
            elif left or down:
                row, column = row + bool(down), 0
                rows += [""] * (row + 1 - len(rows))
            elif letter == "A":
                row -= int(number or 1)
            elif letter == "K":
                rows[row] = ""
            else:
                assert letter in "mhl", f"unknown control {number}{letter}"
        while rows and not rows[-1].strip():
            rows.pop()
        return [line.rstrip() for line in rows]


@pytest.fixture
def terminal(monkeypatch: pytest.MonkeyPatch) -> Terminal:
    """stdout and stderr of the command."""
    terminal = Terminal()
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.setattr(writer, "sys", SimpleNamespace(stdout=terminal, stderr=terminal))
    monkeypatch.setattr(
        console,
        "SafeConsole",
        lambda file, no_color: SafeConsole(
            file=file,
            force_terminal=True,
            width=terminal.columns,
            no_color=no_color,
            legacy_windows=False,
        ),
    )
    return terminal


def test_hits_and_words_stay_above_the_display(submit: Call, grid: Any, terminal: Terminal) -> None:
    shown = []

    def script(job: Any) -> Any:
        yield NeighbourUp("p-1")
        yield grid.progress(job, SECOND // 10)
        shown.append(terminal.once("joined"))
        yield grid.progress(job, SECOND, 1 << 30, hits=2)
        shown.append(terminal.once("25.0 %"))
        yield HitFound(job, 1, b"\1", "p-1")
        yield Notice("something happened")
        yield HitFound(job, 2, b"\2", "p-1")
        terminal.once("something")
        yield grid.progress(job, 2 * SECOND, 1 << 31, hits=2, workers=14)
        shown.append(terminal.once("50.0 %"))
        yield HitFound(job, 3, b"\3", "p-1")

    grid.script = script
    result = submit_on_terminal(submit, "-d", "20", "-v", "-n", "3", "--name", "scan [7]")
    assert result.exit_code == 0
    job = grid.job.id
    early, first, second = shown
    assert early == ["p-1 joined"]
    assert first[0] == "p-1 joined"
    assert re.fullmatch(rf"━+╺━+  25.0 %  scan \[7\] \({job}\)", first[1])
    assert re.fullmatch(r"2 hits, .*/s, a hit every .* on average", first[2])
    assert re.fullmatch(r"  p-0  .*/s  1.07 G tested  1 lease", first[3])
    assert second[:4] == ["p-1 joined", "something happened", "1\t01", "2\t02"]
    assert "50.0 %" in second[4]
    assert [line.split()[0] for line in second[6:18]] == [f"p-{n}" for n in range(12)]
    assert second[18:] == ["  and 2 more"]
    last = terminal.screen()
    assert last[:5] == [*second[:4], "3\t03"]
    assert last[5].startswith(f"scan [7] ({job}): found")
    assert len(last) == 6


def submit_on_terminal(submit: Call, *arguments: str) -> Result:
    """With a stderr that says it is a terminal when the command looks."""
    from click import testing

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(testing._NamedTextIOWrapper, "isatty", lambda self: True, raising=False)
        return submit(*arguments)


@pytest.mark.parametrize("columns", [100, 60, 30])
def test_nothing_wraps(
    submit: Call, grid: Any, terminal: Terminal, columns: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    shown = []

    def script(job: Any) -> Any:
        yield grid.progress(job, SECOND, 1 << 30, workers=3)
        shown.extend(terminal.once("25.0 %"))

    grid.script = script
    monkeypatch.setattr(terminal, "columns", columns)
    submit_on_terminal(submit, "-d", "20", "--name", "a name that is rather long " * 3)
    assert len(shown) == 5


def test_a_quick_job_draws_nothing(submit: Call, grid: Any, terminal: Terminal) -> None:
    grid.script = lambda job: [*grid.found(job), grid.progress(job, SECOND // 10)]
    submit_on_terminal(submit, "-d", "20", "-q", "--progress", "bar")
    assert re.fullmatch(r"828028\t\w+\n", terminal.getvalue())


def test_words_of_kernels_stay_above_the_display(submit: Call, grid: Any, terminal: Terminal) -> None:
    shown = []

    def script(job: Any) -> Any:
        yield grid.progress(job, SECOND)
        terminal.once("0 %")
        thread = threading.Thread(target=logging.getLogger("zlb.kernels").info, args=("compiling",))
        thread.start()
        thread.join()
        yield grid.progress(job, 2 * SECOND, 1 << 30)
        shown.extend(terminal.once("25.0 %"))

    grid.script = script
    submit_on_terminal(submit, "-d", "20")
    assert shown[0] == "zlb: compiling"
    assert "25.0 %" in shown[1]


def test_waiting_is_shown(submit: Call, grid: Any, terminal: Terminal) -> None:
    shown = []

    def script(job: Any) -> Any:
        yield grid.progress(job, SECOND, workers=0)
        shown.extend(terminal.once("waiting"))

    grid.script = script
    submit_on_terminal(submit, "-d", "20")
    assert shown[2] == "waiting for workers"


def test_results_for_a_pipe_get_lines_instead_of_a_display_that_could_erase_them(
    submit: Call, grid: Any, terminal: Terminal, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As in `zlb submit … | tee answer.txt`, which prints to the same terminal."""
    reader, end = os.pipe()
    with os.fdopen(end, "w") as pipe:
        monkeypatch.setattr(writer, "sys", SimpleNamespace(stdout=pipe, stderr=terminal))
        grid.script = lambda job: [grid.progress(job, n * SECOND, n << 20) for n in range(7)]
        submit_on_terminal(submit, "-d", "20")
    os.close(reader)
    assert re.match(r"j-\w+: 0.1 %, 5.24 M of 4.29 G, 0 hits, 1.05 M/s, 1 peer$", terminal.screen()[0])
    assert "━" not in terminal.getvalue()


def test_hits_for_a_pipe_do_not_wait(
    submit: Call, grid: Any, terminal: Terminal, monkeypatch: pytest.MonkeyPatch
) -> None:
    pipe = Terminal()
    monkeypatch.setattr(pipe, "isatty", lambda: False)
    monkeypatch.setattr(writer, "sys", SimpleNamespace(stdout=pipe, stderr=terminal))
    written = []

    def script(job: Any) -> Any:
        yield grid.progress(job, SECOND)
        yield HitFound(job, 1, b"\1", "p-1")
        written.extend(pipe.once("01"))

    grid.script = script
    submit_on_terminal(submit, "-d", "20")
    assert written == ["1\t01"]


@pytest.mark.parametrize(
    ("arguments", "env"),
    [(("--progress", "none"), {}), (("-q",), {}), ((), {"TERM": "dumb"})],
)
def test_no_display(
    submit: Call, grid: Any, terminal: Terminal, arguments: tuple[str, ...], env: dict[str, str]
) -> None:
    grid.script = lambda job: [grid.progress(job, n * SECOND, n) for n in range(3)]
    with pytest.MonkeyPatch.context() as patch:
        for name, value in env.items():
            patch.setenv(name, value)
        submit_on_terminal(submit, "-d", "20", *arguments)
    assert "━" not in terminal.getvalue()
    assert len(terminal.screen()) == ("-q" not in arguments)
