"""What `zlb run` prints: each command's output in one piece, and at the end the items that have failed."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterable
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

import click

from zlb.calls.commands.execution import CommandFailed
from zlb.calls.commands.template import CommandTemplate, Item
from zlb.cli.options import command as shared
from zlb.core import humanize
from zlb.core.errors import ExitCode, ZlbError

if TYPE_CHECKING:
    from zlb.calls.map.result_iterator import CallOutcome


class _Ending(NamedTuple):
    """How a command has ended. `error` is empty after a success."""

    error: str
    exit_code: int | None
    stdout: bytes = b""
    stderr: bytes = b""


class RunReport:
    def __init__(
        self,
        ctx: click.Context,
        command: CommandTemplate,
        tags: bool,
        as_json: bool,
        quiet: bool,
        escapes: bool,
    ) -> None:
        self._ctx, self._command, self._tags, self._as_json, self._quiet = ctx, command, tags, as_json, quiet
        self._escapes = escapes
        """Whether output may come from strangers, who must not control the terminal."""
        self._done = self._resumed = 0
        self._failures: list[tuple[int, str]] = []
        self.failure: ZlbError | None = None
        """Why the run has ended before all items were tried."""

    def show_commands(self, items: Iterable[Item]) -> None:
        for number, item in enumerate(items, 1):
            if self._as_json:
                self._write_json("command", self._describe(item, number))
            else:
                self._write(item, os.fsencode(self._show(item, number)) + b"\n", b"")

    def add(self, item: Item, outcome: CallOutcome) -> None:
        number, ending = outcome.number + 1, _read_ending(outcome)
        if ending.error:
            here = "" if ending.exit_code is None else ", on this machine"  # else it may have run nowhere
            where = f", on {outcome.where}" if outcome.where else here
            # The line names the command already, and calls are numbered from 0 but items from 1.
            error = ending.error.replace(f"call {outcome.number} of {self._command.text}", "the command")
            self._failures.append((number, f"{self._show(item, number)}: {error}{where}"))
        else:
            self._done += 1
            self._resumed += outcome.is_resumed
        if not self._as_json:
            self._write(item, ending.stdout, ending.stderr)
            return
        fields = self._describe(item, number) | {
            "exit_code": ending.exit_code,
            "error": ending.error or None,
            "peer": outcome.where or None,
            "resumed": outcome.is_resumed,
            "stdout": ending.stdout.decode(errors="surrogateescape"),
            "stderr": ending.stderr.decode(errors="surrogateescape"),
        }
        self._write_json("item", fields)

    def finish(self, checkpoint: Path | None, is_interrupted: bool) -> ExitCode:
        failed = len(self._failures)
        code = ExitCode.INTERRUPTED if is_interrupted else ExitCode.FAILED if failed else ExitCode.FOUND
        if self.failure and not is_interrupted:
            shared.complain(self._ctx, str(self.failure))
            code = self.failure.exit_code
        if self._as_json:
            status = "cancelled" if is_interrupted else "failed" if code else "complete"
            self._write_json(
                "done",
                {"status": status, "succeeded": self._done, "failed": failed, "resumed": self._resumed},
            )
        if failed:
            shared.complain(self._ctx, f"{failed:,} of {humanize.count(failed + self._done, 'item')} failed:")
            for _, line in sorted(self._failures):
                click.echo(f"  {humanize.escape_controls(line)}", err=True)
        if self._resumed and not self._quiet:
            shared.complain(self._ctx, f"{humanize.count(self._resumed, 'item')} came from {checkpoint}")
        if code and checkpoint and not self._quiet:
            shared.complain(
                self._ctx, "run the same command again to do only the items that have not succeeded"
            )
        return code

    def _show(self, item: Item, number: int) -> str:
        return self._command.show(self._command.read(item, number))

    def _describe(self, item: Item, number: int) -> dict[str, object]:
        return {"number": number, "item": list(item), "command": self._show(item, number)}

    def _write_json(self, event: str, fields: dict[str, object]) -> None:
        _write_bytes(1, shared.as_json({"event": event} | fields).encode() + b"\n")

    def _write(self, item: Item, stdout: bytes, stderr: bytes) -> None:
        for stream, data in ((1, stdout), (2, stderr)):
            if self._escapes and (sys.stdout if stream == 1 else sys.stderr).isatty():
                data = humanize.escape_controls(data.decode(errors="backslashreplace")).encode()
            if data and self._tags:
                tag = os.fsencode(" ".join(item)) + b"\t"
                data = tag + data[:-1].replace(b"\n", b"\n" + tag) + data[-1:]
            if data:
                _write_bytes(stream, data)


def _write_bytes(stream: int, data: bytes) -> None:
    file = (sys.stdout if stream == 1 else sys.stderr).buffer
    file.write(data)
    file.flush()


def _read_ending(outcome: CallOutcome) -> _Ending:
    error = outcome.error
    if error is None:
        match outcome.value:
            case bytes(stdout), bytes(stderr):
                return _Ending("", 0, stdout, stderr)
        return _Ending("its result is not the output of a command", None)
    if isinstance(error, CommandFailed):
        return _Ending(*error.args)
    if isinstance(error, TimeoutError):
        output = error.__cause__.args[2:] if isinstance(error.__cause__, CommandFailed) else ()
        return _Ending("killed by --timeout", None, *output)
    if isinstance(error, ModuleNotFoundError) and "zlb." in str(error):
        return _Ending("commands need zlb 0.3.0 or newer there", None)
    return _Ending(str(error).partition("\n")[0] or type(error).__name__, None)
