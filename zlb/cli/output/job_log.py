"""`--joblog`: the journal's last attempt at each item, in the columns of GNU parallel.

Whichever process prints an item also logs it: `zlb run`, or `zlb wait` for a detached job. Nothing reads the log back.
"""

import logging
import os
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO

from zlb.calls.exchange.command_errors import KILLED_BY_SIGNAL
from zlb.core.humanize import clip
from zlb.core.limits import SECOND
from zlb.maps.checkpoint.journal_tables import has_journal, open_to_read, read_attempts

if TYPE_CHECKING:
    from zlb.commands.endings import CommandEnding
    from zlb.commands.line.placeholders import Item
    from zlb.core.job_summary import Attempt
    from zlb.maps.result_iterator import CallOutcome

HEADER = b"Seq\tHost\tStarttime\tJobRuntime\tSend\tReceive\tExitval\tSignal\tCommand\n"
THIS_MACHINE = ":"
NO_ATTEMPT = f"{THIS_MACHINE}\t0.000\t     0.000"
"""The host and times of a result that no journal knows, such as one from a checkpoint of format 1."""

log = logging.getLogger("zlb")


class JobLog:
    """The log of one run. The file is replaced only when there is a line for it, so a refused run leaves it alone.

    An item that comes from the `checkpoint` gets the host and times of the run that computed it. A log that `appends`
    has that line already.
    """

    def __init__(self, path: bytes, appends: bool, checkpoint: str) -> None:
        self._path = path
        self._appends = appends
        self._file: BinaryIO | None = None
        self._has_failed = False
        self._earlier: dict[str, dict[int, str]] = {}
        """The host and times of the checkpoint's successes, by item and then by number."""
        if not appends and os.path.exists(checkpoint):
            self._read_earlier(Path(checkpoint))

    def _read_earlier(self, checkpoint: Path) -> None:
        with open_to_read(checkpoint) as db:
            if db is None or not has_journal(db):
                return
            position = 0
            while attempts := read_attempts(db, "", position, "succeeded"):
                for attempt in attempts:
                    self._earlier.setdefault(attempt.item, {})[attempt.number] = _format_attempt(attempt)
                position = attempts[-1].position

    def add(
        self, item: Item, command: str, outcome: CallOutcome, ending: CommandEnding, sent: int, printed: int
    ) -> None:
        """`sent` and `printed` are the sizes of its stdin and stdout."""
        if outcome.is_resumed and self._appends:
            return
        exit_value, signal = _split_exit_code(ending)
        one_line = command.replace("\n", "\0")  # as GNU parallel does
        columns = (
            outcome.number + 1,
            self._describe(item, outcome),
            sent,
            printed,
            exit_value,
            signal,
            one_line,
        )
        self._write(os.fsencode("\t".join(map(str, columns))) + b"\n")

    def _describe(self, item: Item, outcome: CallOutcome) -> str:
        if outcome.attempt is not None:
            return _format_attempt(outcome.attempt)
        earlier = self._earlier.get(clip(" ".join(item)), {})
        if outcome.number in earlier:
            return earlier[outcome.number]
        return next(reversed(earlier.values()), NO_ATTEMPT)  # the list has changed since

    def close(self) -> None:
        self._write(b"")  # a run without items has a header too
        if self._file is not None:
            self._file.close()

    def _write(self, line: bytes) -> None:
        """A log that cannot be written causes one warning: the run is worth more than its record."""
        if self._has_failed:
            return
        try:
            if self._file is None:
                self._file = open(self._path, "ab" if self._appends else "wb", buffering=0)  # noqa: SIM115
                if not os.fstat(self._file.fileno()).st_size:
                    line = HEADER + line
            while line:
                line = line[self._file.write(line) :]
        except OSError as error:
            self._has_failed = True
            log.warning("the --joblog %s is incomplete: %s", os.fsdecode(self._path), error.strerror)


def _format_attempt(attempt: Attempt) -> str:
    host = attempt.peer or THIS_MACHINE
    return f"{host}\t{attempt.started_wall_ns / SECOND:.3f}\t{attempt.duration_ns / SECOND:10.3f}"


def _split_exit_code(ending: CommandEnding) -> tuple[int, int]:
    """Return the exit value and the signal. A failure without either, such as a timeout, has the exit value -1."""
    if not ending.error:
        return 0, 0
    if not ending.exit_code:
        return -1, 0
    if ending.error.startswith(KILLED_BY_SIGNAL):
        return 0, ending.exit_code - 128
    return ending.exit_code, 0
