"""Turns a scan into the manifest and the blobs in which a project travels."""

import os
import stat
from collections.abc import Iterable, Sequence
from functools import cached_property

from zlb.core import limits
from zlb.store.blobs import Blob, intern
from zlb.store.digests import SHA256, hash_bytes
from zlb.store.signature_trust import SignatureTrust
from zlb.store.versions import sign_file
from zlb.workspace.inputs.file_batches import FoundFile, InputBatch, make_batches
from zlb.workspace.inputs.file_blobs import open_with_trust
from zlb.workspace.manifest import FileEntry, ManifestRules, pack_manifest
from zlb.workspace.parts import is_outside
from zlb.workspace.project.definition import ProjectError
from zlb.workspace.project.scan import ProjectScan

VERSION_BYTES = 12
STORED_DIGEST_BYTES = 16


def hash_link(target: str) -> bytes:
    return hash_bytes(b"link " + os.fsencode(target), SHA256)


class ProjectSnapshot:
    """The contents of a project at one time, with the files that the user has `added` on top of the scan.

    It has no blobs until `load`.
    """

    def __init__(self, scan: ProjectScan, added: Iterable[FoundFile], rules: ManifestRules) -> None:
        self.rules = rules
        self._links = dict(scan.links)
        self._directories = dict(scan.directories)
        folder = os.path.join(scan.root, "")
        files = {name: (folder + name, name, status) for name, status in scan.files.items()}
        for name in filter(is_outside, scan.files if scan.parts.others else ()):
            files[name] = scan.parts.locate(name), name, scan.files[name]
        for path, name, status in added:
            self._links.pop(name, None)
            if not stat.S_ISDIR(status.st_mode):
                files[name] = path, name, status
            elif name:
                self._directories[name] = status
        self._files = {name: files[name] for name in sorted(files)}
        self._signatures = {name: sign_file(status) for _, name, status in files.values()}
        self._trust: dict[str, SignatureTrust] = {}
        """How long each signature vouches for the contents that `load` has read."""
        self._batches: list[InputBatch] = []
        self._lazy: dict[str, Blob] = {}
        """The large files, which are read when a machine needs them."""
        self.blobs: tuple[Blob, ...] = ()
        """The manifest, and then the contents."""

    def load(self, earlier: ProjectSnapshot | None) -> ProjectSnapshot:
        """Return `earlier` if it has the same contents, and otherwise this one. Raise `OSError` or `ProjectError`."""
        twin = earlier if earlier and earlier._outline == self._outline else None
        if twin and all(trust >= SignatureTrust.THIS_PROGRAM for trust in twin._trust.values()):
            return twin
        self._read()
        contents = *(batch.blob for batch in self._batches), *self._lazy.values()
        numbers = {blob: number for number, blob in enumerate(dict.fromkeys(contents), 1)}
        if twin and twin._contents == self._contents:
            twin._trust = self._trust
            return twin
        if len(numbers) > limits.CALL_FILE_BLOBS_MAX:
            raise ProjectError(
                f"cannot send more than {limits.CALL_FILE_BLOBS_MAX:,} large files with a project"
            )
        self.blobs = intern(pack_manifest(self._list_entries(numbers), (), self.rules)), *numbers
        return self

    @property
    def _outline(self) -> object:
        """It lacks the times of directories, which also change with entries that are left out."""
        modes = {name: status.st_mode for name, status in self._directories.items()}
        return self.rules, self._signatures, self._links, modes

    @property
    def _contents(self) -> object:
        return [(batch.names, batch.sizes, batch.blob) for batch in self._batches], self._lazy

    def _read(self) -> None:
        """Large files are copied too as far as a budget allows, the newest first: a log may still be growing."""
        small: list[FoundFile] = []
        large: list[FoundFile] = []
        for path, name, status in self._files.values():
            group = large if status.st_size > limits.READ_FILE_BYTES_MAX else small
            group.append((path, name, status))
        self._batches = make_batches(small)
        budget = limits.PROJECT_COPIED_BYTES_MAX
        for path, name, status in sorted(large, key=lambda file: -file[2].st_mtime_ns):
            if status.st_size <= min(budget, limits.PROJECT_COPIED_FILE_BYTES_MAX):
                budget -= status.st_size
                self._batches += make_batches([(path, name, status)])
            else:
                self._lazy[name], self._trust[name] = open_with_trust(path)
        for batch in self._batches:
            self._trust.update(zip(batch.names, batch.trust, strict=True))

    def _list_entries(self, numbers: dict[Blob, int]) -> list[FileEntry]:
        entries = [FileEntry(name, link=target) for name, target in self._links.items()]
        for name, status in self._directories.items():
            entries.append(FileEntry(name, status.st_mode & 0o777, status.st_mtime_ns))
        if self.rules.workdir and self.rules.workdir not in self._directories:  # it lies in an ignored one
            entries.append(FileEntry(self.rules.workdir))
        versions = self._find_versions()
        for name, blob in self._lazy.items():
            entries.append(self._describe_file(name, versions[name], numbers[blob], 0, blob.size))
        for batch in self._batches:
            offset = 0
            for name, size in zip(batch.names, batch.sizes, strict=True):
                entries.append(self._describe_file(name, versions[name], numbers[batch.blob], offset, size))
                offset += size
        return entries

    def _find_versions(self) -> dict[str, bytes]:
        """Return what tells a worker whether the copy of a file that an earlier run has left will do.

        A signature serves where it can, so that a run on this machine hashes no large file.
        """
        lasting = {name for name, trust in self._trust.items() if trust is SignatureTrust.LASTING}
        versions = {name: blob.digest for name, blob in self._lazy.items() if name not in lasting}
        for batch in self._batches:
            if not lasting.issuperset(batch.names):
                versions.update(zip(batch.names, batch.list_digests(), strict=True))
        for name in lasting:
            versions[name] = hash(self._signatures[name]).to_bytes(
                8, signed=True
            )  # integers hash alike in all runs
        return versions

    def _describe_file(self, name: str, version: bytes, number: int, offset: int, size: int) -> FileEntry:
        _, _, status = self._files[name]
        mode = status.st_mode & 0o777
        return FileEntry(
            name, mode, status.st_mtime_ns, number, offset, size, version=version[:VERSION_BYTES]
        )

    def list_links(self) -> list[str]:
        return list(self._links)

    def list_files(self) -> Sequence[tuple[str, os.stat_result]]:
        """Return the path of each regular file on this machine, with the status that it had."""
        return [(path, status) for path, _, status in self._files.values()]

    @cached_property
    def digests(self) -> dict[str, str]:
        """What a checkpoint stores of each file and link, by name. Raise `OSError`."""
        digests = {name: hash_link(target) for name, target in self._links.items()}
        digests |= {name: blob.find_digest(SHA256) for name, blob in self._lazy.items()}
        for batch in self._batches:
            digests.update(zip(batch.names, batch.list_digests(), strict=True))
        return {name: digest[:STORED_DIGEST_BYTES].hex() for name, digest in digests.items()}
