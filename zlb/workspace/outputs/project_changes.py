"""Applies to the user's project what one item has changed in its copy. `change_rows.py` describes the rows.

Meanwhile the user and other items may have changed the project too, and a collector that is killed repeats a delivery
from its start. So each step looks at what is there now, and changes nothing if it finds its own result. The order is:

1. All contents are written as drafts.
2. New entries go in place, unless they take the place of a deleted one.
3. Those places are cleared and filled, as when a file has become a directory, or only the case of a name changes.
4. Modes change.
5. The other deletions follow, each directory after its contents.

An entry whose place is taken by something that must stay is stored beside that, with a suffix, and is a conflict.
"""

import itertools
import os
import stat
from collections.abc import Callable, Iterable, Sequence
from functools import cached_property, partial
from pathlib import Path
from typing import TYPE_CHECKING

from zlb.protocols.undo.retention import KEPT_DAYS
from zlb.store.versions import sign_copy
from zlb.workspace.change_rows import DATA_DELETIONS, Change
from zlb.workspace.notices import SPARED
from zlb.workspace.open_databases import INDEX_SUFFIX, is_open_database, name_database
from zlb.workspace.outputs.container import Output, OutputRow
from zlb.workspace.outputs.file_delivery import (
    FAILED_SUFFIX,
    ArrivedFile,
    FileDelivery,
    LateDelivery,
    add_suffix,
    announce_failed_version,
    has_same_contents,
    was_sent,
)
from zlb.workspace.outputs.output_drafts import Drafts, limit_mode, warn_of_withheld_mode
from zlb.workspace.outputs.project_places import (
    ProjectPlaces,
    check_names,
    find_own_type,
    find_type,
    fold_name,
    list_lineage,
)
from zlb.workspace.outputs.written_files import Written
from zlb.workspace.parts import ProjectParts, show_name
from zlb.workspace.project.delivery_gate import gate
from zlb.workspace.warned import warn_once

if TYPE_CHECKING:
    from zlb.workspace.undo.changes import FileChanges

BESIDE_SUFFIX = ".new"
_DELETIONS = frozenset((Change.DELETED_FILE, Change.DELETED_DIRECTORY, Change.DELETED_LINK))
_MODES = {Change.FILE_MODE: stat.S_IFREG, Change.DIRECTORY_MODE: stat.S_IFDIR}


class ProjectDelivery(FileDelivery):
    """The changes of an item of a project. `Written` names them relative to `directory`."""

    def __init__(
        self,
        parts: ProjectParts,
        directory: str,
        has_failed: bool,
        late: LateDelivery | None,
        changes: FileChanges,
        submitted_ns: int,
    ) -> None:
        super().__init__(os.path.realpath(directory), (), has_failed, late, changes, submitted_ns)
        self._root = Path(os.path.realpath(parts.root, strict=True))
        self._parts = parts._replace(root=str(self._root))
        self._suffix = late.suffix if late else BESIDE_SUFFIX
        if has_failed:
            self._suffix = FAILED_SUFFIX
        self._created: dict[str, OutputRow] = {}
        self._modes: list[OutputRow] = []
        self._deletions: dict[str, OutputRow] = {}
        self._targets: dict[str, Path] = {}
        self._drafts: dict[str, Path] = {}
        """These two are by the names in `_created`."""
        above_parts = (Path(path).parent for _, path in parts.others)
        self._folders = {folder: folder for folder in (self._root, *above_parts)}
        """The directories that exist by now, and where: one may be beside its place."""
        self._new_versions: set[tuple[int, int]] = set()
        """The size and time of each file that arrives. A deleted file with the same ones was renamed."""
        self._in_use: set[str] = set()
        """The names in `_created` that belong to an open database."""
        self._deleted: list[str] = []
        self._others: list[str] = []

    def prepare(self, outputs: Sequence[Output], drafts: Drafts) -> None:
        check_names((row.name for row, _ in outputs), self._parts)
        deleted = {row.name for row, _ in outputs if row.change in _DELETIONS}
        created = {row.name for row, _ in outputs if row.change not in _DELETIONS}
        places = ProjectPlaces(self._parts, created, deleted)
        has_dropped = False
        for output in outputs:
            row = output.row
            if places.is_protected(row.name):
                has_dropped |= row.change in (Change.FILE, Change.LINK)
                text = f"changes in version control or a virtual environment, such as {row.name}"
                self._warn("protected", f"{text}, do not come back")
            elif is_open_database(self._parts.locate(row.name)):
                self._spare_database(output, places, drafts)
            elif row.change in _DELETIONS:
                self._deletions[row.name] = row
            elif row.change in _MODES:
                self._modes.append(row)
            else:
                self._prepare_entry(output, places, drafts)
        if self._has_failed:
            self._deletions.clear()
            self._modes.clear()
        elif has_dropped:
            self._spare_inputs()

    def _spare_inputs(self) -> None:
        """What zlb has dropped may have been made from the deleted files, as by `tar xf {} && rm {}`."""
        spared = [name for name, row in self._deletions.items() if row.change in DATA_DELETIONS]
        for name in spared:
            del self._deletions[name]
        if spared:
            self._warn("spared", SPARED % self._show(self._locate(spared[0])))

    def _spare_database(self, output: Output, places: ProjectPlaces, drafts: Drafts) -> None:
        """Only the item's data is of use, and is stored beside the database. SQLite rebuilds the index.

        That is no conflict, because an item that only reads changes these files too.
        """
        row = output.row
        database = name_database(row.name)
        has_data = row.change is Change.FILE and not row.name.endswith(INDEX_SUFFIX)
        if has_data or row.name == database:
            text = f"the database {database} is open here, so items' changes, if any, do not reach it"
            self._warn("database", f"{text}: close it before you submit")
        if has_data:
            self._in_use.add(row.name)
            self._prepare_entry(output, places, drafts)

    def _prepare_entry(self, output: Output, places: ProjectPlaces, drafts: Drafts) -> None:
        row = output.row
        self._created[row.name] = row
        if row.change is Change.DIRECTORY:
            self._targets[row.name] = places.find_folder(row.name).path
            return
        folder = places.find_parent(row.name)
        target = self._targets[row.name] = folder.path / row.name.rpartition("/")[2]
        if row.change is Change.FILE:
            self._new_versions.add((output.content.stop - output.content.start, row.mtime_ns))
            self._drafts[row.name] = drafts.write_for_user(output, target, folder.nearest, self._changes)

    def apply(self) -> Written:
        if self._late:
            # Many items may create one directory, which is harmless to repeat in any order.
            new = [name for name, row in self._created.items() if row.change is not Change.DIRECTORY]
            changed = [self._locate(row.name) for row in (*self._deletions.values(), *self._modes)]
            self._late.claim([*(self._targets[name] for name in new), *changed])
        replaced = set(map(fold_name, self._deletions)).intersection(map(fold_name, self._created))
        names = self._deletions.keys() | self._created.keys()
        swapped = {name for name in names if replaced.intersection(list_lineage(fold_name(name)))}
        with gate.delivering():
            self._create_all(self._created.keys() - swapped)
            self._delete_all(self._deletions.keys() & swapped)
            self._create_all(self._created.keys() & swapped)
            for row in self._modes:
                self._change_mode(row)
            self._delete_all(self._deletions.keys() - swapped)
        return Written(
            self._names,
            self._extended,
            deleted=self._deleted,
            others=self._others,
            conflict=self._conflict,
            receipt=self._changes.receipt,
        )

    # -- new entries

    def _create_all(self, names: Iterable[str]) -> None:
        for name in sorted(names):
            row = self._created[name]
            target = self._targets[name]
            if row.change is Change.DIRECTORY:
                # Other items, and a repetition of this delivery, must be able to write there.
                folder = self._make_folder(target, row.mode & 0o777 | stat.S_IRWXU)
                self._others.append(self._name(folder))
                self.stored[name] = folder
                continue
            target = self._make_folder(target.parent) / target.name
            if row.change is Change.LINK:
                path = self._store_link(row.detail, target)
            else:
                path = self._store_file(ArrivedFile(row, self._drafts[name], target))
            self._note_stored(name, path)

    def _make_folder(self, path: Path, mode: int = 0o777) -> Path:
        if path not in self._folders:
            folder = self._make_folder(path.parent) / path.name
            folder = self._find_place(folder, lambda taken: find_type(taken) == stat.S_IFDIR)
            self._changes.make_folder(folder, mode)
            self._folders[path] = folder
        return self._folders[path]

    def _store_file(self, arrival: ArrivedFile) -> Path:
        row, _, target = arrival
        must_stay = row.name in self._deletions or row.name in self._in_use
        if find_type(target) in (0, stat.S_IFREG) and not must_stay:
            return self._store(arrival, self._name(target))
        path = self._store_without_loss(arrival)
        self._names.append(self._name(path))
        return path

    def _store_without_loss(self, arrival: ArrivedFile) -> Path:
        is_usable = partial(has_same_contents, arrival.draft)
        if arrival.row.name not in self._in_use:
            path = self._find_place(arrival.target, is_usable)
        elif (path := self._find_free(arrival.target, is_usable)).exists():
            return path
        self._changes.put(arrival.draft, path)
        return path

    def _overwrite(self, arrival: ArrivedFile, name: str, is_unseen: bool) -> None:
        if arrival.row.name in self._open_here:
            text = f"an item has replaced {name}, which this program has open"
            self._warn("open here", f"{text}: open it again, or what you write to it is lost")
        super()._overwrite(arrival, name, is_unseen)

    def _is_disposable(self, row: OutputRow) -> bool:
        """Tools keep their caches in hidden directories."""
        _, name = self._parts.split(row.name) or ("", "")
        *folders, _ = name.split("/")
        return any(folder.startswith(".") for folder in folders)

    def _advise_on_appending(self, name: str) -> str:
        return f"write a first line to {name} before the run, and do not ignore it"

    @cached_property
    def _open_here(self) -> list[str]:
        return self._parts.list_open_for_writing()

    def _store_link(self, leads_to: str, target: Path) -> Path:
        is_link = find_type(target) == stat.S_IFLNK
        if is_link and not (_is_link_to(target, leads_to) or self._has_failed):
            text = f"items replace links that they have not seen, such as {self._show(target)}"
            self._warn("links", f"{text}: the last one to end wins")
            self._changes.delete(target)
        path = self._find_place(target, lambda taken: _is_link_to(taken, leads_to))
        if not path.is_symlink():
            self._changes.make_link(path, leads_to)
        self._others.append(self._name(path))
        return path

    def _find_free(self, target: Path, is_usable: Callable[[Path], bool]) -> Path:
        """Return `target`, or the first name beside it, that is free or `is_usable`."""
        numbered = (f"{self._suffix}-{number}" for number in itertools.count(2))
        paths = (add_suffix(target, suffix) for suffix in itertools.chain(("", self._suffix), numbered))
        return next(path for path in paths if not find_type(path) or is_usable(path))

    def _find_place(self, target: Path, is_usable: Callable[[Path], bool]) -> Path:
        """Like `_find_free`, and report a name beside the target."""
        path = self._find_free(target, is_usable)
        if path != target and self._has_failed:
            announce_failed_version(self._show(target), self._show(path))
        elif path != target:
            text = f"{self._show(target)} is not what an item was sent, and is kept"
            self._note_conflict(
                f"{text}. The item's version is {path.name}: merge the two, or run the item again"
            )
        return path

    # -- entries that were sent

    def _change_mode(self, row: OutputRow) -> None:
        """Change only the bits that the item has changed, because the user may have changed others."""
        if find_own_type(self._parts, row.name) != _MODES[row.change]:
            return
        path = self._locate(row.name)
        status = path.lstat()
        present = stat.S_IMODE(status.st_mode)
        changed_bits = (int(row.detail, 8) ^ row.mode) & 0o777
        wanted = present & ~changed_bits | row.mode & changed_bits
        needed = stat.S_IRWXU if row.change is Change.DIRECTORY_MODE else stat.S_IRUSR
        mode = limit_mode(wanted, present) | present & needed
        if wanted & ~mode:
            warn_of_withheld_mode(self._show(path))
        self._changes.set_mode(path, mode)
        self.stored[row.name] = path
        if row.sent == sign_copy(status) and row.mtime_ns != status.st_mtime_ns:
            self._changes.set_time(path, row.mtime_ns)
        self._others.append(self._name(path))

    def _delete_all(self, names: Iterable[str]) -> None:
        for name in sorted(names, reverse=True):
            path = self._locate(name)
            try:
                obstacle = self._delete(self._deletions[name], path)
            except OSError as error:
                obstacle = error.strerror or str(error)
            if not obstacle:
                self._deleted.append(self._name(path))
            elif name not in self._created:  # else an earlier try has replaced it, or `_find_place` objects
                text = f"{self._show(path)} is kept, although an item has deleted it: {obstacle}"
                if self._deletions[name].change is Change.DELETED_DIRECTORY:
                    self._warn(obstacle, f"{text}. Further such files are not named")
                else:
                    self._note_conflict(f"{text}. If you do not need it, delete it yourself")

    def _delete(self, row: OutputRow, path: Path) -> str:
        """Return why the entry has to stay; nothing if it is gone."""
        kind = find_own_type(self._parts, row.name)
        if not kind and os.path.lexists(path) and self._created.keys().isdisjoint(list_lineage(row.name)):
            return "it lies behind a link"
        if not kind:
            return ""
        if row.change is Change.DELETED_DIRECTORY and kind == stat.S_IFDIR:
            if path == Path(self._directory):
                return "it is the working directory"
            if str(path) in self._parts.paths:
                return "it is included in the project"
            if os.listdir(path):
                return "it has files that the item has not seen"
            self._changes.delete(path)
            self._folders.pop(path, None)
            return ""
        is_link = row.change is Change.DELETED_LINK
        is_unchanged = _is_link_to(path, row.detail) if is_link else was_sent(path, row)
        if not is_unchanged:
            return "it has changed since it was sent"
        self._changes.delete(path)
        recorder = self._changes.recorder
        if recorder.keeps_versions and not recorder.is_summarized and row.sent not in self._new_versions:
            text = f"files that items have deleted, such as {self._show(path)}, are kept for {KEPT_DAYS} days"
            warn_once(
                f"deleted files of {recorder.record.job}",
                f"{text}: zlb undo {recorder.record.job} restores them",
            )
        return ""

    def _locate(self, name: str) -> Path:
        return Path(self._parts.locate(name))

    def _name(self, path: Path) -> str:
        return os.path.relpath(path, self._directory).replace(os.sep, "/")

    def _show(self, path: Path) -> str:
        return show_name(self._name(path), path)


def _is_link_to(path: Path, leads_to: str) -> bool:
    return path.is_symlink() and os.readlink(path) == leads_to
