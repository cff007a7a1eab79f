"""Adds the collected results of a detached job to a checkpoint, as if its map had run attached.

The program that knew the code and the arguments may be gone by then. So the submission has stored the version of the
code, and the key of each item.
"""

from __future__ import annotations

import json
import os
from collections.abc import Collection, Sequence
from contextlib import closing
from hashlib import sha256
from typing import NamedTuple

from zlb.calls.client.map_delivery import Unpacked
from zlb.calls.input_files import File
from zlb.calls.map.checkpoint.code_versions import CodeVersion
from zlb.calls.map.checkpoint.journal_tables import JournalWriter, NewAttempt
from zlb.calls.map.checkpoint.store import NewRow, ResultStore
from zlb.calls.map.checkpoint.stored_outputs import StoredOutput
from zlb.calls.map.checkpoint.watched_inputs import DIFFERED, ENVIRONMENT, VARIABLE, describe_files
from zlb.calls.map.checkpoint.watched_sources import describe_reported
from zlb.calls.packing.pickled_calls import warn_once
from zlb.calls.program.digests import RowDigest
from zlb.calls.worker.pickling import dump_by_value
from zlb.calls.worker.value_encoder import KEY_BYTES
from zlb.core.job_summary import JobSummary
from zlb.jobs.keeper_disk import KeptDelivery
from zlb.jobs.submitter.collected import Collected

NOT_LOADABLE = (
    "{path} lacks results that need your program's modules: zlb.Grid().job({job!r}).result() adds them"
)


class _Input(NamedTuple):
    file: File
    digest: bytes
    signature: Sequence[tuple[str, object]]


class LaterKey(NamedTuple):
    """A `RowDigest` without the contents of its files."""

    values: bytes
    order: bytes
    files: Sequence[_Input]
    named_files: Sequence[Sequence[str]]
    texts: Sequence[str] = ()
    """The strings among the arguments, to which `named_files` refer. Empty if none names a file."""

    @classmethod
    def from_digest(cls, digest: RowDigest, directory: str) -> LaterKey:
        files = [_Input(file, snapshot.digest, snapshot.sign_others(())) for file, snapshot in digest.files]
        named_files = describe_files(directory, digest.texts)
        return cls(digest.values, digest.order, files, named_files, digest.texts if named_files else ())

    def list_named_inputs(self, outputs: Collection[str]) -> list[Sequence[str]]:
        """Return `named_files` without those that the call itself has changed."""
        own = {str(index) for index, text in enumerate(self.texts) if os.path.normpath(text) in outputs}
        return [record for record in self.named_files if record[-1] not in own]

    def after(self, outputs: Collection[str]) -> bytes:
        """Return the key that the next run will look for, also if the call has changed its own input."""
        if not self.files:
            return self.values + self.order
        digests = sorted({_renew(known, outputs) for known in self.files})
        return sha256(self.values + b"".join(digests)).digest()[:KEY_BYTES] + self.order


def _renew(known: _Input, outputs: Collection[str]) -> bytes:
    """As `File.renew` does."""
    if not any(map(known.file.includes, outputs)):
        return known.digest
    try:
        snapshot = known.file.snapshot()
    except OSError:  # then it has changed in other ways too
        return known.digest
    others = [pair for pair in known.signature if pair[0] not in outputs]
    return snapshot.digest if snapshot.sign_others(outputs) == others else known.digest


def export_results(collected: Collected, path: str | os.PathLike[str], summary: JobSummary) -> list[int]:
    """Add the deliveries that are not marked as exported, and return their positions. Raise `ZlbError`."""
    exported: list[int] = []
    with closing(ResultStore(path)) as store:
        version = _find_version(store, CodeVersion.decode(0, collected.read_note()[0].version))
        store.use_version(version.number)
        journal = JournalWriter(summary.job)
        position = 0
        while page := collected.list_unexported(position):
            for position, described in page:
                kept, unpacked = collected.unpack(position)
                if len(unpacked.errors) > len(kept.failed):
                    warn_once(f"export {path}", NOT_LOADABLE.format(path=path, job=summary.job))
                    continue
                exported.append(position)
                outputs = [StoredOutput(*output) for output in json.loads(described)]
                version.shared_outputs += set(kept.shared_outputs).difference(version.shared_outputs)
                rows, attempts = _convert_delivery(collected, kept, unpacked, outputs)
                store.add(rows, outputs)
                with store.writing() as db:
                    journal.add(db, attempts)
        with store.writing() as db:
            journal.add(db, ())
            journal.save_summary(db, summary)
        if reports := collected.reports:
            version.inputs |= {ENVIRONMENT + name: [digest] for name, digest in reports.environment.items()}
            version.inputs |= {VARIABLE + name: [DIFFERED] for name in reports.differing}
            version.inputs |= describe_reported(reports.sources, version.inputs)
        store.write_version(version)
        store.commit()
    return exported


def _convert_delivery(
    collected: Collected, kept: KeptDelivery, unpacked: Unpacked, outputs: list[StoredOutput]
) -> tuple[list[NewRow], list[NewAttempt]]:
    """Return a checkpoint's rows for the items that have succeeded, and a journal entry for every item."""
    names = [output.name for output in outputs]
    rows, attempts = [], []
    for index, attempt in enumerate(kept.attempts):
        item = collected.find_item(attempt.number)
        key = b""
        if item.key and index not in unpacked.errors:
            key = item.key.after(names)
            value = dump_by_value(unpacked.values[index])
            rows.append(NewRow(attempt.number, key, value, item.key.list_named_inputs(names)))
        attempts.append(NewAttempt(attempt, key, item.arguments))
    return rows, attempts


def _find_version(store: ResultStore, ours: CodeVersion) -> CodeVersion:
    """Other runs may have used the checkpoint since the submission."""
    for version in store.versions:
        is_same = all(version.parts.get(name, digest) == digest for name, digest in ours.parts.items())
        if is_same and ours.forms[-1] in version.forms:
            return version
    ours.number = max(store.counts, default=0) + 1
    ours.last_run = max((version.last_run for version in store.versions), default=0) + 1
    return ours
