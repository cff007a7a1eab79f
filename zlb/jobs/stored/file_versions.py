"""What the user's files were at some time, so that a later process can tell whether they have changed."""

import fnmatch
import glob
import os
import re
import stat
import sys
from bisect import bisect_left
from collections.abc import Iterator
from typing import NamedTuple

from zlb.store.digests import BLAKE3, SHA256, SHA256_BYTES, DigestFunction, hash_file
from zlb.store.versions import format_output
from zlb.workspace.places import to_local


class FileVersion(NamedTuple):
    """A version of a file, in the terms of a checkpoint's outputs. The digest is empty if the file was not read."""

    signature: str
    digest: str = ""

    @classmethod
    def from_status(cls, status: os.stat_result, digest: str = "") -> FileVersion:
        return cls(format_output(status), digest)

    @property
    def function(self) -> DigestFunction:
        """What has made its digest: SHA-256 if that was for a checkpoint, or for a folder before format 4."""
        return SHA256 if len(self.digest) == 2 * SHA256_BYTES else BLAKE3

    def matches(self, status: os.stat_result) -> bool:
        """Return whether the file is untouched. If it is not, its contents may still be the same."""
        return self.signature == format_output(status)


def digest_entry(path: str, status: os.stat_result, function: DigestFunction = BLAKE3) -> str:
    """Return the digest of a file or of a link itself; an empty one for anything else."""
    if stat.S_ISLNK(status.st_mode):
        return f"link {os.fsencode(os.readlink(path)).hex()}"
    return hash_file(path, function).hex() if stat.S_ISREG(status.st_mode) else ""


class ExistingFiles:
    """The files that output patterns name. Each item may have its own pattern, so a directory is listed only once."""

    def __init__(self, directory: str) -> None:
        self._directory = directory
        self._listings: dict[str, list[tuple[str, str]]] = {}
        """By the pattern of some directories: the name and the path of each entry in them, sorted."""

    def list_matches(self, pattern: str) -> Iterator[str]:
        """Yield their paths, including those in directories that the pattern names."""
        for name in self._match(to_local(pattern)):
            path = os.path.join(self._directory, name)
            if not os.path.isdir(path):
                yield path
            for parent, _, names in os.walk(path):
                yield from (os.path.join(parent, name) for name in names)

    def _match(self, pattern: str) -> Iterator[str]:
        if not glob.has_magic(pattern) or pattern.endswith("**"):
            return self._glob(pattern)
        parents, last = os.path.split(pattern)
        if parents not in self._listings:
            paths = self._glob(os.path.join(parents, "*"))
            self._listings[parents] = sorted((os.path.basename(path), path) for path in paths)
        listing = self._listings[parents]
        prefix = re.split(r"[*?[]", last)[0]
        start = bisect_left(listing, (prefix,))
        stop = bisect_left(listing, (prefix + chr(sys.maxunicode),))
        return (path for name, path in listing[start:stop] if fnmatch.fnmatchcase(name, last))

    def _glob(self, pattern: str) -> Iterator[str]:
        return glob.iglob(pattern, root_dir=self._directory, recursive=True, include_hidden=True)
