"""Chooses a worker's kind of copy for a project, and maps the project's paths and links to it."""

import os
import posixpath
import re
import sys
import threading
from collections.abc import Iterable, Sequence

from zlb import version
from zlb.drivers.process_setup import restore_numba_default
from zlb.workspace import OVERLAY_VARIABLE
from zlb.workspace.directory.git_ceilings import stop_search_below
from zlb.workspace.directory.leftovers import TOKEN_NOTE
from zlb.workspace.directory.mirror import Mirror, to_place
from zlb.workspace.directory.numba_cache import NumbaCache
from zlb.workspace.directory.portable_copy import PrivateCopy, SlotCopy, name_copy, nest_copy
from zlb.workspace.directory.project_trees import ProjectTrees
from zlb.workspace.directory.running_call import running
from zlb.workspace.directory.sent_entries import Entries, SentEntry, find_stranger, parent_of
from zlb.workspace.directory.translated_scripts import ScriptTranslator
from zlb.workspace.directory.untranslated_data import DataCheck
from zlb.workspace.file_patterns import PARENTS_MAX
from zlb.workspace.manifest import FileEntry, ManifestRules
from zlb.workspace.notices import notices
from zlb.workspace.outside_paths import is_peer_path
from zlb.workspace.parts import ProjectParts, is_outside
from zlb.workspace.project_paths import ProjectPaths, is_within

UNSHARED_BYTES_MAX = 1 << 30
"""An item that is a shared file gets a copy of it up to this size, so that `gzip {}` works."""
MISSING_BUILD_BACKEND = "requirements from `build-system.requires`"
_REFUSED_WRITE = re.compile(r"(?i)permission denied|read-?only|other link|hard link")


class ProjectCopy:
    """One worker's copy of a project. `private` is the worker's directory, and `own` are the first call's files.

    The choice is final, because imported modules and cached functions hold the copy's path. Raises `OSError`.
    """

    def __init__(
        self, private: str, rules: ManifestRules, common: Entries, own: Sequence[FileEntry], is_confined: bool
    ) -> None:
        os.makedirs(private, exist_ok=True)
        self.rules = rules
        self.parts = ProjectParts(rules.root, rules.parts)
        self._private = private
        self._mirror = Mirror(rules) if rules.spellings else None
        layout = f"mirror of {rules.root}" if self._mirror else rules.root
        self._trees = ProjectTrees(os.path.dirname(private), layout)
        self._real_root = os.path.realpath(rules.root)
        self._prefixes = [sys.prefix, sys.base_prefix, *running.kept_paths]
        """This machine may have the project too, with the Python that is running in it."""
        self.numba_cache = NumbaCache(self._trees, self._prefixes)
        restore_numba_default()
        self._needed = [
            *map(os.environ.get, ("HOME", "TMPDIR")),
            os.path.dirname(os.path.dirname(private)),
            str(self._trees.path),
        ]
        self._mounts: dict[str, str] = {}
        """See `plan_mounts`."""
        rows = [*(sent.entry for sent in common.values()), *own]
        self.why_portable = self._find_obstacle(rows, is_confined) or self._prepare_overlay(common)
        """Empty for an overlay."""
        self._own_home = os.path.realpath(os.path.expanduser("~"))
        self._moves_home = self._must_move_home()
        self.files, self._tree_root = self._open_files(common)
        if self.why_portable:  # an overlay is a file system of its own, which Git does not leave
            stop_search_below(str(self._trees.path))
        self.paths = self._map_mirror(self._mirror) if self._mirror else self._map_root()
        self.paths.is_overlay = not self.why_portable
        self.scripts = ScriptTranslator(self.paths) if self.why_portable and self._mirror else None
        self.data_check = DataCheck(self.files, self.paths, rules.workdir) if self.why_portable else None
        self._is_announced = False
        self.has_shared_files = False
        """Whether any common file has been a hard link that other workers use too. `WorkDirectory` sets it when it
        places them."""
        self._unsharing = threading.Lock()

    def _find_obstacle(self, rows: Iterable[FileEntry], is_confined: bool) -> str:
        if self.rules.service:
            return f"{self.rules.service} could not see an overlay"
        if self.rules.avoids_overlay or os.environ.get(OVERLAY_VARIABLE) == "0":
            return f"{OVERLAY_VARIABLE}=0"
        if is_confined:
            return "a sandbox allows no overlay"
        if find_stranger(rows, self.rules):
            return "files outside the project are sent"
        return ""

    def _prepare_overlay(self, common: Entries) -> str:
        """Return why there can be none."""
        if sys.platform == "linux" and self.rules.root.startswith("/"):
            try:
                from zlb.workspace.directory.overlay_copy import prepare_mounting
                from zlb.workspace.directory.part_mounts import plan_mounts

                if self._mirror:
                    self._mounts = plan_mounts(self.rules, self._mirror, common)
            except ImportError as error:  # a Python without ctypes
                return str(error)
            except OSError as error:
                return error.strerror or str(error)
            mounts = self._mounts or {self._real_root: ""}
            if hidden := next(filter(None, map(self._find_hidden, mounts)), ""):
                return f"an overlay would hide {hidden}"
            filled = set(map(parent_of, common))
            points = {path: name not in filled for path, name in mounts.items()}
            return prepare_mounting(points, self._private, self._trees)
        return "an overlay needs Linux at both ends"

    def _find_hidden(self, point: str) -> str:
        """Return a path below a mount point that this worker needs. Environments inside the root show through."""
        environments = _list_inside(point, self._prefixes)
        own_code = _list_inside(point, [os.path.dirname(version.__file__)])
        hidden = _list_inside(point, self._needed)
        hidden += [name for name in own_code if not any(is_within(name, outer) for outer in environments)]
        hidden += [name for name in environments if name == os.curdir or point != self._real_root]
        return os.path.normpath(os.path.join(point, hidden[0])) if hidden else ""

    def _must_move_home(self) -> bool:
        """Return whether `~` leads to the parts only if `HOME` is the mirror's."""
        if not (self._mirror and self.rules.home):
            return False
        return bool(self.why_portable) or os.path.realpath(self.rules.home) != self._own_home

    def _open_files(self, common: Entries) -> tuple[PrivateCopy, str]:
        """Also return the path of the root from which all names lead to their entries."""
        links = _make_links(running.project_links)
        if self._mirror and self._moves_home:
            links |= _make_links(self._mirror.link_home(self._own_home, common))
        nesting = self._mirror.nesting if self._mirror else ()
        if sys.platform == "linux" and not self.why_portable:
            from zlb.workspace.directory.overlay_copy import OverlayCopy

            visible = _list_inside(self._real_root, self._prefixes)
            overlay = OverlayCopy(
                self._trees, self._private, self._real_root, links, visible, nesting, self._mounts
            )
            return overlay, overlay.merged_root
        slot = SlotCopy(self._trees, self._private, nesting or nest_copy(self.rules.root), links)
        return slot, slot.path

    def _list_kept(self) -> list[str]:
        """Return this machine's own paths inside the parts."""
        own = *self._prefixes, *self._needed
        return [
            os.path.join(part, name)
            for part in self.parts.paths
            for name in _list_inside(os.path.realpath(part), own)
        ]

    def _map_root(self) -> ProjectPaths:
        places = {self.rules.root: self.files.path}
        for alias in self.rules.aliases:
            places.setdefault(alias, self._place_alias(alias, len(places)))
        paths = ProjectPaths(places, self._list_kept())
        paths.home = self.rules.home
        return paths

    def _map_mirror(self, mirror: Mirror) -> ProjectPaths:
        """This also sets `HOME`, if that moves."""
        spellings = dict(self.rules.spellings)
        names = "", *dict(self.rules.parts)
        others = [(name, mirror.to_path(self._tree_root, mirror.locate(name))) for name in names]
        if self.why_portable:
            places = {path: mirror.to_path(self._tree_root, to_place(path)) for path in spellings}
        else:
            places = {path: path for path in spellings} | {self.rules.root: self.files.path}
            others += [(name, os.path.realpath(path)) for path, name in spellings.items()]
        paths = ProjectPaths(places, self._list_kept(), tuple(others))
        if self._moves_home and mirror.home:
            home = mirror.to_path(self._tree_root, mirror.home)
            os.environ["USERPROFILE" if os.name == "nt" else "HOME"] = home
            paths.restore(home, self.parts.locate(self.rules.home_name))
        return paths

    def _place_alias(self, alias: str, number: int) -> str:
        """Each gets a link of its own, so that a path comes back as it was typed."""
        if os.path.realpath(alias) == self.files.path:
            return alias
        link = os.path.join(self._private, f"alias-{number}", name_copy(alias))
        os.makedirs(os.path.dirname(link), exist_ok=True)
        try:
            os.symlink(self.files.path, link, target_is_directory=True)
        except OSError:  # Windows needs a privilege for it
            return self.files.path
        return link

    def aim_paths(self, entries: Entries) -> Entries:
        """Let links and scripts lead where they do at home: into the copy, or to the same place outside."""
        aimed = self.scripts.translate(entries) if self.scripts else dict(entries)
        for name, sent in entries.items():
            if sent.entry.link:
                aimed[name] = sent._replace(target=self._aim(name, sent.entry.link))
        return aimed

    def _aim(self, name: str, target: str) -> str:
        relative = os.path.normpath(os.path.join(parent_of(name), target))
        if self._mirror:
            place = self._mirror.locate(posixpath.join(parent_of(name), target))
            if not self._mirror.leads_to_part(place):
                return target if posixpath.isabs(target) else str(place)
            if self.why_portable and posixpath.isabs(target) and not self.paths.is_kept(target):
                return self._mirror.to_path(self._tree_root, place)
            return target
        if self.why_portable and is_outside(relative):
            target = os.path.normpath(os.path.join(self.rules.root, relative))
        for root in (self.rules.root, *self.rules.aliases):
            if is_within(target, root) and self.paths.to_copy(target) != target:
                return self.files.path + target.removeprefix(root)
        return target

    def find_name(self, path: str) -> str | None:
        """Return the name that a path of this worker leads to; None if it is in no part."""
        return None if "\0" in path else self.paths.parts.name_of(os.path.realpath(path))

    def keep_caches(self, changed: Iterable[str]) -> list[str]:
        """Let new hidden entries of a moved home stay for later calls, and return them. Libraries make those."""
        if not (self._mirror and self._moves_home):
            return []
        names = [
            name for name in filter(self._mirror.is_hidden_in_home, changed) if not self.files.find(name)
        ]
        self.files.tree.keep(names)
        return names

    def unshare(self, path: str, is_written: bool) -> None:
        """Give the running call a file of its own, if `path` leads to a shared one."""
        if not self.has_shared_files:
            return
        name = self.find_name(path) or ""
        sent = self.files.common.get(name)
        if not (sent and sent.entry.is_shared):
            return
        if is_written or sent.entry.size <= UNSHARED_BYTES_MAX:
            with self._unsharing, running.call.unfollowed():
                self.files.unshare(name, is_written)

    def list_written_beside(self) -> list[str]:
        """Return the files that the call is known to have left beside a mount point which zlb has made.

        Hidden ones are left out, because the parent is often a home directory with caches.
        """
        parent = os.path.dirname(self.files.path)
        names = []
        for path in running.call.list_written():
            if is_within(path, self._private):  # the worker's own, such as its view of an environment
                continue
            if is_within(path, parent) and not self.paths.contains(path):
                if any(is_within(path, shared) for shared in running.call.shared_paths):
                    continue
                if is_peer_path(path, self.rules.peer_paths):
                    continue
                name = os.path.relpath(path, self.files.path)
                if "/." not in name and "__pycache__" not in name and os.path.isfile(path):
                    names.append(name)
        return names if names and os.path.exists(os.path.join(self._private, TOKEN_NOTE)) else []

    def locate(self, name: str) -> str:
        """Return this worker's path for a name, also among the private parents of the copy."""
        return os.path.normpath(os.path.join(self._tree_root, name))

    def find_original(self, path: str) -> str:
        """Return what a path among the private parents of the copy stands for. Others stay as they are."""
        top = str(self._trees.path)
        if self._mirror:
            top = self._mirror.to_path(self._tree_root, to_place("/"))
        if not is_within(path, top):
            return path
        return os.path.normpath(os.path.join(self.rules.root, os.path.relpath(path, self._tree_root)))

    def announce(self) -> None:
        """Say what differs from a run at home, if an item fails. The submitter prints each topic once."""
        if self._is_announced or not self.why_portable:
            return
        self._is_announced = True
        files = "files other than scripts" if self.scripts else "files"
        notices.add_on_failure(
            f"the project's copy has another path ({self.why_portable}): "
            f"{self.rules.root} is replaced in arguments and results, but not inside {files}",
            "project path",
        )
        if self.files.tree.linked:
            notices.add_on_failure(self._explain_sharing(), "shared project files")

    def explain_failure(self, text: str) -> str:
        """Return advice for an error message that the copy may have caused."""
        if MISSING_BUILD_BACKEND in text:  # uv takes a copy for a changed project
            return (
                "uv cannot get the build backend there: if your environment is active, write uv run --no-sync"
            )
        if _REFUSED_WRITE.search(text) and (advice := self._explain_sharing()):
            return advice
        if not self.why_portable and re.search("cross-device link|resource busy|setuid|Bad owner", text):
            return f"the project is an overlay there, which may cause this: set {OVERLAY_VARIABLE}=0"
        return ""

    def _explain_sharing(self) -> str:
        sizes = [sent.entry.size for sent in self.files.common.values() if sent.entry.is_shared]
        if not sizes:
            return ""
        kind = "read-only links" if self.why_portable else "hard links"
        return f"the project is large, so its files from {min(sizes):,} bytes on are {kind}: {advise_on_sharing()}"


def _list_inside(directory: str, paths: Iterable[str | None]) -> list[str]:
    """Return the names of those that lie in a real directory of this machine, but not in each other."""
    inside: list[str] = []
    for path in sorted(map(os.path.realpath, filter(None, paths))):
        if is_within(path, directory) and not any(is_within(path, outer) for outer in inside):
            inside.append(path)
    return [os.path.relpath(path, directory).replace(os.sep, "/") for path in inside]


def count_parents(rules: ManifestRules) -> int:
    """Return with how many `..` a name may begin."""
    return len(Mirror(rules).nesting) if rules.spellings else PARENTS_MAX


def advise_on_sharing() -> str:
    if notices.are_for_commands:
        return "to change one, name it in --send"
    return "to change one, pass it as zlb.File(path, writable=True)"


def _make_links(targets: dict[str, str]) -> Entries:
    return {name: SentEntry(FileEntry(name, link=target), target=target) for name, target in targets.items()}
