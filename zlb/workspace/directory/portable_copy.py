"""The private copy that works everywhere: a tree for each worker, which is repaired after each call."""

import os
import re
from collections.abc import Collection, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Protocol

from zlb.drivers.system.whole_files import remove_entry
from zlb.workspace.directory.file_tree import FileTree, TreeSurvey
from zlb.workspace.directory.leftovers import SLOT_NOTE, TREE
from zlb.workspace.directory.placed_files import CLONED_BYTES_MIN, FilePlacer
from zlb.workspace.directory.project_trees import ProjectTrees, adopt_tree, fill_and_record
from zlb.workspace.directory.sent_entries import Entries, SentEntry, add_parents, share_largest
from zlb.workspace.directory.sentinels import Sentinel, find_oldest
from zlb.workspace.file_patterns import PARENTS_MAX
from zlb.workspace.manifest import ManifestRules

NESTED = ".z"
"""The name of a working directory and of its private parents. It is short, to leave room for a Unix socket's name."""
SLOT_NESTED = ".zlb"
"""The name of the private parents of a project's copy, which workers of other releases may take over."""
COPIED_BYTES_MAX = 128 << 20
"""A project up to this size is copied whole for each slot."""


class PrivateCopy(Protocol):
    """The files as one worker's calls see them. The methods raise `OSError`."""

    path: str
    """Where calls see them."""
    tree: FileTree
    """Where what they write ends up."""
    common: Entries

    def set_common(self, entries: Entries, rules: ManifestRules) -> None: ...

    def find(self, name: str) -> SentEntry | None:
        """Return what the running call was given under a name."""

    def open(self, own: Entries) -> None:
        """Let `path` have the common entries and these."""

    def unshare(self, name: str, is_written: bool) -> None:
        """Let a shared file behave like a private one for the running call."""

    def survey(self, still_open: Collection[str] = ()) -> TreeSurvey:
        """Return the changes since `open`. A file among them may turn out to equal the one that was sent."""

    def was_cleaned(self) -> bool:
        """Return whether a cleaner has removed files, up to the latest survey. The copy is then of no further use."""

    def restore(self, kept_own: Entries) -> None:
        """Undo the changes of the latest survey, and remove the call's own entries except these."""

    def discard(self) -> None:
        """Start afresh, because a call has left something that cannot be undone."""


class PortableCopy:
    """A `PrivateCopy` in the worker's own directory, for calls without a project."""

    _first_top = "0"

    def __init__(
        self, folder: Path, placer: FilePlacer, nesting: Sequence[str] = (NESTED,) * PARENTS_MAX
    ) -> None:
        self._folder = folder
        self._placer = placer
        self._nesting = nesting
        self.common: Entries = {}
        self._oldest_ns: int | None = None
        """The time of the oldest common entry."""
        self._survey: TreeSurvey | None = None
        self._begin(self._first_top)

    def _begin(self, top: str) -> None:
        self.path = os.path.join(self._folder, top, *self._nesting)
        self.tree = FileTree(self.path, self._placer.place, len(self._nesting))
        self.tree.set_common(self.common)
        self._sentinel = Sentinel(self._folder / top)

    def set_common(self, entries: Entries, rules: ManifestRules) -> None:
        self._placer.set_common(entries, is_project=bool(rules.root))
        self.common = entries
        self._oldest_ns = find_oldest(entries.values())
        self.tree.set_common(self.common)

    def open(self, own: Entries) -> None:
        self._survey = None
        self._sentinel.set_age(find_oldest(own.values(), self._oldest_ns))
        self.tree.set_own(add_parents(own, self.common))
        self.tree.fill()
        self.tree.watch()

    def find(self, name: str) -> SentEntry | None:
        return self.tree.find(name)

    def unshare(self, name: str, is_written: bool) -> None:
        self.tree.unshare(name)

    def survey(self, still_open: Collection[str] = ()) -> TreeSurvey:
        self._survey = self.tree.survey(still_open)
        return self._survey

    def was_cleaned(self) -> bool:
        return self._sentinel.is_gone() or self._placer.has_lost_original(self.tree, self._survey)

    def restore(self, kept_own: Entries) -> None:
        self.tree.clean(self._survey or self.survey())
        self.tree.set_own(add_parents(kept_own, self.common))
        self.tree.drop_outdated()

    def discard(self) -> None:
        self._begin(os.urandom(4).hex())


class SlotCopy(PortableCopy):
    """A project's portable copy. It takes over an earlier worker's tree, and its path never changes."""

    _first_top = TREE

    def __init__(self, trees: ProjectTrees, private: str, nesting: Sequence[str], links: Entries) -> None:
        super().__init__(trees.claim_slot(), FilePlacer(trees.pool, private), nesting)
        self._trees = trees
        self._links = links
        self._is_adopted = False
        self._noted_size = 0
        Path(private, SLOT_NOTE).write_bytes(os.fsencode(self._folder))

    def set_common(self, entries: Entries, rules: ManifestRules) -> None:
        copied_max = None if self._placer.can_clone else COPIED_BYTES_MAX
        entries = share_largest(entries, rules.writable, copied_max)
        super().set_common(add_parents(entries | self._links, {}), rules)
        self._trees.note_size("pool", self._placer.measure_pool())
        self.tree.set_own({})
        self._fill()

    def _fill(self) -> None:
        if not self._is_adopted:
            self._adopt()
            self._is_adopted = True
        self._sentinel.set_age(self._oldest_ns)
        fill_and_record(self.tree, self._folder)

    def _adopt(self) -> None:
        """A tree without its sentinel is not repaired, because the cleaner may still be in it."""
        has_tree = (self._folder / TREE).exists()
        if has_tree and self._sentinel.adopt():
            with suppress(OSError):
                adopt_tree(self.tree, self._folder, self._placer)
                return
        if has_tree:
            self._move_away()
        self._sentinel.plant()

    def _move_away(self) -> None:
        broken = (self._folder / TREE).rename(self._folder / f"broken-{os.urandom(4).hex()}")
        self._begin(TREE)
        with suppress(OSError):  # that is why it was moved
            remove_entry(str(broken))

    def open(self, own: Entries) -> None:
        if not self._is_adopted:
            self._fill()
        super().open(own)

    def restore(self, kept_own: Entries) -> None:
        super().restore(kept_own)
        size = self.tree.size
        if self._placer.can_clone:  # then only the smallest files take space
            size = min(size, len(self.common) * CLONED_BYTES_MIN)
        if size > self._noted_size:
            self._noted_size = size
            self._trees.note_size(self._folder.name, size)

    def discard(self) -> None:
        self._is_adopted = False
        self._begin(TREE)


def nest_copy(root: str) -> Sequence[str]:
    """Return the directories from a slot's tree down to the copy, unless that is a mirror."""
    return *[SLOT_NESTED] * (PARENTS_MAX - 1), name_copy(root)


def name_copy(root: str) -> str:
    """Return the project's own name, as `basename $PWD` expects, unless a shell would need quotes for it."""
    name = os.path.basename(root)
    return name if re.fullmatch(r"\w[\w.+-]*", name) else "project"
