"""Answers peers' requests for software in the submitter's place. `submitter/job_software.py` fills a job with it."""

import logging
import os
from collections.abc import Callable
from functools import cached_property
from typing import TYPE_CHECKING

from zlb.calls.exchange.virtual_environment import VirtualEnvironment
from zlb.calls.runners.software_answers import OwnSoftware, PackageGone
from zlb.core.grid_errors import InstallFailed
from zlb.core.software import PACKAGE, Platform, Wanted
from zlb.jobs.stored.formats import SOFTWARE, BlobPlace, StoredPlan
from zlb.software.supply import read_version
from zlb.store.blobs import Blob
from zlb.wire.call_batches import PackageOrigin

if TYPE_CHECKING:
    from zlb.software.parts import LocalCopies

NOT_CARRIED = (
    "this machine lacks the files that you had installed when you submitted the job, "
    "and the job does not carry them: submit it again while this machine is on"
)


class CarriedSoftware:
    """The software of a stored job. `find` is a `FindSoftware`.

    A peer that joins later may lack more than the job carries. It gets this machine's own copy, if there is one.
    """

    def __init__(self, plan: StoredPlan, open_blob: Callable[[BlobPlace], Blob]) -> None:
        self._origin = plan.setup.package_origin
        self._open_blob = open_blob
        self._answers: dict[Wanted, BlobPlace | Blob | str] = dict(plan.unsupplied)
        """A place becomes a blob when it is first needed."""
        self._answers.update(zip(plan.supplied, plan.setup_blobs.get(SOFTWARE, ()), strict=True))

    def find(self, wanted: Wanted) -> Blob | str:
        if wanted in self._answers:
            return self._open(wanted)
        if older := [carried for carried in self._answers if _also_serves(carried, wanted)]:
            return self._open(max(older, key=lambda carried: read_version(carried.platform)))
        copy = self._copies.find(wanted)
        if isinstance(copy, str):
            logging.getLogger("zlb").debug("this machine has no copy of %s: %s", wanted, copy)
            if wanted.kind.rpartition(".")[2] == PACKAGE:
                raise PackageGone(NOT_CARRIED)
            raise InstallFailed(NOT_CARRIED)
        return copy

    def _open(self, wanted: Wanted) -> Blob | str:
        answer = self._answers[wanted]
        if isinstance(answer, BlobPlace):
            answer = self._answers[wanted] = self._open_blob(answer)
        return answer

    @cached_property
    def _copies(self) -> OwnSoftware:
        copies = open_copies(self._origin)
        for wanted in self._answers:
            if wanted.platform and isinstance(answer := self._open(wanted), Blob):
                copies.add_description(wanted, answer)
        return OwnSoftware(copies.providers)


def open_copies(origin: PackageOrigin | None) -> LocalCopies:
    """Return what a keeper on this machine can supply by itself."""
    from zlb.software.parts import LocalCopies

    prefix = os.fsdecode(origin.prefix) if origin else ""
    environment = VirtualEnvironment.read(prefix) if prefix else None
    return LocalCopies(environment.list_sites() if environment else ())


def _also_serves(carried: Wanted, wanted: Wanted) -> bool:
    """What runs with one version of glibc or macOS also runs with a later one."""
    old = carried.platform
    new = wanted.platform
    if not (old and new and old.version):
        return False
    is_alike = carried == Wanted(wanted.kind, wanted.name, Platform(new.system, new.machine, old.version))
    return is_alike and read_version(old) <= read_version(new)
