"""Finds out which outside entries an item has moved in, and leaves spares of them outside its private directory.

A *name* is relative to `MoveWatch.tree`.

A *spare* is the kept copy of a user's file that an item has moved or removed: see this package's `__init__.py`.
"""

import errno
import os
import stat
from collections import defaultdict
from collections.abc import Container, Iterable, Iterator, Mapping
from contextlib import suppress
from functools import cached_property
from itertools import islice
from pathlib import Path

from zlb.core.limits import COMPARED_ENTRIES_MAX
from zlb.drivers.system.directories import default_state_dir
from zlb.workspace.moved_in import NAME_CHARACTERS_MAX, SPARE_MARK, MovedIn
from zlb.workspace.moved_in.hidden_places import PLACE_NAME, HiddenPlaces, check_place
from zlb.workspace.moved_in.spare_folders import SparePaths, duplicate, keep_named, keep_numbered, make_spare
from zlb.workspace.moved_in.watch import MoveSignature, MoveWatch, Naming, WatchedPath, resolve_parent

SPARE_GROWTH_BYTES_MAX = 2**20
"""By this much, a second spare may exceed the files that it replaces on the user's disk. The spares of a detached job
add up until it is collected, and must not fill a disk on which the job itself has freed space."""


class ItemMoves:
    """What an item that has ended did with its watched paths. `written` are its new and changed entries, by name."""

    def __init__(
        self,
        watch: MoveWatch,
        written: Mapping[str, os.stat_result],
        is_detached: bool = False,
        places: HiddenPlaces | None = None,
    ) -> None:
        self._watch = watch
        self._is_detached = is_detached
        self._places = places
        """None if the submitter looks for spares only beside their files."""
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
        self.second_spares: list[str] = []
        """The directories that `mark_outputs` has made besides the one that its marks name."""
        self.unused_places: dict[str, str] = {}
        """Why each `.zlb-spares` that it has tried could not take a spare."""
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

    def suspect_folders(self, preserved: Iterable[str]) -> None:
        """Take the written files that are older than the item, if its files are about to be discarded.

        After `find /inbox -exec mv`, such a file has no watched path. So a watched directory counts as consumed if it
        has changed meanwhile.
        """
        explained = {
            name for top, watched in self._intact.items() for name, _ in self._walk(top, watched.path)
        }
        if self._consumed or self._half_moved or explained.issuperset(preserved):
            return
        for watched in self._watch.paths.values():
            if watched.signature.file_type == stat.S_IFDIR and _has_changed_since(
                watched.path, self._watch.began_ns
            ):
                self._consumed.append(watched.path)
                return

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
    def has_consumed(self) -> bool:
        """Whether an entry is gone that cannot be put back."""
        return bool(self._consumed)

    @property
    def has_taken_only_scratch(self) -> bool:
        """Whether all that is gone may have been the item's own temporary files."""
        scratch = {path for path, watched in self._watch.paths.items() if watched.naming is Naming.SCRATCH}
        return not self._intact and scratch.issuperset(self._consumed)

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
            spare = os.path.basename(origin)[:NAME_CHARACTERS_MAX] + _name_spare(self._watch.spare_tag)
            if folder := self._keep_once(origin, self._list_kept(), spare):
                removed = f"files from {origin}" if os.path.isdir(origin) else origin
                self.warnings.append(
                    f"an item has removed {removed} and has not succeeded: its files are in {folder}"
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
            origins = [marks[name].origin for name in withheld]
            if self._watch.spare_tag:
                folder = self._keep_twice([*origins, *self._consumed], self._list_kept(withheld), store)
            else:
                folder = self._keep_once(origins[0], self._list_kept(withheld), _name_spare(), store)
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
            duplicate(self._locate(name), origin)
        except OSError:  # a spare directory may still be possible, and otherwise a warning follows
            self._consumed.append(origin)
            return False
        return True

    def _list_kept(self, moved: Iterable[str] = ()) -> SparePaths:
        """Return the item's files. The `moved` entries are kept also if they are links or empty."""
        paths = [self._locate(name) for name in sorted({*self._list_data(), *moved})]
        top = os.path.commonpath([self._watch.tree, *paths])  # an included path lies beside the root
        return {os.path.relpath(path, top): path for path in paths}

    def _keep_once(self, origin: str, paths: SparePaths, name: str, store: str = "") -> str:
        """Return a new spare in the first place that works, or nothing."""
        if not paths:
            return ""
        for parent in filter(None, (store, _find_beside(origin), str(default_state_dir()))):
            folder = os.path.join(os.path.realpath(parent), name)
            try:
                make_spare(folder, paths, keep_named, 0o700 if parent == store else 0o777)
            except OSError as error:
                problem = error.strerror
            else:
                return folder
        self.warnings.append(
            f"an item has removed {origin}, and zlb cannot keep a spare of its files: {problem}"
        )
        return ""

    def _keep_twice(self, origins: list[str], paths: SparePaths, store: str) -> str:
        """Leave a spare in the store, and one on each disk of the `origins`. Return the first, or nothing."""
        name = _name_spare(self._watch.spare_tag)
        folders = []
        if store:
            with suppress(OSError):  # the others do not depend on it, and warn if they fail too
                make_spare(os.path.join(store, name), paths, keep_named)
                folders.append(os.path.join(store, name))
        # Without a store, as for calls on peers, only a long wait justifies the last resort.
        limits_growth = bool(folders) or self._is_detached
        for origin in _choose_one_per_disk(origins):
            folder = os.path.join(_find_beside(origin), name)
            try:
                if limits_growth:
                    self._check_growth(folder, paths)
                folders.append(self._keep_on_disk(folder, paths))
            except OSError as error:
                if not folders and (
                    last_resort := self._keep_once(origin, paths, name, str(default_state_dir()))
                ):
                    folders.append(last_resort)
                if folders:
                    text = f"an item has removed {origin}, and zlb cannot keep a spare beside it ({error.strerror})"
                    self.warnings.append(f"{text}: until their delivery, its files are in {folders[0]}")
        self.second_spares = folders[1:]
        return folders[0] if folders else ""

    def _keep_on_disk(self, beside: str, paths: SparePaths) -> str:
        """Return a new spare in a hidden place, or else at the path `beside` its file. Raise `OSError`."""
        folder, name = os.path.split(beside)
        for place in self._places.list_for(folder) if self._places else ():
            spare = os.path.join(place, name)
            try:
                check_place(place, folder)
                make_spare(spare, paths, keep_numbered)
            except OSError as error:
                if os.path.basename(place) == PLACE_NAME:  # the user expects it to work
                    self.unused_places[place] = error.strerror or str(error)
            else:
                return spare
        make_spare(beside, paths, keep_numbered)
        return beside

    def _check_growth(self, folder: str, paths: SparePaths) -> None:
        """Raise `OSError` if a spare there would take much more space than the item has freed."""
        if _is_same_disk(self._watch.tree, os.path.dirname(folder)):  # it consists of hard links
            return
        consumed = map(self._watch.paths.get, self._consumed)
        freed = sum(watched.signature.size for watched in consumed if watched)
        for top, watched in self._intact.items():
            freed += sum(self._written[name].st_size for name, _ in self._walk(top, watched.path))
        needed = sum(os.lstat(path).st_size for path in paths.values())
        if needed > freed + SPARE_GROWTH_BYTES_MAX:
            raise OSError(errno.EFBIG, "the item's files are larger than those that it has removed")


def _is_same_disk(one: str, other: str) -> bool:
    return os.stat(one).st_dev == os.stat(other).st_dev


def _name_spare(tag: str = "") -> str:
    run = f"{tag}-" if tag else ""
    return f"{SPARE_MARK}{run}{os.urandom(8).hex()}"


def _find_beside(origin: str) -> str:
    """Return the directory from which the item has taken this entry, or a parent of it."""
    return os.path.realpath(next(parent for parent in Path(origin).parents if parent.is_dir()))


def _choose_one_per_disk(origins: list[str]) -> list[str]:
    chosen: dict[int, str] = {}
    for origin in {os.path.dirname(origin): origin for origin in origins}.values():
        with suppress(OSError):  # another item has just removed that directory
            chosen.setdefault(os.stat(_find_beside(origin)).st_dev, origin)
    return list(chosen.values()) or origins[:1]


def _has_changed_since(top: str, wall_ns: int) -> bool:
    """Return whether a directory, or one of the first below it, has gained or lost an entry."""
    for folder, _, _ in islice(os.walk(top), COMPARED_ENTRIES_MAX):
        signature = _sign(folder)
        if signature and signature.mtime_ns >= wall_ns:
            return True
    return False


def rescue_unsurveyed(watch: MoveWatch, preserved: Iterable[str] = ()) -> list[str]:
    """Leave the spares of an item that was stopped or killed. Return warnings. See `suspect_folders`."""
    moves = ItemMoves(watch, _list_written(watch))
    moves.suspect_folders(preserved)
    moves.rescue()
    return moves.warnings


def has_consumed_inputs(watch: MoveWatch) -> bool:
    """Return whether another attempt would lack an outside file that this one has removed."""
    return ItemMoves(watch, _list_written(watch)).has_consumed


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
