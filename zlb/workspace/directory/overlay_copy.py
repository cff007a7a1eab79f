"""The private copy where a worker may mount: an overlay on the machine's one tree, at the submitter's own path.

The upper directory is a small tree with the call's own files, and whatever else turns up in it is a change. It may only
be altered while nothing is mounted. So an item that changes nothing leaves the mount for the next one, and any other
costs an unmount and a mount.
"""

import errno
import os
import stat
import sys
from collections.abc import Collection, Mapping, Sequence
from functools import partial
from pathlib import Path

from zlb.drivers.system import overlays
from zlb.drivers.system.whole_files import remove_entry
from zlb.workspace.directory import mount_points, part_mounts
from zlb.workspace.directory.file_tree import FileTree, TreeSurvey
from zlb.workspace.directory.leftovers import release_mount_points
from zlb.workspace.directory.lower_trees import LowerTree
from zlb.workspace.directory.placed_files import FilePlacer
from zlb.workspace.directory.project_trees import ProjectTrees
from zlb.workspace.directory.sent_entries import Entries, SentEntry, add_parents, find_stranger, share_largest
from zlb.workspace.directory.sentinels import Sentinel, find_oldest
from zlb.workspace.manifest import FileEntry, ManifestRules

assert sys.platform == "linux"

UNLINKED_BYTES_MAX = 1 << 30
"""A larger project gets links to the store's entries. Those save its size in disk, but `gzip` and `xz` refuse them."""


def prepare_mounting(points: Mapping[str, bool], private: str, trees: ProjectTrees) -> str:
    """Enable this process to mount at these paths. If a trial fails, change nothing and return why.

    `points` says for each whether an empty directory will be mounted there.
    """
    covers: dict[str, list[str]] = {}
    try:
        for path, is_empty in points.items():
            if covered := mount_points.reserve_mount_point(Path(path), private, is_empty):
                covers.setdefault(covered, []).append(path)
        reason = overlays.try_in_child(partial(_try_mounting, points, covers, private, trees))
    except OSError as error:
        reason = error.strerror or str(error)
    if reason:
        release_mount_points(private)
    else:
        _enter_namespace(covers, private)
    return reason


def _enter_namespace(covers: Mapping[str, list[str]], private: str) -> None:
    overlays.enter_namespace()
    for covered in sorted(covers, reverse=True):  # a cover takes along the mounts below it
        overlays.add_directories(covered, covers[covered], _make(private, "cover"))


def _try_mounting(
    points: Collection[str], covers: Mapping[str, list[str]], private: str, trees: ProjectTrees
) -> None:
    """Use the real file systems. Some let an overlay be mounted, but cannot record a deletion."""
    _enter_namespace(covers, private)
    path = min(points, key=os.path.isfile)  # a directory
    lower = os.path.dirname(_make(str(trees.path), "trial/folder"))
    upper = _make(private, "trial-upper")
    overlays.mount_overlay(lower, upper, _make(private, "trial-work"), path)
    os.rmdir(f"{path}/folder")
    os.mkdir(f"{path}/folder")
    if not overlays.is_opaque(f"{upper}/folder"):
        raise OSError(errno.ENOTSUP, "the file system has no extended attributes")


def _make(parent: str, *names: str) -> str:
    path = os.path.join(parent, *names)
    os.makedirs(path, exist_ok=True)
    return path


class OverlayCopy:
    """A `PrivateCopy` at `path`, after `prepare_mounting`.

    The machine's own directories `visible`, which are relative to `path`, show through, read-only. A mirror has a
    `nesting`. Its overlay is in the worker's directory, and `path` is among its `mounts`.
    """

    def __init__(
        self,
        trees: ProjectTrees,
        private: str,
        path: str,
        links: Entries,
        visible: Sequence[str],
        nesting: Sequence[str],
        mounts: dict[str, str],
    ) -> None:
        self.path = path
        self._nesting = nesting
        self._point = _make(private, "mirror") if nesting else path
        self.merged_root = os.path.join(self._point, *nesting)
        """The root within the overlay itself, from where all names lead to their entries."""
        self._parts = part_mounts.PartMounts(self.merged_root, mounts)
        self._rules = ManifestRules()
        self.common: Entries = {}
        self._trees = trees
        self._private = private
        self._visible = visible
        self._hidden = os.open(path, os.O_PATH) if visible else -1
        """The machine's own directory, below the overlay."""
        self._additions = links | {name: SentEntry(FileEntry(name)) for name in visible}
        self._lower_placer = FilePlacer(trees.pool, private, is_below_overlay=True)
        self._upper_placer = FilePlacer(trees.pool, private)
        self._lower = self._plan_lower()
        self._work = ""
        """The overlay's work directory; empty while nothing is mounted."""
        self._device = 0
        self._survey: TreeSurvey | None = None
        """Of the upper directory."""
        self._is_discarded = False
        self._begin()

    def _begin(self) -> None:
        upper = Path(self._private, f"upper-{os.urandom(4).hex()}")
        self._sentinel = Sentinel(upper)
        """For the call's own files."""
        self._upper = str(upper)
        self.tree = FileTree(_make(self._upper, *self._nesting), self._upper_placer.place, len(self._nesting))
        self.tree.set_common(add_parents(self._additions, self.common))

    def _plan_lower(self) -> LowerTree:
        return LowerTree(
            self._trees, self.common, self._lower_placer, os.path.dirname(self._private), self._nesting
        )

    def _make_unique(self, kind: str) -> str:
        return _make(self._private, f"{kind}-{os.urandom(4).hex()}")

    def set_common(self, entries: Entries, rules: ManifestRules) -> None:
        self._rules = rules
        _refuse_outside(entries, rules)
        self._unmount()
        self._lower.close()
        placer = self._lower_placer
        entries = share_largest(entries, rules.writable, None if placer.can_clone else UNLINKED_BYTES_MAX)
        for name, sent in entries.items():
            if sent.entry.is_shared and not sent.is_whole_source():  # it has to be unpacked anyway
                entries[name] = sent.with_sharing(False)
        placer.set_common(entries, is_project=True)
        self.common = entries
        self._trees.note_size("pool", placer.measure_pool())
        self._lower = self._plan_lower()
        self.tree.set_common(add_parents(self._additions, self.common))

    def open(self, own: Entries) -> None:
        self._survey = None
        _refuse_outside(own, self._rules)
        oldest_ns = find_oldest(own.values())
        own = add_parents(own, self.common)
        if not self._lower.resume():
            self._unmount()
            self._lower.acquire()
        if self._work and own == self.tree.own and not self._is_discarded and self._parts.are_intact():
            os.chmod(self.path, os.stat(self.tree.root).st_mode)  # the survey may have had to repair it
            return
        self._unmount()
        if self._is_discarded:
            self._is_discarded = False
            self._begin()
        self._sentinel.set_age(oldest_ns)
        self.tree.set_own(own)
        self.tree.fill()
        work = self._make_unique("work")
        overlays.mount_overlay(self._lower.path, self._upper, work, self._point)
        self._work = work
        self._parts.mount()
        self._device = os.stat(self.path).st_dev
        for name in self._visible:
            overlays.bind_read_only(f"/proc/self/fd/{self._hidden}/{name}", f"{self.path}/{name}")

    def _unmount(self) -> None:
        if not self._work:
            return
        for name in self._visible:
            if os.path.ismount(place := f"{self.path}/{name}"):
                overlays.unmount(place)
        is_gone = self._parts.unmount()
        is_gone &= overlays.unmount(self._point)
        work, self._work = self._work, ""
        if not is_gone:  # two overlays must not have one upper directory
            old = self._upper
            self._upper = self._make_unique("upper")
            self.tree.root = os.path.join(self._upper, *self._nesting)
            for name in os.listdir(old):
                path = f"{old}/{name}"
                if stat.S_ISDIR(mode := os.lstat(path).st_mode):
                    os.chmod(path, mode | stat.S_IWUSR)  # or it could not be moved
                os.rename(path, f"{self._upper}/{name}")
            remove_entry(old)
        remove_entry(work)

    def find(self, name: str) -> SentEntry | None:
        sent = self.common.get(name)
        if sent and sent.entry.blob:  # its source may be the user's file, which the overlay hides
            sent = sent.stored_at(os.path.join(self._lower.path, *self._nesting, name))
        return self.tree.find(name) or sent

    def unshare(self, name: str, is_written: bool) -> None:
        """Any change copies a file to the upper directory, where it has no other links."""
        if not is_written and name not in self.tree.own:
            os.chmod(f"{self.merged_root}/{name}", self.common[name].mode)

    def survey(self, still_open: Collection[str] = ()) -> TreeSurvey:
        upper = self._survey = self._survey_upper()
        present = {name: status for name, status in upper.seen.items() if not overlays.is_whiteout(status)}
        missing = upper.missing | (upper.seen.keys() - present.keys())
        changed = {name: status for name, status in upper.changed.items() if name in present}
        if emptied := tuple(f"{name}/" for name, status in upper.seen.items() if self._empties(name, status)):
            missing.update(name for name in self.common if name.startswith(emptied) and name not in present)
        return TreeSurvey(present, changed, missing, upper.damaged)

    def _survey_upper(self) -> TreeSurvey:
        """Through `~`, a call can delete the root of a mirror or a directory above it, and make a new one."""
        survey = self.tree.survey()
        levels = (self.tree.locate("../" * count) for count in range(len(self._nesting)))
        if any(map(overlays.is_opaque, levels)):
            raise NotADirectoryError(errno.ENOTDIR, "a call has replaced its working directory")
        return survey

    def was_cleaned(self) -> bool:
        has_lost_own = self._sentinel.is_gone() or self._upper_placer.has_lost_original(
            self.tree, self._survey
        )
        return has_lost_own or self._lower.was_cleaned() or self._has_lost_path()

    def _has_lost_path(self) -> bool:
        """If the user renames the project, the overlay goes along, and `path` may become another directory."""
        return bool(self._work) and not (
            part_mounts.is_on_device(self.path, self._device) and self._parts.are_intact()
        )

    def _empties(self, name: str, status: os.stat_result) -> bool:
        """Return whether a call has deleted a lower directory, and perhaps made something else of that name."""
        sent = self.find(name)
        if sent is None or not sent.entry.is_directory:
            return False
        return not stat.S_ISDIR(status.st_mode) or overlays.is_opaque(self.tree.locate(name))

    def restore(self, kept_own: Entries) -> None:
        try:
            upper = self._survey or self._survey_upper()
            own = add_parents(kept_own, self.common)
            folders = (name for name, status in upper.seen.items() if stat.S_ISDIR(status.st_mode))
            opaque = [name for name in folders if overlays.is_opaque(self.tree.locate(name))]
            if upper.changed or upper.missing or opaque or own != self.tree.own:
                self._unmount()
                for name in opaque:
                    os.removexattr(self.tree.locate(name), overlays.OPAQUE)
                self.tree.clean(upper)
                self.tree.set_own(own)
                self.tree.drop_outdated()
        finally:
            self._lower.pause()

    def discard(self) -> None:
        self._is_discarded = True


def _refuse_outside(entries: Entries, rules: ManifestRules) -> None:
    if name := find_stranger((sent.entry for sent in entries.values()), rules):
        remedy = "include it in the project, or set ZLB_OVERLAY=0"
        raise OSError(errno.EXDEV, f"{name} lies outside the project's overlay: {remedy}")
