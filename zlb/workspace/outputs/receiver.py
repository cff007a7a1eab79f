"""Takes the files of an attempt out of its results, and puts them into the submitter's directory.

The worker appends the files to its results (`container.py`). So they arrive exactly if the results do, and an attempt
that was given up delivers nothing. Attached calls and collected jobs both use `write_outputs`, which has three steps:

1. *Partition.* An output is a file for the user, or a large part of the result, such as stdout, for the `Spool`.
2. *Prepare.* Each is checked and written under a temporary name. That may take long, and changes no existing file.
3. *Commit.* Unless the call was cancelled meanwhile, these drafts are renamed into place.

What happens to a file that exists is decided in `file_delivery.py`, and for a project in `project_changes.py`. Both act
only through `undo/changes.py`, which records each change.

Two cases have rules of their own:

* *Late delivery.* The attempt of a detached job has waited on a keeper, and the user may have edited its files since.
  `ArrivedAttempt.late` then decides which files may be replaced. If such a delivery fails, it is not taken back,
  because the next `zlb wait` repeats and completes it. If it is *withheld*, another attempt of the item has already
  delivered its files, and only the spooled outputs count.
* *Spares.* If an item has moved an outside file into its directory, as by `mv /inbox/a.dat .`, its worker has left a
  spare of it, which `OutputRow.moved_in` names. That may be the only other copy. So a spare is removed only after its
  file was delivered and flushed. If the delivery fails, the spare stays, and the user is told where it is.
"""

import os
import stat
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from zlb.drivers.system.directories import default_state_dir
from zlb.store.blobs import Blob
from zlb.workspace.change_rows import Change
from zlb.workspace.moved_in.completion import ReleaseSpare, announce_spares, complete_moves
from zlb.workspace.outputs.container import Output, OutputRow, join_results, read_container
from zlb.workspace.outputs.file_delivery import FileDelivery, LateDelivery
from zlb.workspace.outputs.output_drafts import Drafts
from zlb.workspace.outputs.output_files import digest_output, shorten_path
from zlb.workspace.outputs.project_changes import ProjectDelivery
from zlb.workspace.outputs.spool import SPOOLED_NAME, Spool
from zlb.workspace.outputs.written_files import Written
from zlb.workspace.parts import OtherParts, ProjectParts

if TYPE_CHECKING:
    from zlb.workspace.undo.changes import FileChanges
    from zlb.workspace.undo.recorder import Recorder


class DeclaredFiles(NamedTuple):
    """The scope of a call without a project: it may write only files that match one of these patterns."""

    patterns: Sequence[str] = ()


def choose_scope(patterns: Sequence[str], root: str, others: OtherParts) -> DeclaredFiles | ProjectParts:
    """Convert from options and stored jobs, in which an empty `root` means that there is no project."""
    if root:
        return ProjectParts(root, others)
    return DeclaredFiles(patterns)


def _open_program_recorder() -> Recorder:
    from zlb.workspace.undo.recorder import record_program

    return record_program(default_state_dir())


class OutputDestination(NamedTuple):
    """Where the files of a call go, and by which rules."""

    directory: str
    """The call's working directory. The names in `Written` are relative to it."""
    scope: DeclaredFiles | ProjectParts
    """What the call may change. A file beyond that is an error."""
    spool: Spool | None = None
    """Set if the call's result may have spooled parts, as a command's does."""
    keeps_failed_outputs: bool = False
    """Whether a failed attempt may bring files too. They never replace the user's."""
    open_recorder: Callable[[], Recorder] = _open_program_recorder
    """Returns what records the changes for `zlb undo`. It is called only if there are files for the user."""
    release_spare: ReleaseSpare | None = None
    """Takes the spares of delivered files, to remove them in batches. Without it, they are removed at once."""


class ArrivedAttempt(NamedTuple):
    """One attempt at a call, as it has come back."""

    container: Blob
    """Its results and files. They come from another machine, and have not been checked yet."""
    has_failed: bool = False
    is_verified: bool = False
    """Whether its answer was compared with another machine's, which leaves out times and most permissions."""
    item: tuple[int, str] = 0, ""
    """The number and the label by which the record of changes knows the call."""
    late: LateDelivery | None = None
    """Set if it has waited on a keeper, and is now being collected."""
    needs_room_ahead: bool = True
    """False if its map has no further results, or these get their room on arrival: see `undo/arrivals.py`."""
    peer: str = ""
    """The peer that has run it, on whose own disk its spares may lie. Empty for this machine."""
    submitted_ns: int = 0
    """When the call, or its map, was submitted, on the monotonic clock. A `late` delivery does not need it."""
    is_refused: bool = False
    """Whether its result is known to be wrong, so that only its spooled outputs are wanted."""


class _Partition(NamedTuple):
    """The outputs of an attempt, by where they go."""

    for_user: list[Output]
    """In a project, these include deletions, directories, links and changes of mode: see `Change`."""
    for_spool: list[Output]


def write_outputs(
    attempt: ArrivedAttempt, destination: OutputDestination, is_wanted: Callable[[], bool] = lambda: True
) -> tuple[Blob, Written]:
    """Return the results without the files, and the names of these. Raise `OSError` or `ValueError`.

    `is_wanted` is asked once, when all drafts are ready. Drafts that are not committed are removed.
    """
    result_parts, outputs = read_container(attempt.container)
    results = join_results(attempt.container, result_parts)
    partition = _partition(outputs, attempt, destination)
    written = Written()
    with closing(_SpoolDelivery(attempt.container, destination)) as spooled:
        spooled.prepare(partition.for_spool)
        with ExitStack() as recording:
            delivery = None
            if partition.for_user:
                delivery = recording.enter_context(_prepare_files(partition.for_user, attempt, destination))
            if not is_wanted():
                return results, written
            if delivery:
                written = delivery.apply()
        if partition.for_spool:
            written = written._replace(spooled=spooled.apply())
    return results, written


def _partition(outputs: list[Output], attempt: ArrivedAttempt, destination: OutputDestination) -> _Partition:
    partition = _Partition(for_user=[], for_spool=[])
    for output in outputs:
        if attempt.is_verified:
            _reset_uncompared(output.row)
        if destination.spool and SPOOLED_NAME.fullmatch(output.row.name):
            partition.for_spool.append(output)
        else:
            partition.for_user.append(output)
    if attempt.late and attempt.late.is_withheld:  # another attempt of the item has delivered its files
        partition.for_user.clear()
    if attempt.is_refused:
        announce_spares([row for row, _ in partition.for_user if row.moved_in], attempt.peer)
        partition.for_user.clear()
    return partition


def _reset_uncompared(row: OutputRow) -> None:
    """Give a file the present time and the default permissions, because a cheat could have chosen its own."""
    if row.change is Change.FILE:
        row.mode = 0o777 if row.mode & stat.S_IXUSR else 0o666
        row.mtime_ns = time.time_ns()


@contextmanager
def _prepare_files(
    outputs: list[Output], attempt: ArrivedAttempt, destination: OutputDestination
) -> Iterator[FileDelivery]:
    """Yield a delivery whose drafts are complete. The job's record of changes is locked meanwhile.

    The caller applies it within the context, or leaves it if the call was cancelled. On leaving, the spares of the
    files that were stored are released, and the user is told of the others. After an error, all spares stay.
    """
    if attempt.has_failed and not destination.keeps_failed_outputs:  # its worker should have sent none
        destination = destination._replace(scope=DeclaredFiles())
    directory = destination.directory
    scope = destination.scope
    with (
        _record_changes(attempt, destination) as changes,
        closing(Drafts(attempt.container, outputs)) as drafts,
    ):
        terms = attempt.has_failed, attempt.late, changes, attempt.submitted_ns
        if isinstance(scope, DeclaredFiles):
            delivery = FileDelivery(directory, scope.patterns, *terms)
        else:
            delivery = ProjectDelivery(scope, directory, *terms)
        moved_in = [row for row, _ in outputs if row.moved_in]
        try:
            delivery.prepare(outputs, drafts)
            yield delivery
        except OSError, ValueError:
            announce_spares(moved_in, attempt.peer)
            raise
        if moved_in:
            complete_moves(moved_in, delivery.stored, changes, attempt.peer, destination.release_spare)
        if attempt.needs_room_ahead:
            changes.make_room_for_next(attempt.container.size)


@contextmanager
def _record_changes(attempt: ArrivedAttempt, destination: OutputDestination) -> Iterator[FileChanges]:
    """If a delivery fails, an attached run takes it back. A collector goes on with it when the obstacle is gone."""
    from zlb.workspace.undo.changes import FileChanges  # a call that only prints does not need these
    from zlb.workspace.undo.record import DeliveryLine

    scope = destination.scope
    number, label = attempt.item
    if isinstance(scope, DeclaredFiles):
        line = DeliveryLine(os.path.realpath(destination.directory), item=number, label=label)
    else:
        root, *included = scope.paths
        line = DeliveryLine(
            os.path.realpath(root), is_project=True, item=number, label=label, parts=tuple(included)
        )
    with FileChanges(destination.open_recorder(), line) as changes:
        try:
            yield changes
        except OSError, ValueError:
            if attempt.late is None:
                from zlb.workspace.undo.reversal import take_back_failed

                take_back_failed(changes)
            raise


class _SpoolDelivery:
    """The outputs that go to the destination's spool. Call `prepare`, then `apply`, and `close` in any case."""

    def __init__(self, container: Blob, destination: OutputDestination) -> None:
        self._container = container
        self._destination = destination
        self._drafts = Drafts(container)
        self._targets: dict[Path, Path] = {}
        """Where each draft belongs."""

    @property
    def _spool(self) -> Spool:
        assert self._destination.spool is not None  # else the partition has nothing for it
        return self._destination.spool

    def prepare(self, outputs: list[Output]) -> None:
        for output in outputs:
            target = self._spool.locate(output.row.name)
            if digest_output(self._container, output).hex() != target.name:
                raise ValueError("its spooled output does not match its digest")
            target.parent.mkdir(exist_ok=True)
            draft = self._drafts.write(output, target, target.parent)
            self._targets[draft] = target

    def apply(self) -> list[str]:
        """Return the names for `Written.spooled`."""
        for draft, target in self._targets.items():
            self._spool.add(draft, target)
        return [shorten_path(target, self._destination.directory) for target in self._targets.values()]

    def close(self) -> None:
        self._drafts.close()
