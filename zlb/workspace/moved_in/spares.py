"""Finds out which outside entries an item has moved in, and leaves spares of them outside its private directory.

A *name* is relative to `MoveWatch.tree`. A spare is a hard link where that is possible, and otherwise a copy.
"""

from __future__ import annotations

import os
import shutil
import stat
from collections import defaultdict
from collections.abc import Container, Iterable, Iterator, Mapping
from contextlib import suppress
from functools import cached_property
from pathlib import Path

from zlb.drivers.system.directories import default_state_dir
from zlb.workspace.draft_names import name_draft, remove_draft
from zlb.workspace.moved_in import NAME_CHARACTERS_MAX, SPARE_MARK, MovedIn
from zlb.workspace.moved_in.watch import MoveSignature, MoveWatch, Naming, WatchedPath, resolve_parent


class ItemMoves:
    """What an item that has ended did with its watched paths. `written` are its new and changed entries, by name."""

    def __init__(self, watch: MoveWatch, written: Mapping[str, os.stat_result]) -> None:
        self._watch = watch
        self._written = written
        self._names: defaultdict[MoveSignature, list[str]] = defaultdict(list)
        for name, status in written.items():
            self._names[MoveSignature.from_status(status)].append(name)
        self._twins: defaultdict[MoveSignature, list[WatchedPath]] = defaultdict(list)
        for watched in watch.paths.values():
            self._twins[watched.signature].append(watched)
        self._intact: dict[str, WatchedPath] = {}
        """By name: the entries that were moved in as they were, and whose former paths are vacant."""
        self._consumed: list[str] = []
        """The former paths of those that cannot be put back. Any written file may have their contents."""
        self._half_moved: dict[str, WatchedPath] = {}
        """By name: directories that are in both places. `mv` may have been stopped while it deleted the original."""
        self.warnings: list[str] = []
        for watched in watch.paths.values():
            self._classify(watched)

    def _classify(self, watched: WatchedPath) -> None:
        lookalikes = self._names.get(watched.signature, [])
        if watched.naming is Naming.POSSIBLE and not lookalikes:
            return
        present = _sign(watched.path)
        is_folder = watched.signature.file_type == stat.S_IFDIR
        if present == watched.signature and not is_folder:
            return
        name = self._choose_copy(watched, lookalikes)
        if present is None:
            if not lookalikes and self._is_elsewhere(watched):
                return
            if name is not None:
                self._intact[name] = watched
            else:
                self._consumed.append(watched.path)
        elif name is None:
            return
        elif is_folder and present.file_type == stat.S_IFDIR:
            self._half_moved[name] = watched
        else:  # as after `mv {} . && touch {}`
            self._consumed.append(watched.path)

    def _choose_copy(self, watched: WatchedPath, lookalikes: list[str]) -> str | None:
        """Files from one archive often have equal sizes and times. If in doubt, return None."""
        twins = self._twins[watched.signature]
        base = os.path.basename(watched.path)
        namesakes = [name for name in lookalikes if os.path.basename(name) == base]
        if namesakes:
            lookalikes = namesakes
            twins = [twin for twin in twins if os.path.basename(twin.path) == base]
        elif watched.signature.file_type == stat.S_IFDIR:  # its subdirectories may have the same time
            lookalikes = [name for name in lookalikes if os.path.dirname(name) not in self._written]
        if len(lookalikes) == len(twins) == 1:
            return lookalikes[0]
        return None

    def _is_elsewhere(self, watched: WatchedPath) -> bool:
        """Return whether the item has moved it to another outside path."""
        arrived, folders = self._destinations
        if watched.signature in arrived:
            return True
        base = os.path.basename(watched.path)
        return any(_sign(os.path.join(folder, base)) == watched.signature for folder in folders)

    @cached_property
    def _destinations(self) -> tuple[set[MoveSignature | None], list[str]]:
        """What is new at the watch's destinations, and those of them that are directories."""
        arrived = set()
        for path in self._watch.destinations:
            present = _sign(path)
            before = self._watch.paths.get(path)
            if before is None or before.signature != present:
                arrived.add(present)
        return arrived, list(filter(os.path.isdir, self._watch.destinations))

    @property
    def is_reversible(self) -> bool:
        """Whether `mark_outputs` would put everything back, so that a retry finds it."""
        if self._consumed or self._half_moved:
            return False
        return all(_can_wait_in_place(watched) for watched in self._intact.values())

    def rescue(self) -> set[str]:
        """Leave spares for good, because the item has not succeeded. Return the names that have gone back."""
        restored: set[str] = set()
        for name, watched in self._half_moved.items():
            self._find_deleted_parts(name, watched)
        for top, watched in self._intact.items():
            if self._put_back(top, watched.path):
                restored.update(name for name, _ in self._walk(top, watched.path))
        if self._consumed:
            origin = self._consumed[0]
            if folder := self._keep_written(origin, os.path.basename(origin)[:NAME_CHARACTERS_MAX]):
                self.warnings.append(
                    f"an item has removed {origin} and has not succeeded: its files are in {folder}"
                )
        return restored

    def mark_outputs(
        self, returned: Container[str], leaves_spares: bool, hides_spares: bool = False, store: str = ""
    ) -> dict[str, MovedIn]:
        """Return the marks for the rows that may be delivered, by name. A spare directory goes into `store`."""
        marks = {}
        withheld = []
        for top, watched in self._intact.items():
            if not any(name in returned for name, _ in self._walk(top, watched.path)):
                self._put_back(top, watched.path)  # for good, because the private directory has the only copy
                continue
            is_back = False
            if leaves_spares and not hides_spares and _can_wait_in_place(watched):
                is_back = self._put_back(top, watched.path)
            for name, origin in self._walk(top, resolve_parent(watched.path)):
                if is_back:
                    marks[name] = MovedIn(origin, spare=origin)
                else:
                    marks[name] = MovedIn(origin)
                    withheld.append(name)
        if self._consumed:
            for name in self._list_data():
                if name in returned and name not in marks:
                    marks[name] = MovedIn(self._consumed[0])
                    withheld.append(name)
        if withheld and leaves_spares:
            folder = self._keep_written(marks[withheld[0]].origin, prefix="", moved=withheld, store=store)
            for name in withheld:
                marks[name] = marks[name]._replace(spare=folder)
        return marks

    def _find_deleted_parts(self, top: str, watched: WatchedPath) -> None:
        """A deletion makes the original's directory newer than its copy, while an addition to the copy does not."""
        for name, origin in self._walk(top, watched.path):
            folder = _sign(os.path.dirname(origin))
            if folder is None or os.path.lexists(origin):
                continue
            if folder.mtime_ns > os.stat(os.path.dirname(self._locate(name))).st_mtime_ns:
                self._intact[name] = watched._replace(path=origin)

    def _walk(self, top: str, origin: str) -> Iterator[tuple[str, str]]:
        """Yield an entry and all that it contains, each with its former path."""
        yield top, origin
        if stat.S_ISDIR(self._written[top].st_mode):
            for name in self._written:
                if name.startswith(f"{top}/"):
                    yield name, origin + name.removeprefix(top)

    def _list_data(self) -> list[str]:
        return [
            name for name, status in self._written.items() if stat.S_ISREG(status.st_mode) and status.st_size
        ]

    def _locate(self, name: str) -> str:
        return os.path.normpath(os.path.join(self._watch.tree, name))

    def _put_back(self, name: str, origin: str) -> bool:
        try:
            _duplicate(self._locate(name), origin)
        except OSError:  # a spare directory may still be possible, and otherwise a warning follows
            self._consumed.append(origin)
            return False
        return True

    def _keep_written(self, origin: str, prefix: str, moved: Iterable[str] = (), store: str = "") -> str:
        """Return a new directory with the item's files, or nothing. Without a `prefix`, it is hidden from patterns.

        The `moved` entries are kept also if they are links or empty.
        """
        names = sorted({*self._list_data(), *moved})
        if not names:
            return ""
        paths = list(map(self._locate, names))
        top = os.path.commonpath([self._watch.tree, *paths])  # an included path lies beside the root
        beside = next(parent for parent in Path(origin).parents if parent.is_dir())
        for parent in filter(None, (store, str(beside), str(default_state_dir()))):
            folder = os.path.join(os.path.realpath(parent), f"{prefix}{SPARE_MARK}{os.urandom(8).hex()}")
            try:
                os.makedirs(folder, 0o700 if parent == store else 0o777)
                for path in paths:
                    target = os.path.join(folder, os.path.relpath(path, top))
                    if not os.path.lexists(target):  # else it has come with its directory
                        _duplicate(path, target)
            except OSError as error:
                shutil.rmtree(folder, ignore_errors=True)
                problem = error.strerror
            else:
                return folder
        self.warnings.append(
            f"an item has removed {origin}, and zlb cannot keep a spare of its files: {problem}"
        )
        return ""


def rescue_unsurveyed(watch: MoveWatch) -> list[str]:
    """Leave the spares of an item that was stopped or killed. Return warnings."""
    moves = ItemMoves(watch, _list_written(watch))
    moves.rescue()
    return moves.warnings


def _list_written(watch: MoveWatch) -> dict[str, os.stat_result]:
    """Without a survey, change times tell what is the item's. Those inside a renamed directory stay as they were."""
    inodes = {watched.inode for watched in watch.paths.values()}
    written = {}
    renamed: set[str] = set()
    top = os.path.normpath(os.path.join(watch.tree, *[os.pardir] * watch.parents))
    for parent, folders, files in os.walk(top):
        for entry in (*folders, *files):
            path = os.path.join(parent, entry)
            with suppress(OSError):  # a process of the item has just removed it
                status = os.lstat(path)
                if parent in renamed or status.st_ino in inodes:
                    renamed.add(path)
                if path in renamed or status.st_ctime_ns >= watch.began_ns:
                    written[os.path.relpath(path, watch.tree).replace(os.sep, "/")] = status
    return written


def _can_wait_in_place(watched: WatchedPath) -> bool:
    """Return False if a further item might take it too, or if the item has removed its directory."""
    return watched.naming is Naming.OWN and os.path.isdir(os.path.dirname(watched.path))


def _sign(path: str) -> MoveSignature | None:
    try:
        return MoveSignature.from_status(os.lstat(path))
    except OSError:
        return None


def _duplicate(source: str, target: str) -> None:
    """Replace nothing, and leave no partial file. Raise `OSError`."""
    os.makedirs(os.path.dirname(target), exist_ok=True)
    mode = os.lstat(source).st_mode
    if stat.S_ISDIR(mode):
        os.makedirs(target, exist_ok=True)
        for name in os.listdir(source):
            _duplicate(os.path.join(source, name), os.path.join(target, name))
        shutil.copystat(source, target)
    elif stat.S_ISLNK(mode):
        os.symlink(os.readlink(source), target)
    elif stat.S_ISREG(mode):
        try:
            os.link(source, target)
        except FileExistsError:
            raise
        except OSError:  # the file systems differ, or have no hard links
            _copy_file(source, target)


def _copy_file(source: str, target: str) -> None:
    draft = name_draft(Path(target))
    try:
        draft.touch(0o600)
        shutil.copy2(source, draft)
        draft.rename(target)
    finally:
        remove_draft(draft)
