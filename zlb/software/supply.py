"""The two ends of a request for software. Whoever connects them moves the files."""

import os
import platform
import re
import threading
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from zlb.core.errors import ZlbError
from zlb.core.software import Platform, Wanted

Answer = Path | str
"""A file that the receiver only reads, or the reason why there is none."""
Provider = Callable[[Wanted, Path], Path]
"""Answers one kind of request, which is untrusted, and may write into the given new directory.

It raises `OSError`, `ValueError` or `ZlbError` with the reason, or `InstallFailed` if the machine must run no items.
"""


class GoneReason(str):
    """An `Answer` for a package whose files no machine of the run has any more. No namesake may replace it."""

    __slots__ = ()


class SubmitterLink(NamedTuple):
    """How a machine reaches the submitter. The thread that prepares a run's software calls these."""

    fetch: Callable[[Sequence[Wanted]], Sequence[Answer]]
    """Blocks until each has its answer. Raises `InstallFailed` if the run ends first."""
    announce: Callable[[Sequence[str], int], None]
    """Tells the user the names of what is about to be installed, and its bytes."""
    warn: Callable[[str], None]


class SoftwareSupplier:
    """The submitter's end, with a provider for each kind. Any thread may call it, and each answer is made once."""

    def __init__(self, providers: Mapping[str, Provider], folder: Path) -> None:
        """The caller removes `folder` after the run."""
        self._providers = providers
        self._folder = folder
        self._answers: dict[Wanted, Answer] = {}
        self._lock = threading.Lock()

    def provide(self, wanted: Sequence[Wanted]) -> list[Answer]:
        """Return an answer for each. This can take minutes. Raise `InstallFailed`."""
        for one in wanted:
            with self._lock:
                if one not in self._answers:
                    self._answers[one] = self._make_answer(one)
        return [self._answers[one] for one in wanted]

    def count_written(self) -> int:
        """Return the bytes that providers have written so far, also of an answer that is being made."""
        size = 0
        for path in self._folder.glob("*/*"):
            with suppress(FileNotFoundError):  # a provider's draft
                size += path.lstat().st_size
        return size

    def _make_answer(self, wanted: Wanted) -> Answer:
        if wanted.kind not in self._providers:
            return f"the run has no software of the kind {wanted.kind}"
        folder = self._folder / str(len(self._answers))
        try:
            folder.mkdir(0o700, parents=True)
            return self._providers[wanted.kind](wanted, folder)
        except (OSError, ValueError, ZlbError) as error:
            return str(error)


def read_platform() -> Platform:
    version = platform.mac_ver()[0]
    with suppress(AttributeError, OSError, ValueError):  # only glibc knows this name
        version = (getattr(os, "confstr")("CS_GNU_LIBC_VERSION") or "").removeprefix("glibc ")  # noqa: B009
    return Platform(platform.system(), platform.machine(), version)


def read_version(target: Platform | None) -> list[int]:
    """Return the numbers of its version, for comparisons."""
    return list(map(int, re.findall(r"\d+", target.version))) if target else []
