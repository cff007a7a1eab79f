"""The private working directory in which a worker runs calls that have input or output files, or a project.

Calls of one program run side by side, so in a shared directory nobody could tell which call has written a file, or
whether an attempt that was given up has. Here each call finds exactly its inputs and the grid's common files, and what
differs afterwards is what it wrote. The same holds on the submitter's own machine, so a script gives the same files
everywhere. A project is common files with a root, and all its changes are outputs.
"""

import os
import stat
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from zlb.drivers.system.whole_files import list_open_for_writing
from zlb.store.buffers import Source
from zlb.store.moves import give_back
from zlb.store.place import SPACE_LINK
from zlb.store.versions import sign_copy
from zlb.workspace.change_rows import mark_moved_in
from zlb.workspace.directory.call_files import OutputFile
from zlb.workspace.directory.declared_outputs import DeclaredOutputs
from zlb.workspace.directory.file_tree import SCANNED_MAX, TreeSurvey
from zlb.workspace.directory.item_changes import list_changes
from zlb.workspace.directory.open_files import OpenFiles
from zlb.workspace.directory.open_watch import CopyOpens
from zlb.workspace.directory.placed_files import FilePlacer
from zlb.workspace.directory.portable_copy import PortableCopy, PrivateCopy
from zlb.workspace.directory.project_copy import ProjectCopy, advise_on_sharing, count_parents
from zlb.workspace.directory.running_call import check_data_size, running
from zlb.workspace.directory.sent_entries import (
    Entries,
    add_parents,
    list_entries,
    rebase,
    take_movable,
)
from zlb.workspace.directory.sentinels import CLEANED
from zlb.workspace.manifest import Manifest, ManifestRules, UserFile, read_manifest
from zlb.workspace.moved_in.watch import MoveWatch
from zlb.workspace.notices import DISCARDED_TOPIC, notices, result_format


class WorkDirectory:
    """A worker's private directory. All methods but `leave` raise `OSError`.

    For each batch, call `enter`, then `collect` unless it was interrupted, and `leave` in any case.
    """

    def __init__(
        self, path: str, is_confined: bool = False, is_at_home: bool = False, is_on_peer: bool = False
    ) -> None:
        self._is_at_home = is_at_home
        self._is_on_peer = is_on_peer
        self._top = os.path.realpath(path)
        self._is_confined = is_confined
        self._placer = FilePlacer(os.path.join(os.path.dirname(self._top), "pool-files"), self._top)
        self._files: PrivateCopy = PortableCopy(Path(self._top), self._placer)
        self.project: ProjectCopy | None = None
        self._open_files: OpenFiles | None = None
        """Set with `project`."""
        self._opens: CopyOpens | None = None
        self.moves = MoveWatch(self._top)
        self._common_rules = ManifestRules()
        self._common_sources: Sequence[Source] = ()
        self._manifest = Manifest()
        """That of the running batch."""
        self._own: Entries = {}
        self._repeated: Entries = {}
        """Those of `_own` that the previous batch had too. They stay, as the next one probably has them again."""
        self._home: str | None = None
        """The working directory to return to."""
        self.was_cleaned = False
        """Whether something else has removed files that were sent. No later result of this worker counts."""

    @property
    def patterns(self) -> Sequence[str]:
        return self._manifest.patterns

    @property
    def keeps_failed(self) -> bool:
        return self._manifest.rules.keeps_failed or self._common_rules.keeps_failed

    @property
    def _completes_moves(self) -> bool:
        return self._common_rules.completes_moves and self.moves.is_seen_by_submitter

    def set_common(self, sources: Sequence[Source], first_own: Sequence[Source] = ()) -> None:
        """Take the common files, or a new snapshot of them. The first call's files may rule out an overlay."""
        self._common_sources = sources
        with self._noticing_loss(first_own):
            self._set_common(sources, first_own)

    def _set_common(self, sources: Sequence[Source], first_own: Sequence[Source]) -> None:
        manifest = read_manifest(sources)
        rules = self._common_rules = manifest.rules
        entries = list_entries(manifest, count_parents(rules))
        if rules.root and self.project is None:
            own = rebase(read_manifest(first_own), rules, {}).entries
            self.project = ProjectCopy(self._top, rules, entries, own, self._is_confined)
            self._files = self.project.files
            self._open_files = OpenFiles(self.project.paths.parts, self._top)
            running.copy = self.project
            result_format.to_home = self.project.paths.to_home
        if self.project:
            entries = self.project.aim_paths(entries)
            self.project.numba_cache.set_common(entries)
        self._files.set_common(add_parents(entries, {}), rules)
        if self.project and any(sent.entry.is_shared for sent in self._files.common.values()):
            self.project.has_shared_files = True

    def watch_opens(self) -> CopyOpens | None:
        """From the next `enter` on, see which files of the project are opened."""
        if self.project and self._opens is None:
            self._opens = CopyOpens(self.project)
        return self._opens

    def enter(self, sources: Sequence[Source]) -> None:
        """Put the files in place and change into the directory."""
        with self._noticing_loss(sources):
            self._enter(sources)
        self._refuse_if_cleaned()

    @contextmanager
    def _noticing_loss(self, own_sources: Sequence[Source]) -> Iterator[None]:
        """A cleaner also removes the blobs from which files are placed, and directories once they are empty."""
        try:
            yield
        except OSError:
            paths = [source for source in (*self._common_sources, *own_sources) if isinstance(source, str)]
            self.was_cleaned |= any(
                not (UserFile.from_source(path) or os.path.exists(path)) for path in paths
            )
            self._refuse_if_cleaned()
            raise

    def _refuse_if_cleaned(self) -> None:
        self.was_cleaned = self.was_cleaned or self._files.was_cleaned()
        if self.was_cleaned:
            raise OSError(CLEANED)

    def _enter(self, sources: Sequence[Source]) -> None:
        self._home = os.getcwd()
        notices.are_for_commands = False  # until a command runs
        if "" in sys.path and self._home not in sys.path and self.project is None:
            # as in a notebook, whose modules must still be found
            sys.path.insert(sys.path.index(""), self._home)
        self._manifest = read_manifest(sources)
        own = self._list_own()
        if self.project:
            own |= self.project.numba_cache.offer(own)
        earlier = self._own
        self._repeated = {
            name: sent for name, sent in own.items() if name in earlier and earlier[name].key == sent.key
        }
        self._own = own
        # A batch with outputs has only one call, so no file is placed twice.
        if own and self.patterns and self.project is None and not self._placer.can_clone:
            own |= take_movable(own)
        self._open()
        running.batch.directory = self

    def list_discarded(self) -> list[str]:
        if self.project:  # all its changes are returned
            return []
        return self._declare(self._files.survey()).list_lost()

    def note_import(self) -> None:
        if self.project is None:
            changed = self._files.survey().changed
            running.call.imported_files = {name: sign_copy(status) for name, status in changed.items()}

    def _list_own(self) -> Entries:
        common = self._files.common
        if self.project and self._manifest.entries:
            manifest = rebase(self._manifest, self._common_rules, common)
            own = self.project.aim_paths(list_entries(manifest, count_parents(self._common_rules)))
        else:
            own = list_entries(self._manifest)
        for name in own.keys() & common.keys():
            entry, hidden = own[name].entry, common[name].entry
            if hidden.link and entry.is_directory:  # it gives way only to files that are sent below it
                del own[name]
            elif hidden.is_directory and not entry.is_directory:
                raise IsADirectoryError(f"a call's own file {name} is a directory for all calls")
            elif entry.blob and hidden.blob and hidden.signature != entry.signature:
                text = f"a call's own {name} hides a different file of that name which all calls get"
                notices.add(text, "hidden common file")
        return own

    def _open(self) -> None:
        running.end_call()
        self._files.open(self._own)
        self.moves.begin(self._files.tree.root, self._files.tree.parents, self._common_rules.spare_tag)
        os.chdir(os.path.join(self._files.path, self._common_rules.workdir))
        if self.project or self.patterns or self._files.tree.linked:
            running.begin_call()
        if self._opens:
            self._opens.begin()

    def isolate(self, call: Callable[..., Any]) -> Callable[..., Any]:
        """Return `call` for a batch of several, each of which must find the directory as the first one does."""
        if self.project:  # a batch has one list of changes, so its calls are one item
            return call
        is_dirty = False
        self._files.tree.watch(is_urgent=True)

        def isolated(*row: Any) -> Any:
            nonlocal is_dirty
            if is_dirty:
                self._restore(self._own)
                self._open()
            os.chdir(self._files.path)
            try:
                value = call(*row)
            finally:
                is_dirty = not self._files.tree.is_untouched()
                if is_dirty:
                    self.collect(has_failed=True)  # nothing of it is returned
                objection, running.batch.objection = running.batch.objection, ""
                if objection:  # the batch's last survey must not blame the other calls for it
                    self._restore(self._own)
                    self._open()
                    is_dirty = False
            if objection:
                raise OSError(objection)
            return value

        return isolated

    def keep_written(self) -> None:
        """Let all later calls find what has been created since `enter`."""
        logs = self._redirect_logs()
        survey = self._files.survey()
        if self.project:
            changed = [
                file.row[0] for file in list_changes(self.project, survey, ()) if file.row[0] not in logs
            ]
            if changed:
                text = f"what the initializer changes, such as {changed[-1]}, is not returned, now or later"
                notices.add(f"{text}: let calls write it", f"{DISCARDED_TOPIC}: initializer")
            self.project.numba_cache.keep(self._files.tree, survey)
        created = (name for name in survey.changed if self._files.find(name) is None and name not in logs)
        self._files.tree.keep(name for name in created if not (self.project and "__pycache__" in name))

    def _redirect_logs(self) -> set[str]:
        """Let calls return the lines of the logs that the initializer has opened, and return the logs' names."""
        if self._open_files is None:
            return set()
        logs = [file for file in self._open_files.end_call() if file.only_appends]
        names: set[str] = set()
        for log in logs:
            sent = self._files.find(log.name)
            sent_size = sent.entry.size if sent else 0
            self._open_files.redirect(log, kept_from=None if log.name in names else sent_size)
            names.add(log.name)
        return names

    def collect(self, has_failed: bool = False, is_stopped: bool = False) -> list[OutputFile]:
        """Return the call's outputs, and report the changes that are none."""
        open_files = []
        still_open = []
        is_large = len(self._files.common) + len(self._own) > SCANNED_MAX
        if self._open_files and not notices.are_for_commands:
            open_files = self._open_files.end_call()
            still_open = [file.name for file in open_files]
        elif is_large and not notices.are_for_commands:
            still_open = list_open_for_writing(self._files.path)
        with self._noticing_loss(()):
            survey = self._files.survey(still_open)
        self._refuse_if_cleaned()
        if survey.damaged:
            raise PermissionError(
                f"a call has changed {survey.damaged[0]}, which calls share: {self._advise()}"
            )
        if self._open_files and open_files:
            self._open_files.follow(open_files, survey.changed)
        if self.project:
            self.project.announce()
            self.project.numba_cache.keep(self._files.tree, survey)
            if self.project.data_check:
                self.project.data_check.check_item()
            if self.project.scripts:
                self.project.scripts.restore(self._files.tree, survey)
            files = list_changes(self.project, survey, still_open)
        else:
            files = self._declare(survey).collect()
        check_data_size(sum(map(len, files)))
        if is_stopped:
            self._keep_preserved(survey)
        if self.moves.paths and survey.changed:
            with running.call.unfollowed():
                if has_failed:
                    files = self._settle_failed_moves(survey, files, is_stopped)
                else:
                    self._leave_spares(survey, files, hides=self._common_rules.is_detached)
        self.moves.end()
        return files

    def _list_preserved(self, survey: TreeSurvey) -> list[str]:
        """Return the new files that are older than the call, as a moved file is, and that were not merely renamed."""
        sent = filter(None, map(self._files.find, survey.missing))
        renamed = {one.entry.signature for one in sent}
        names = []
        for name, status in survey.changed.items():
            is_old = stat.S_ISREG(status.st_mode) and status.st_mtime_ns < self.moves.began_ns
            if is_old and sign_copy(status) not in renamed:
                original = self._files.find(name)
                if original is None or original.entry.signature != sign_copy(status):
                    names.append(name)
        return names

    def _keep_preserved(self, survey: TreeSurvey) -> None:
        """A stopped call may have moved in a file by a path that it has computed."""
        if names := self._list_preserved(survey):
            from zlb.workspace.moved_in.stopped_files import keep_stopped

            with running.call.unfollowed():
                _warn_of_spares(
                    [keep_stopped({name: os.path.normpath(self._files.tree.locate(name)) for name in names})]
                )

    def _settle_failed_moves(
        self, survey: TreeSurvey, files: list[OutputFile], is_stopped: bool
    ) -> list[OutputFile]:
        """Put back what a failed call has moved in from outside, and return the files to deliver.

        A command's move holds although it fails, as in a shell. So its delivery completes the move where it can.
        """
        from zlb.workspace.moved_in.spares import ItemMoves

        moves = ItemMoves(self.moves, survey.changed)
        if is_stopped or not (self.keeps_failed and self.project):  # else all its files are delivered
            moves.suspect_folders(self._list_preserved(survey))
        if self.keeps_failed and self._completes_moves and moves.is_reversible:
            self._leave_spares(survey, files, hides=False)
            return files
        restored = moves.rescue()
        _warn_of_spares(moves.warnings)
        return [file for file in files if file.row[0] not in restored]

    def _leave_spares(self, survey: TreeSurvey, files: list[OutputFile], hides: bool) -> None:
        """Keep what a call has moved in from outside safe until it is delivered."""
        from zlb.workspace.moved_in.hidden_places import HiddenPlaces
        from zlb.workspace.moved_in.spares import ItemMoves

        returned = {str(file.row[0]) for file in files}
        written = dict(survey.changed)
        if self.project:
            for name in filter(self._files.find, written.keys() - returned):
                del written[name]  # the submitter has an equal file already
        places = None
        if self.project and self._common_rules.spare_home:
            places = HiddenPlaces(self.project.parts.paths, *self._common_rules.spare_home)
        moves = ItemMoves(self.moves, written, self._common_rules.is_detached, places)
        leaves_spares = self._completes_moves
        if not leaves_spares and self._common_rules.spare_tag and not notices.are_for_commands:
            # A call's paths may be this machine's own. From here, the submitter can remove only spare directories.
            leaves_spares = hides = True
        marks = moves.mark_outputs(returned, leaves_spares, hides, self._find_spare_store())
        mark_moved_in(files, marks, moves.second_spares, moves.has_taken_only_scratch)
        for place, reason in moves.unused_places.items():
            notices.add(f"zlb keeps no spares in {place}: {reason}")
        _warn_of_spares(moves.warnings)

    def _find_spare_store(self) -> str:
        """Return a directory that outlasts the run; nothing if the submitter cannot reach it, as on an engine."""
        is_command_on_peer = notices.are_for_commands and self._is_on_peer
        if self._is_at_home or (is_command_on_peer and self._common_rules.releases_spares):
            space = os.path.join(os.path.dirname(self._top), SPACE_LINK)
            if os.path.islink(space):
                return os.path.dirname(os.path.realpath(space))
        return ""

    def _declare(self, survey: TreeSurvey) -> DeclaredOutputs:
        return DeclaredOutputs(self._files.tree, survey, self._manifest, self._top, self._home or "")

    def _advise(self) -> str:
        if self.project:
            return advise_on_sharing()
        return "change a copy" if notices.are_for_commands else "pass zlb.File(..., writable=True)"

    def leave(self) -> None:
        """Remove what the batch has brought or written."""
        if self._home is None:
            return
        home, self._home = self._home, None
        with suppress(OSError):  # it was deleted meanwhile; then the next call fails, as it would have anyway
            os.chdir(home)
        running.end_call()
        if self.moves.paths:  # the call was interrupted or declined, or `collect` has failed
            from zlb.workspace.moved_in.spares import rescue_unsurveyed

            preserved = []
            with suppress(OSError):  # the named paths are rescued without a survey
                preserved = self._list_preserved(self._files.survey())
            _warn_of_spares(rescue_unsurveyed(self.moves, preserved))
        self.moves.end()
        for name, sent in self._own.items():
            if sent.taken:
                give_back(self._files.tree.locate(name), os.fsdecode(sent.source), sent.taken)
        self._restore(self._repeated)
        running.batch.directory = None

    def _restore(self, kept_own: Entries) -> None:
        try:
            self._files.restore(kept_own)
        except OSError:  # what a call has made undeletable must not pass for the next call's output
            self._files.discard()


def _warn_of_spares(warnings: list[str]) -> None:
    for text in warnings:
        notices.add(text, f"{DISCARDED_TOPIC}: spares")
