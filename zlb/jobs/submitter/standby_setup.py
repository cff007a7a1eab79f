"""The part of a submission that gives a job its standby."""

from collections.abc import Iterator
from concurrent.futures import wait
from contextlib import contextmanager

import msgspec
from msgspec.structs import replace

from zlb.calls.runners import upload_progress
from zlb.core.errors import ZlbError
from zlb.core.grid_errors import JobFailed
from zlb.jobs import keeper_disk
from zlb.jobs.control import sign_pair
from zlb.jobs.folder import JobFolder, JobRecord, Partner
from zlb.jobs.standby.inputs import copy_inputs
from zlb.jobs.submitter.keeper_link import KeeperLink, open_calls
from zlb.membership.grid_target import GridTarget
from zlb.protocols.jobs.life import JobControl, PairControl


class StandbySetup:
    """The standby of a new job. `holders` are the keeper and the standby. Methods raise `ZlbError`."""

    def __init__(self, folder: JobFolder, target: GridTarget, holders: tuple[Partner, ...]) -> None:
        self._holders = holders
        self._grants = sign_pair(folder, holders)
        self.keeper_grant = self._grants[0].run
        standby = holders[1]
        calls = open_calls(standby.machine, target.endpoints, target.state_dir)
        self.link = KeeperLink(calls, standby.state_dir, folder.job)

    def copy_inputs(self) -> None:
        """Return once the standby has all that was uploaded to the keeper."""
        source = msgspec.msgpack.encode((self._holders[0], self._grants[1].mirror))
        with self._explain_errors():
            self.link.submit(keeper_disk.begin_job).result()
            copying = self.link.submit(copy_inputs, source)
            if wait([copying], upload_progress.FIRST_LINE_S).not_done:
                upload_progress.log.warning("the standby %s is still copying the job", self._holders[1].host)
            copying.result()

    def commit(self, keeper_link: KeeperLink, record: JobRecord) -> None:
        """Make both folders a job, the standby's first. If this process then dies, the standby runs it."""
        with self._explain_errors():
            self._commit_side(self.link, record, 1)
        self._commit_side(keeper_link, record, 0)

    def _commit_side(self, link: KeeperLink, record: JobRecord, side: int) -> None:
        first = replace(record.first_summary, keeper=self._holders[side].host)
        grants = self._grants[side]
        pair = PairControl(side, grants.mirror, self._grants[1 - side])
        record = replace(record, first_summary=first, partner=self._holders[1 - side])
        link.commit(record, JobControl(grant=grants.run, pair=pair))

    @contextmanager
    def _explain_errors(self) -> Iterator[None]:
        try:
            yield
        except (OSError, ZlbError) as error:
            why = getattr(error, "strerror", None) or error
            raise JobFailed(
                f"the job cannot be copied to its standby, {self._holders[1].host}: {why}"
            ) from None
