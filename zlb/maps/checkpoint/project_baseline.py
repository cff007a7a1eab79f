"""Compares a project with the one for which a checkpoint's results were computed.

A user maps `analyse` over `a.csv` and `b.csv`, edits `b.csv`, `config.toml` and `notes.md`, and resumes.

* A result records the files that its arguments name (`ItemFiles`). That of `b.csv` is therefore computed again.
* A version of the code has a *baseline*, with a `BaselineEntry` for each file as its latest run has sent it. Items have
  opened `config.toml` (see `read_files.py`), so the run is refused. `notes.md` matters only if nobody could see that.

The job's own deliveries update the baseline, so its outputs are no changes. `baseline_format.py` has the stored types.
A *name* is a path relative to the project's root, and *texts* are the strings among a call's arguments.
"""

import logging
import os
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from posixpath import splitext

from zlb.core import humanize
from zlb.maps.checkpoint.baseline_format import (
    BaselineEntry,
    BaselineKind,
    BaselineTable,
    ItemFiles,
    decode_item_files,
    encode_item_files,
)
from zlb.maps.checkpoint.code_versions import NAMED_MAX, RESTARTED, CodeVersion
from zlb.maps.checkpoint.read_files import OPENED, OPENS, read_table
from zlb.maps.checkpoint.store import CheckpointDatabase, StoredRow
from zlb.maps.checkpoint.stored_outputs import StoredOutput, describe_output
from zlb.maps.checkpoint.watched_sources import list_sources
from zlb.workspace.directory.sent_entries import list_parents, parent_of
from zlb.workspace.outputs.written_files import Written
from zlb.workspace.parts import ProjectParts, name_from, show_name
from zlb.workspace.project.definition import ProjectError, find_name
from zlb.workspace.project.snapshot import STORED_DIGEST_BYTES, ProjectSnapshot, hash_link

NO_FILE = BaselineEntry(BaselineKind.ORIGINAL)
"""What a baseline expects of a name that it does not list."""

log = logging.getLogger("zlb")


class ProjectState:
    """The project as a map has sent it. Paths are relative to `directory`. Raises `ProjectError`."""

    def __init__(
        self, snapshot: ProjectSnapshot, directory: str, is_vouched: bool, texts: Iterable[str]
    ) -> None:
        self._uncompared = (".py",) if is_vouched else ()
        """With `version=`, the user vouches for the code."""
        self.root = snapshot.rules.root
        self._parts = ProjectParts(self.root, snapshot.rules.parts)
        self.directory = directory
        try:
            self.digests = snapshot.digests
            """By name, of each file and link that was sent. Ignored files have none."""
        except OSError as error:
            raise ProjectError(f"the project cannot be compared with the checkpoint: {error}") from error
        self.links = snapshot.list_links()
        self._named = self.list_names(texts) & self.digests.keys()
        """The files that the code mentions. It may only test whether one exists."""

    def list_changes(self, baseline: Mapping[str, BaselineEntry]) -> set[str]:
        """Return the names that differ from a baseline, except by the job's own doing."""
        names = baseline.keys() | self.digests.keys()
        compared = (name for name in names if not name.endswith(self._uncompared))
        return {name for name in compared if not self._matches(name, baseline.get(name, NO_FILE))}

    def _matches(self, name: str, entry: BaselineEntry) -> bool:
        if entry.digest == self.digests.get(name):
            return True
        if entry.kind is BaselineKind.ORIGINAL:
            return False
        if name in self.digests:  # a delivered log has no digest, so its size and times decide
            return entry.signature == describe_output(self.root, name, is_shared=True).signature
        if entry.signature:  # a delivered file that is ignored, or that `check_output` reports as missing
            return True
        return os.path.lexists(os.path.join(self.root, name))  # a delivered link, which may be ignored

    def has_other_contents(self, name: str, entry: BaselineEntry) -> bool:
        """Return False unless both the entry and the project have a digest."""
        if entry.digest is None or name not in self.digests:
            return False
        return self.digests[name] != entry.digest

    def describe_originals(self, names: Iterable[str]) -> dict[str, BaselineEntry]:
        """Return the entries that accept these files as they are now."""
        return {name: BaselineEntry(BaselineKind.ORIGINAL, self.digests.get(name)) for name in names}

    def select_unchanged(self, store: CheckpointDatabase) -> list[CodeVersion]:
        """Return the versions that a restart may continue."""
        changes = [self.list_edits(store, version, is_restart=True) for version in store.versions]
        unchanged = [version for version, names in zip(store.versions, changes, strict=True) if not names]
        if changes and not unchanged:
            names = humanize.text(humanize.list_some(changes[0], NAMED_MAX))
            log.warning(RESTARTED, store.name, names, f"{store.counts[store.versions[0].number]:,}")
        return unchanged

    def list_edits(
        self, store: CheckpointDatabase, version: CodeVersion, is_restart: bool = False
    ) -> list[str]:
        """Return the user's changes that may affect all stored results."""
        table = BaselineTable(store, version)
        with store.reading() as db:
            baseline = table.read(db)
            if db is None or baseline is None or version.number not in store.counts:
                return []
            changed = self.list_changes(baseline) - self.list_names(list_sources(version.sources))
            if not changed:
                return []
            own = {name for files in table.read_item_files(db) for name in files.digests}
        reads = read_table(store, version)
        users = {name for name in changed if baseline.get(name, NO_FILE).kind is BaselineKind.ORIGINAL}
        edited = {name for name in users if self.has_other_contents(name, baseline.get(name, NO_FILE))}
        edits = {
            name for name in users if reads.get(name) == OPENED or name in self._named and name not in edited
        }
        edits |= {name for name in users - own if name in reads}
        edits.update(self._select_listed(users - edited, reads))
        if OPENS not in version.inputs:  # new files are mostly further items, or the outputs of another step
            edits |= (changed if is_restart else edited) - own
        return [show_name(name, os.path.join(self.root, name)) for name in sorted(edits)]

    def _select_listed(self, names: Iterable[str], reads: Mapping[str, str]) -> Iterator[str]:
        """Yield those of the added and deleted files that lie in or below a directory that items have listed.

        Python lists the working directory and those of its scripts for each import, which looks the same. So there, a
        file counts only if the items have opened a sibling with its suffix.
        """
        importable = {parent_of(name) for name in self.digests if name.endswith(".py")}
        importable |= {"", *self.list_names([os.curdir])}
        kinds = _list_kinds(reads)
        for name in names:
            folder = parent_of(name)
            if folder in importable:
                is_listed = f"{folder or '.'}/" in reads and (folder, splitext(name)[1]) in kinds
            else:
                is_listed = any(f"{top}/" in reads for top in set(list_parents(name)) - importable)
            if is_listed:
                yield name

    def list_names(self, texts: Iterable[str]) -> set[str]:
        """Return the names that these texts have if they are paths: those of a link and of its target."""
        paths = [os.path.join(self.directory, text) for text in texts if "\0" not in text]
        names = {self._parts.find_name(path) for path in paths}
        names |= {self._parts.name_of(os.path.realpath(path)) for path in paths if os.path.exists(path)}
        return set(filter(None, names))

    def has_file(self, text: str) -> bool:
        """Return whether a text leads to a file whose contents are compared here."""
        path = os.path.join(self.directory, text)
        return os.path.isfile(path) and self._parts.name_of(os.path.realpath(path)) in self.digests

    def hide_compared(self, stored: StoredRow, texts: Sequence[str]) -> Sequence[str]:
        """Blank the texts for which `ProjectBaseline.is_outdated` decides."""
        if decode_item_files(stored.inputs) is None:
            return texts
        return ["" if self.has_file(text) else text for text in texts]

    def describe_item(self, texts: Sequence[str], has_own_process: bool) -> list[str]:
        """Return the record to store with the result of a call that has these strings among its arguments."""
        names = self.list_names(texts)
        digests: dict[str, str | None] = {name: self.digests[name] for name in names if name in self.digests}
        if has_own_process:  # so it keeps nothing of these directories for other items
            digests |= {f"{name}/": None for name in names if os.path.isdir(os.path.join(self.root, name))}
        return encode_item_files(ItemFiles(digests))


class ProjectBaseline:
    """The baseline during one run, which has passed `list_edits`. With `accepts`, delivered files may have changed too.

    The thread that reads the map's input calls `is_outdated` for each stored result, and `note_repeated` for each item
    that runs. The checkpoint's writing thread calls `note_delivery`.
    """

    def __init__(
        self, state: ProjectState, store: CheckpointDatabase, version: CodeVersion, accepts: bool
    ) -> None:
        self._state = state
        self._table = BaselineTable(store, version)
        with store.reading() as db:
            baseline = self._table.read(db)
        self._delivered = _select_delivered(baseline)
        """The files that earlier runs of the job have written or deleted, as they left them."""
        self._overwritten: set[str] = set()
        """Those of them that the user has changed, and that have not made an item run so far."""
        self._appeared: set[str] = set()
        """New files beside opened ones of their kind. A script may have looked in vain for one with its item's name,
        which no event shows. They join the baseline when all items have been looked up."""
        if baseline is None and version.number in store.counts and not accepts:
            log.warning("reusing %s, although it has no record of the project's files to compare", store.name)
        if accepts or baseline is None:
            self._begin_baseline()
        else:
            changed = state.list_changes(baseline)
            self._overwritten = changed & self._delivered.keys()
            added = {name for name in changed if baseline.get(name, NO_FILE) == NO_FILE and parent_of(name)}
            kinds = _list_kinds(read_table(store, version)) if added else set()
            self._appeared = {name for name in added if (parent_of(name), splitext(name)[1]) in kinds}
            self._table.update(state.describe_originals(changed - self._overwritten - self._appeared))
        self._appeared_stems = set(map(_find_stem, self._appeared))

    def end_lookups(self) -> None:
        self._table.update(self._state.describe_originals(self._appeared))

    def _begin_baseline(self) -> None:
        digests = self._state.digests
        entries = self._state.describe_originals(digests)
        for name, former in self._delivered.items():  # they remain the job's own
            entries[name] = BaselineEntry(BaselineKind.DELIVERED, digests.get(name), former.signature)
        self._table.replace(entries)

    def is_outdated(self, stored: StoredRow, texts: Sequence[str]) -> bool:
        """Return whether a file that a call's arguments name has changed since its result was computed.

        The caller also drops a result whose output files have changed: see `check_output` in `stored_outputs.py`.
        """
        files = decode_item_files(stored.inputs)
        if files is None:
            return False
        if self._appeared and not self._appeared_stems.isdisjoint(map(_find_stem, texts)):
            return True
        names = self._state.list_names(texts) | files.digests.keys()
        suspects = [
            name
            for name in names
            if self._differs_from_sent(name, files) or self._differs_from_delivered(name, files)
        ]
        if not suspects:  # the usual case, which need not resolve the paths of the outputs
            return False
        outputs = self._state.list_names(output.name for output in stored.outputs)
        for name in suspects:
            if name in outputs:  # as in `sed -i`: the call itself has changed it, so only a later edit counts
                if self._differs_from_delivered(name, files):
                    return True
            elif self._differs_from_sent(name, files):
                return True
        return False

    def _differs_from_sent(self, name: str, files: ItemFiles) -> bool:
        """Return whether a file differs from the one that the call was sent."""
        then = files.digests.get(name)
        now = self._state.digests.get(name)
        if name in self._delivered and None in (then, now):  # the job has created or deleted it
            return False
        return then != now

    def _differs_from_delivered(self, name: str, files: ItemFiles) -> bool:
        """Return whether a file that the call was sent differs from what the job has made of it.

        `check_output` does not tell: of a file to which the call has appended, it only asks whether it exists.
        """
        if name not in files.digests:
            return False
        return self._state.has_other_contents(name, self._delivered.get(name, NO_FILE))

    def note_repeated(self, texts: Sequence[str]) -> None:
        """A file that has made its item run is the user's again."""
        if self._overwritten:
            explained = self._state.list_names(texts) & self._overwritten
            self._overwritten -= explained
            self._table.update(self._state.describe_originals(explained))

    def note_delivery(self, written: Written, outputs: Sequence[StoredOutput]) -> None:
        note_own_changes(self._table, self._state.root, self._state.directory, written, outputs)


def _list_kinds(opened: Iterable[str]) -> set[tuple[str, str]]:
    """Return the directories and suffixes of the data files among these names."""
    return {(parent_of(name), splitext(name)[1]) for name in opened if not name.endswith(("/", ".py"))}


def _find_stem(path: str) -> str:
    return splitext(os.path.basename(path))[0]


def _select_delivered(baseline: Mapping[str, BaselineEntry] | None) -> dict[str, BaselineEntry]:
    if baseline is None:
        return {}
    return {name: entry for name, entry in baseline.items() if entry.kind is BaselineKind.DELIVERED}


def note_own_changes(
    table: BaselineTable, root: str, directory: str, written: Written, outputs: Sequence[StoredOutput]
) -> None:
    """Record what a delivery has left. A new mode or time does not count. `outputs` need not be read again."""
    entries = dict.fromkeys(written.deleted, BaselineEntry(BaselineKind.DELIVERED))
    for path in written.others:
        with suppress(OSError):  # it is no link
            target = os.readlink(os.path.join(directory, path))
            entries[path] = BaselineEntry(
                BaselineKind.DELIVERED, hash_link(target)[:STORED_DIGEST_BYTES].hex()
            )
    described = {output.name: output for output in outputs}
    for path in written.names:
        output = described.get(path)
        if output is None:
            output = describe_output(directory, path, is_shared=path in written.extended)
        if not output.digest and _is_first_change(table, _name_delivered(root, directory, path)):
            hashed = describe_output(directory, path)
            if hashed.signature == output.signature:  # else a further item has changed it meanwhile
                output = hashed
        digest = output.digest[: 2 * STORED_DIGEST_BYTES]
        entries[path] = BaselineEntry(BaselineKind.DELIVERED, digest or None, output.signature or None)
    named = {_name_delivered(root, directory, path): entry for path, entry in entries.items()}
    table.update({name: entry for name, entry in named.items() if name})


def _name_delivered(root: str, directory: str, path: str) -> str:
    """Return the name for a path of `Written`, which may lie in any part of the project."""
    path = os.path.join(directory, path)
    return find_name(root, path) or name_from(root, os.path.abspath(path))


def note_restored(store: CheckpointDatabase, root: str, paths: Iterable[str]) -> None:
    """Record what undoing has left of the files that the job had changed. The other entries are right again."""
    names = {name for path in paths if (name := name_from(root, path))}
    for version in store.versions:
        table = BaselineTable(store, version)
        with store.writing() as db:
            delivered = _select_delivered(table.read(db))
        files, deleted, others = [], [], []
        for name in names & delivered.keys():
            path = os.path.join(root, name)
            if os.path.islink(path):
                others.append(name)
            elif os.path.isfile(path):
                files.append(name)
            else:
                deleted.append(name)
        note_own_changes(table, root, root, Written(files, deleted=deleted, others=others), ())


def _is_first_change(table: BaselineTable, name: str) -> bool:
    """Return whether the baseline still has a file as the user left it. It may be one item's own, and not a log."""
    entry = table.find(name)
    return entry is not None and entry.kind is not BaselineKind.DELIVERED
