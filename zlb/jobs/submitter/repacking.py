"""Writes a job's files again from its backup, without the items whose success was collected.

A large input is looked for at its paths, and then in the new keeper's store. One that is in neither stops the move,
with one exception. If collected items have themselves edited or deleted it, as `gzip` does, the remaining items get it
as those have left it, which is what they would find in a local shell.
"""

import logging
import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import chain

from msgspec.structs import replace

from zlb.core import humanize
from zlb.core.limits import READ_FILE_BYTES_MAX
from zlb.core.software import Wanted
from zlb.drivers.system.fresh_status import fresh_exists
from zlb.jobs.stored.blob_layout import BlobLayout, JobFiles
from zlb.jobs.stored.file_names import BLOB_PREFIX, choose_hash
from zlb.jobs.stored.formats import BlobPlace, MapCodec, RunRules, StoredItem
from zlb.jobs.stored.map_files import add_software
from zlb.jobs.submitter.collected import Collected
from zlb.jobs.submitter.spare_copy import SpareReader
from zlb.store.blobs import Blob
from zlb.workspace.inputs.file_blobs import FileBlob
from zlb.workspace.manifest import FileEntry, pack_manifest, read_manifest
from zlb.workspace.parts import ProjectParts

NAMED_MAX = 3

Places = tuple[BlobPlace, ...]
PinCached = Callable[[list[tuple[str, bytes, int]]], list[int]]
"""See `keeper_disk.pin_inputs`."""

log = logging.getLogger("zlb")


class Repacker:
    """The writer of what is left of one job. Its methods raise `OSError`."""

    def __init__(self, spare: SpareReader, collected: Collected, files: JobFiles, store_format: int) -> None:
        self._spare = spare
        self._collected = collected
        self._files = files
        self._plan = spare.read_plan()
        self._succeeded = collected.list_succeeded()
        destination = collected.read_note().destination
        self._directory = destination.directory
        self._parts = destination.parts
        last = max((int(name.removeprefix(BLOB_PREFIX)) for name in spare.blobs), default=0)
        self._layout = BlobLayout(files, choose_hash(store_format), last)
        self._found: dict[str, Blob] = {}
        self._lost: set[str] = set()
        """The names of the large files that are needed, and that neither machine has."""
        self._updated: dict[Places, Places] = {}
        self._own_changes: dict[str, None] = {}
        """The paths of those among them that the job has changed."""

    def write(
        self, rules: RunRules, pin_cached: PinCached, software: Mapping[Wanted, Blob | str] | None = None
    ) -> None:
        """No input is uploaded before it is known that none is missing. `software` is added to what the job carries."""
        self._find_blobs(pin_cached)
        for places in chain([self._plan.setup_blobs["files"]], (item.files for item in self._list_left())):
            self._update(places)
        for name, blob in self._found.items():
            kept = self._spare.blobs[name]
            self._files.add_blob(name, blob, kept.digest if kept.is_pin else b"", kept.is_pack)
        add_software(self._plan, software or {}, self._layout)
        self._write_records(rules)
        if self._own_changes:
            names = humanize.list_some(list(map(humanize.text, self._own_changes)), NAMED_MAX)
            log.warning(
                "the remaining items get these large files as the collected items have left them: %s", names
            )

    def _list_left(self) -> Iterator[StoredItem]:
        return (item for item in self._spare.list_rows() if item.number not in self._succeeded)

    def _find_blobs(self, pin_cached: PinCached) -> None:
        groups = chain(
            [self._plan.function], self._plan.setup_blobs.values(), map(_list_places, self._list_left())
        )
        absent = []
        for name in dict.fromkeys(place.file for places in groups for place in places):
            if blob := self._spare.open_blob(name):
                self._found[name] = blob
            else:
                kept = self._spare.blobs[name]
                absent.append((name, kept.digest, kept.size))
        if absent:
            self._lost = {absent[index][0] for index in pin_cached(absent)}

    def _write_records(self, rules: RunRules) -> None:
        codec = MapCodec()
        self._files.append(codec.rows_file, b"")
        for item in self._list_left():
            item.files = self._update(item.files)
            self._layout.add_user(_list_places(item))
            self._files.append(codec.rows_file, codec.encode_item(item))
        plan = self._plan
        setup_blobs = plan.setup_blobs | {"files": self._update(plan.setup_blobs["files"])}
        self._layout.add_user(chain(plan.function, *setup_blobs.values()))
        plan = replace(plan, setup_blobs=setup_blobs, rules=rules, users=self._layout.finish())
        self._files.append(codec.plan_file, codec.encode_plan(plan))

    # -- lost files

    def _update(self, places: Places) -> Places:
        """Return a manifest and its blobs in which no lost file is left."""
        if self._lost.isdisjoint(place.file for place in places):
            return places
        if places not in self._updated:
            self._updated[places] = self._rewrite_manifest(places)
        return self._updated[places]

    def _rewrite_manifest(self, places: Places) -> Places:
        first = places[0]
        manifest = read_manifest([bytes(self._found[first.file].read(first.offset, first.size))])
        numbers: dict[BlobPlace, int] = {}
        entries = []
        for entry in manifest.entries:
            if entry.blob:
                place = places[entry.blob]
                if place.file in self._lost:
                    present = self._find_present(entry, place, bool(manifest.rules.root))
                    if present is None:
                        continue
                    entry, place = present
                entry = entry._replace(blob=numbers.setdefault(place, len(numbers) + 1))
            entries.append(entry)
        packed = Blob(pack_manifest(entries, manifest.patterns, manifest.rules))
        return self._layout.place(packed, is_input_file=True), *numbers

    def _find_present(
        self, entry: FileEntry, lost: BlobPlace, is_in_project: bool
    ) -> tuple[FileEntry, BlobPlace] | None:
        """Return the version of a lost file that the job has delivered; None if the job has deleted it."""
        parts = self._parts if is_in_project else ProjectParts(self._directory)
        path = os.path.realpath(parts.locate(entry.name))
        if not (fresh_exists(path) and os.path.isfile(path)):
            if not is_in_project or self._collected.has_sent(path):
                raise self._explain_loss(lost)
            self._own_changes[path] = None
            return None
        status = os.stat(path)
        written = self._collected.find_written(path)
        if written is None or not written.matches(status):
            raise self._explain_loss(lost)
        self._own_changes[path] = None
        blob: Blob = FileBlob(path, status)
        if blob.size <= READ_FILE_BYTES_MAX:
            blob = Blob(blob.to_bytes())
        version = blob.digest[: len(entry.version)]
        entry = entry._replace(mtime_ns=status.st_mtime_ns, size=blob.size, version=version)
        return entry, self._layout.place(blob, is_input_file=True)

    def _explain_loss(self, lost: BlobPlace) -> OSError:
        path = self._spare.list_paths(lost.file)[0]
        what = "has changed since the job was submitted" if os.path.exists(path) else "is gone"
        return OSError(f"its input {humanize.text(path)} {what}. Restore that file, or submit the job again")


def _list_places(item: StoredItem) -> Sequence[BlobPlace]:
    return *item.head, *item.buffers, *item.files
