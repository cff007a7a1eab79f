"""Keeps the snapshot of a grid's project up to date.

A scan of 5,000 files takes as long as hundreds of `submit`s. So a `submit` asks inotify whether anything has changed.
That misses writes through a hard link elsewhere, so files with several links are compared each time. It also misses
writes through a memory map, so a scan expires, and each `map` makes its own. Without inotify, with a mapped file, or on
a network disk, which other hosts may write to, every `submit` scans.
"""

import os
import time
import zlib
from collections.abc import Iterable, Sequence

from zlb.core import humanize
from zlb.drivers.system.file_systems import find_medium
from zlb.drivers.system.inotify import DirectoryWatch
from zlb.drivers.system.mapped_files import expose_writes, list_mapped
from zlb.store.blobs import Blob
from zlb.store.place import find_store
from zlb.store.versions import sign_file
from zlb.workspace import OVERLAY_VARIABLE
from zlb.workspace.inputs.input_files import CommonFiles, FileSnapshot, locate_file
from zlb.workspace.manifest import ManifestRules
from zlb.workspace.moved_in.hidden_places import describe_home
from zlb.workspace.moved_in.remains import SpareTrail
from zlb.workspace.open_databases import INDEX_SUFFIX, name_database
from zlb.workspace.outside_paths import spell_peer_paths
from zlb.workspace.parts import name_below, name_from
from zlb.workspace.project.added_files import place_added
from zlb.workspace.project.definition import (
    Project,
    ProjectError,
    find_parts,
    find_workdir,
    list_aliases,
    list_conda_prefixes,
    list_included,
    list_peer_paths,
)
from zlb.workspace.project.delivery_gate import gate
from zlb.workspace.project.description import summarize
from zlb.workspace.project.named_paths import NamedPaths
from zlb.workspace.project.scan import ProjectScan
from zlb.workspace.project.snapshot import ProjectSnapshot
from zlb.workspace.project.spellings import list_spellings
from zlb.workspace.warned import inform_once, warn_once

SCAN_LIFETIME = 20
"""A scan is trusted for this many times as long as it took, so scans take at most 5 % of a loop."""
READ_TRIES = 5
"""A file may vanish between the scan and its reading."""
UNWATCHED_S_MAX = 2.0
UNWATCHED = "this system cannot watch the project for changes, so each submit scans it: a map is faster"
UNLOCKED = (
    "sending the open database %s releases this program's locks on it, so another program that opens it can "
    "damage it: close it before you submit, or list its three files in .zlbignore"
)
"""POSIX drops a process's locks on a file when that closes any of its descriptors for it."""


class _Scanner:
    """Makes the scans of a project, and knows for how long the latest one can be trusted."""

    def __init__(self, project: Project) -> None:
        self._project = project
        self.is_frozen = False
        """Whether a scan is trusted for ever. Nothing is watched then."""
        self._watch: DirectoryWatch | None = None
        """Reports changes in the directories of the latest scan. Made by the first scan that may be outdated."""
        self._expires_at = 0.0
        """From then on, the latest scan is outdated even if the watch has seen nothing."""
        self._linked: dict[str, tuple[int, ...]] = {}
        """The signature of each file of the latest scan that has other hard links, by its path."""
        self._is_on_network = any(find_medium(part) == "network" for part in find_parts(project).paths)
        self.scan_s = 0.0
        """How long the latest scan has taken."""
        self._unwatched_s = 0.0
        """The time of all scans that a working watch would have saved."""

    def scan(self, own_paths: Sequence[str], ways: Iterable[str] | None) -> ProjectScan:
        """Leave out `own_paths`. See `ProjectScan.add_ways` for `ways`."""
        if not self.is_frozen:
            self._watch = self._watch or DirectoryWatch()
            self._watch.forget_all()
        began = time.monotonic()
        scan = ProjectScan(self._project, own_paths, self._watch.add if self._watch else None)
        if ways is not None:
            scan.add_ways(ways)
        linked = ((name, status) for name, status in scan.files.items() if status.st_nlink > 1)
        self._linked = {scan.parts.locate(name): sign_file(status) for name, status in linked}
        self.scan_s = time.monotonic() - began
        self._expires_at = time.monotonic() + SCAN_LIFETIME * self.scan_s
        return scan

    def expire(self) -> None:
        self._expires_at = 0.0

    def is_current(self, scan: ProjectScan) -> bool:
        """Return whether nothing that matters has changed since the latest scan. Each change is seen only once."""
        if self.is_frozen:
            return True
        if self._watch is None or time.monotonic() >= self._expires_at:
            return False
        if self._is_on_network or not self._watch.is_working:
            self._unwatched_s += self.scan_s
            if self._unwatched_s > UNWATCHED_S_MAX:
                warn_once(UNWATCHED, UNWATCHED)
        names = self._watch.take_names()
        if self._is_on_network or names is None or not all(map(scan.is_omitted, names)):
            return False
        try:
            return all(sign_file(os.lstat(path)) == signature for path, signature in self._linked.items())
        except OSError:  # it has just been removed
            return False


class ProjectFiles(CommonFiles):
    """The common files of a grid with a project. Its `files` are those that `files=` or `--send` add.

    Any thread may call the methods, which raise `ZlbError`.
    """

    is_project = True
    named: NamedPaths
    """For the latest scan."""

    def __init__(
        self,
        project: Project,
        added: Iterable[str | os.PathLike[str]] | str | os.PathLike[str] = (),
        own_paths: Sequence[str] = (),
        is_for_commands: bool = False,
    ) -> None:
        super().__init__(added)
        # These never change.
        self._project = project
        self.root = project.root
        self.parts = find_parts(project)
        """The root and the included paths outside it."""
        self.conda = list_conda_prefixes(project)
        """The conda environment that is activated for items, if any, and the further ones."""
        self.included = [
            os.path.normpath(path) if os.path.realpath(os.path.normpath(path)) == real else path
            for path, real in list_included(project).items()
        ]
        """Absolute, but through the links that the user has named. Remedies repeat these."""
        self.peer_paths = list_peer_paths(project)
        """Outside paths of which each peer has its own, so they are not sent."""
        self.aliases = list_aliases(project)
        """Other spellings of the root, through links."""
        self._ways = [*list_included(project), *self.aliases]
        """The paths by which the user has named the parts."""
        self.home = _find_home([*self._ways, *self.parts.paths])
        """See `ManifestRules`."""
        self._is_for_commands = is_for_commands
        """Whether remedies name the options of `zlb run`, and failed items return their files too."""

        # `zlb run` adjusts these in its main thread, before the first scan.
        self.is_mirrored = bool(self.included)
        """Whether items reach the parts by all their spellings, including `~`."""
        self.service = ""
        """See `ManifestRules`. `CommandPlan` sets it from the command's text."""
        self.is_quiet = False
        """Whether to omit the line with its size."""
        self.own_paths = own_paths
        """zlb's own files and directories, which are left out."""

        # Whichever thread submits changes these, under `gate.lock`.
        self._scanner = _Scanner(project)
        self._scan: ProjectScan | None = None
        """The latest one. None if it has failed, or its files could not be read."""
        self._snapshot: ProjectSnapshot | None = None
        """The latest one, which may be of an earlier scan. The next one reuses what has not changed."""
        self._snapshot_basis: tuple[list[FileSnapshot], str] | None = None
        """The added files and the working directory of `_snapshot`. None unless that was made from `_scan`."""

    @property
    def spare_tag(self) -> str:
        """See `ManifestRules`."""
        return f"{zlib.crc32(os.fsencode(self.root)):08x}"

    def trace_spares(self) -> SpareTrail:
        """For Python calls. Their paths are not known beforehand, so it covers only this machine's store."""
        return SpareTrail(self.spare_tag, [find_store()])

    def name_included(self) -> list[str]:
        """Return the sorted names of all that was included, also inside the root."""
        return sorted({name_from(self.root, path) for path in list_included(self._project).values()})

    def freeze(self) -> ProjectScan:
        """Scan now and never again, for a program that runs only one map."""
        self._scanner.is_frozen = True
        return self._scan_again()

    def scan_now(self) -> ProjectScan:
        with gate.lock:
            return self._scan_again()

    def has_file(self, path: str | os.PathLike[str]) -> bool:
        """Return whether the latest scan has found this file."""
        with gate.lock:
            scan = self._scan
        return scan is not None and self.parts.name_of(os.path.realpath(path)) in scan.files

    def pack(self) -> tuple[Blob, ...]:
        return self.take_snapshot().blobs

    def list_sent(self) -> Iterable[tuple[str, os.stat_result]]:
        return self._snapshot.list_files() if self._snapshot else ()

    def take_snapshot(self) -> ProjectSnapshot:
        """Return the project as it is now: the same object for as long as nothing changes."""
        with gate.lock:
            tries_left = READ_TRIES
            while True:
                try:
                    snapshot = self._update()
                    break
                except OSError as error:
                    self._scan = None
                    tries_left -= 1
                    if not (tries_left and isinstance(error, FileNotFoundError | NotADirectoryError)):
                        raise ProjectError(humanize.text(f"the project cannot be sent: {error}")) from error
            if not self._scanner.is_frozen:
                gate.note_submission(self._scanner.scan_s)
            return snapshot

    def _update(self) -> ProjectSnapshot:
        scan = self._scan
        if scan is None or not self._scanner.is_current(scan):
            scan = self._scan_again()
        added = [file.snapshot() for file in self.files]
        basis = added, os.getcwd()
        if self._snapshot and basis == self._snapshot_basis:
            return self._snapshot
        self._snapshot = self._describe(scan, added).load(self._snapshot)
        self._snapshot_basis = basis
        return self._snapshot

    def _scan_again(self) -> ProjectScan:
        self._scan = None
        self._snapshot_basis = None
        ways = filter(None, [*self._ways, self.home]) if self.is_mirrored else None
        scan = self._scan = self._scanner.scan(self.own_paths, ways)
        for path in filter(self.has_file, list_mapped()):
            if path.endswith(INDEX_SUFFIX):
                warn_once(UNLOCKED, UNLOCKED % name_database(path))
            expose_writes(path)
            self._scanner.expire()
        self.named = NamedPaths(scan)
        if self._snapshot is None:
            self._announce(scan)
        return scan

    def _describe(self, scan: ProjectScan, added: Sequence[FileSnapshot]) -> ProjectSnapshot:
        workdir = find_workdir(self.root)
        found = [
            (origin.path, place_added(scan, workdir, name, origin.path), origin.status)
            for snapshot in added
            for name, origin in snapshot.list_origins()
        ]
        writable = [file for file in self.files if file.writable]
        rules = ManifestRules(
            root=self.root,
            workdir=workdir,
            aliases=self.aliases,
            avoids_overlay=os.environ.get(OVERLAY_VARIABLE) == "0" or bool(self.service),
            writable=tuple(place_added(scan, workdir, file.name, locate_file(file)) for file in writable),
            keeps_failed=self._is_for_commands,
            parts=self.parts.others,
            home=self.home,
            service=self.service,
            completes_moves=True,
            releases_spares=True,
            spare_tag=self.spare_tag,
            spare_home=describe_home(),
            peer_paths=spell_peer_paths(self.peer_paths),
        )
        if self.is_mirrored:
            links = [self.parts.locate(name) for name in scan.links if not self.parts.has(name)]
            spellings = tuple(list_spellings(self.parts, links).items())
            rules = rules._replace(spellings=spellings, inode=os.stat(self.root).st_ino)
        if self.home:
            rules = rules._replace(home_name=name_from(self.root, os.path.realpath(self.home)))
        return ProjectSnapshot(scan, found, rules)

    def _announce(self, scan: ProjectScan) -> None:
        if not self.is_quiet:
            inform_once(f"project {self.root}", summarize(scan))
        for path in filter(self.parts.contains, self.peer_paths):
            warn_once(
                f"peer path {path}", f"the peer path {path} has no effect, because it belongs to the project"
            )
        if scan.links:
            from zlb.workspace.project.lost_links import report_lost_links

            report_lost_links(scan, self.files, self._is_for_commands, self.peer_paths)


def _find_home(paths: Sequence[str]) -> str:
    """Return the home directory if one of these absolute paths lies in it."""
    home = os.path.abspath(os.path.expanduser("~"))
    forms = home, os.path.realpath(home)
    has_part = any(name_below(form, os.path.normpath(path)) for form in forms for path in paths)
    return home if has_part else ""
