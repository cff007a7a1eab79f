"""What `zlb run` prints: each command's output in one piece, and at the end the items that have failed."""

import codecs
import json
import os
import sys
from collections import deque
from collections.abc import Iterable, Iterator
from itertools import chain
from typing import TYPE_CHECKING

import click

from zlb.cli.options import command as shared
from zlb.commands.endings import CommandEnding, read_ending
from zlb.commands.requirements import BEFORE_REMEDY, name_machine
from zlb.core import humanize
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.job_phase import HALTED
from zlb.core.limits import SECOND
from zlb.workspace import UNDO_FOLDER
from zlb.workspace.file_patterns import ROOT

if TYPE_CHECKING:
    from zlb.cli.output.job_log import JobLog
    from zlb.commands.display import RunDisplay
    from zlb.commands.line.placeholders import Item
    from zlb.commands.worker.capture import Output
    from zlb.maps.result_iterator import CallOutcome
    from zlb.workspace.outputs.spool import Spool


REPEATED_CAUSE_MAX = 100
"""A longer cause of failures, in characters, is printed once."""


class RunReport:
    """The output and the exit code of one `zlb run`."""

    def __init__(self, ctx: click.Context, display: RunDisplay, quiet: bool) -> None:
        self._ctx = ctx
        self._display = display
        self._as_json = display.prints_json
        self._quiet = quiet
        self._done = self._resumed = 0
        self._failures: list[tuple[int, str, str, str]] = []
        """The number, command, cause and place of each."""
        self.failure: ZlbError | None = None
        """Why the run has ended before all items were tried."""
        self.has_halted = False
        self._watches_paths = display.transfers_files
        self.job = self.keeper = ""
        """The keeper's name is empty if the run is attached."""
        self.retry_advice = ""
        """For a detached job that has not succeeded."""
        self.has_lost_stamp = False
        """Whether a retry would let peers recognise one of the job's shared directories again."""
        self._job_log: JobLog | None = None

    def open_job_log(self, checkpoint: str) -> None:
        """Follow `--joblog`, if it was given. `checkpoint` is its path from the present working directory."""
        if self._display.job_log:
            from zlb.cli.output.job_log import JobLog

            self._job_log = JobLog(self._display.job_log, self._display.appends_to_log, checkpoint)

    def show_commands(self, items: Iterable[tuple[int, Item]], slots: int) -> None:
        """The items take turns at the `slots`."""
        for index, (number, item) in enumerate(items):
            slot = index % slots + 1
            if self._as_json:
                self._write_json("command", self._describe(item, number, slot))
            else:
                self._write_command(1, item, number, slot)

    def select[T](
        self, outcomes: Iterable[tuple[T, CallOutcome]], total: int
    ) -> Iterable[tuple[T, CallOutcome]]:
        """Return the outcomes to `add`, of a run of `total` items."""
        if self._display.halt is None:
            return outcomes
        from zlb.maps.stored_turns import take_turns

        return take_turns(outcomes, self._display.halt, total)

    def add(self, item: Item, outcome: CallOutcome, spool: Spool) -> None:
        number = outcome.number + 1
        ending = read_ending(outcome.value, outcome.error)
        is_stored = bool(self._display.checkpoint) and not ending.error
        try:
            stdout, stderr = (_open(spool, output, is_stored) for output in (ending.stdout, ending.stderr))
        except ValueError as error:
            ending = CommandEnding(str(error), None)
            stdout = ()
            stderr = ()
        self._count(item, outcome, ending)
        if self._job_log:
            command = self._display.show(item, number, ending.slot)
            self._job_log.add(
                item, command, outcome, ending, self._measure_stdin(item), _measure(spool, ending.stdout)
            )
        if self._display.echo_stream:
            self._write_command(self._display.echo_stream, item, number, ending.slot)
        if self._watches_paths and isinstance(ending.stdout, bytes) and f"{ROOT}/".encode() in ending.stdout:
            self._watches_paths = False
            text = (
                f"the output has {ROOT}/ before absolute paths that were sent: relative ones stay as they are"
            )
            shared.complain(self._ctx, f"warning: {text}")
        if self._as_json:
            fields = {"event": "item"} | self._describe(item, number, ending.slot)
            fields |= {"exit_code": ending.exit_code, "error": ending.error or None}
            fields |= {"peer": outcome.where or None, "resumed": outcome.is_resumed}
            fields["duration_s"] = ending.duration_s and round(ending.duration_s, 6)
            _write_pieces(1, _encode_json(fields, {"stdout": stdout, "stderr": stderr}))
        elif outcome.is_resumed or not self._display.is_live:
            tag = self._display.make_tag(item, number, ending.slot)
            self._write(1, tag, stdout)
            self._write(2, tag, stderr)
        elif not is_stored:  # it was shown already, and reading it deletes its files
            deque(chain(stdout, stderr), maxlen=0)

    def _measure_stdin(self, item: Item) -> int:
        from zlb.commands.submitter.blocks import measure_block

        return measure_block(item) if self._display.is_piped else 0

    def _count(self, item: Item, outcome: CallOutcome, ending: CommandEnding) -> None:
        if not ending.error:
            self._done += 1
            self._resumed += outcome.is_resumed
            return
        # Without an exit code, it may have run nowhere.
        here = "" if ending.exit_code is None else f", on {self.keeper or 'this machine'}"
        where = f", on {outcome.where}" if outcome.where else here
        # The line names the command already, and calls are numbered from 0 but items from 1.
        error = ending.error.replace(f"call {outcome.number} of {self._display.name}", "the command")
        number = outcome.number + 1
        command = self._display.show(item, number, ending.slot)
        if self._display.is_piped:
            command += f" ({item[0]})"
        self._failures.append((number, command, error, where))

    def _list_failures(self) -> Iterator[str]:
        """A long cause is spelt out only for the first item that has it."""
        first_commands: dict[str, str] = {}
        for _, command, cause, where in sorted(self._failures):
            if cause in first_commands:
                cause = f"the same cause as for {first_commands[cause]}"
            elif len(cause) > REPEATED_CAUSE_MAX:
                first_commands[cause] = command
            yield f"{command}: {humanize.shorten(name_machine(cause, where))}"

    def finish(self, repeated: int, lost_ns: int, is_interrupted: bool) -> ExitCode:
        if self._job_log:
            self._job_log.close()
        failed = len(self._failures)
        has_found = self.has_halted and self._display.halts_on_success
        code = ExitCode.FAILED if failed and not has_found else ExitCode.SUCCESS
        if is_interrupted:
            code = ExitCode.INTERRUPTED
        elif self.failure:
            shared.complain(self._ctx, str(self.failure))
            code = self.failure.exit_code
        if self._as_json:
            if is_interrupted:
                status = "cancelled"
            elif code:
                status = "failed"
            else:
                status = "complete"
            counts = {"succeeded": self._done, "failed": failed, "resumed": self._resumed}
            losses = {"repeated": repeated, "lost_s": lost_ns / SECOND}
            self._write_json(
                "done",
                {"status": status, **counts, **losses, "halted": self.has_halted, "job": self.job or None},
            )
        if failed:
            shared.complain(self._ctx, f"{failed:,} of {humanize.count(failed + self._done, 'item')} failed:")
            for line in self._list_failures():
                click.echo(f"  {humanize.escape_controls(line)}", err=True)
        if self.has_halted:
            shared.complain(self._ctx, HALTED)
        self._report_changes()
        if not self._quiet:
            self._give_hints(is_unfinished=bool(code))
        return code

    def _report_changes(self) -> None:
        """Deletions are reported even with `--quiet`."""
        if not self.job:
            return
        state_dir = shared.chosen_state_dir()
        if not os.path.isdir(state_dir / UNDO_FOLDER / self.job):
            return
        from zlb.workspace.undo.record import UndoRecord

        try:
            history = UndoRecord(state_dir, self.job).read_history()
        except OSError, ZlbError:  # the delivery has warned of that
            return
        changed, deleted = history.count_existing()
        is_wanted = deleted or not self._quiet
        if changed and is_wanted and not history.header.is_temporary:
            files = humanize.count(changed, "existing file")
            # An earlier `zlb wait` may have delivered them.
            text = f"in all, the job has changed {files}" if self.keeper else f"{files} changed"
            if deleted:
                text += f" ({humanize.number(deleted)} deleted)"
            shared.complain(self._ctx, f"{text}: zlb undo {self.job} takes that back")

    def _give_hints(self, is_unfinished: bool) -> None:
        checkpoint = self._display.checkpoint
        if self._resumed:
            source = checkpoint or "an earlier job"
            shared.complain(self._ctx, f"{humanize.count(self._resumed, 'item')} came from {source}")
        if is_unfinished and self.keeper:
            lacks_path = any(
                BEFORE_REMEDY in cause and "--include" in cause for _, _, cause, _ in self._failures
            )
            if lacks_path and not self.has_lost_stamp:
                shared.complain(self._ctx, "a retry cannot add --include: submit those items again with it")
            elif self.retry_advice:
                shared.complain(self._ctx, self.retry_advice)
        elif is_unfinished and checkpoint:
            hint = "run the same command again to do only the items that have not succeeded"
            shared.complain(self._ctx, hint)

    def _describe(self, item: Item, number: int, slot: int) -> dict[str, object]:
        return {"number": number, "item": list(item), "command": self._display.show(item, number, slot)}

    def _write_command(self, stream: int, item: Item, number: int, slot: int) -> None:
        tag = self._display.make_tag(item, number, slot)
        self._write(stream, tag, [os.fsencode(self._display.show(item, number, slot)) + b"\n"])

    def _write_json(self, event: str, fields: dict[str, object]) -> None:
        write_bytes(1, shared.as_json({"event": event} | fields).encode() + b"\n")

    def _write(self, stream: int, tag: bytes, pieces: Iterable[bytes]) -> None:
        if not pieces:
            return
        # Volunteers are strangers, who must not control the terminal.
        if self._display.uses_volunteers and (sys.stdout if stream == 1 else sys.stderr).isatty():
            texts = codecs.iterdecode(pieces, "utf-8", "backslashreplace")
            pieces = (humanize.escape_controls(text).encode() for text in texts)
        _write_pieces(stream, _add_tags(tag, pieces) if tag else pieces)


def _open(spool: Spool, output: Output, is_stored: bool) -> Iterable[bytes]:
    """Raise `ValueError` if a peer names output that it has not sent."""
    if isinstance(output, bytes):
        return [output] if output else ()
    if not spool.locate(output).exists():
        raise ValueError("its output has not arrived")
    return spool.read(output, keep=is_stored)


def _measure(spool: Spool, output: Output) -> int:
    return len(output) if isinstance(output, bytes) else spool.locate(output).stat().st_size


def _add_tags(tag: bytes, pieces: Iterable[bytes]) -> Iterator[bytes]:
    is_at_line_start = True
    for piece in pieces:
        yield tag * is_at_line_start + piece[:-1].replace(b"\n", b"\n" + tag) + piece[-1:]
        is_at_line_start = piece.endswith(b"\n")


def _encode_json(fields: dict[str, object], outputs: dict[str, Iterable[bytes]]) -> Iterator[bytes]:
    """Yield one object in pieces, since output may be larger than the memory."""
    yield shared.as_json(fields).encode()[:-1]
    for name, pieces in outputs.items():
        yield f',"{name}":"'.encode()
        for text in codecs.iterdecode(pieces, "utf-8", "surrogateescape"):
            yield json.dumps(text)[1:-1].encode()
        yield b'"'
    yield b"}\n"


def write_bytes(stream: int, data: bytes) -> None:
    _write_pieces(stream, [data])


def _write_pieces(stream: int, pieces: Iterable[bytes]) -> None:
    file = (sys.stdout if stream == 1 else sys.stderr).buffer
    file.writelines(pieces)
    file.flush()
