"""The link to a job folder of release 0.4.0, and the choice between that and today's."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from zlb.jobs import keeper_disk
from zlb.jobs.folder import JobRecord
from zlb.jobs.submitter.keeper_link import KeeperLink, KeptPage, LocalCalls, PageReply
from zlb.protocols.jobs.life import JobControl

if TYPE_CHECKING:
    from zlb.calls.runners.machine_calls import MachineCalls


class Format1Link(KeeperLink):
    """The link to a folder of format 1. Its keeper may have release 0.4.0, so it makes only calls that this knows."""

    deletes_collected = False

    def commit(self, record: JobRecord, control: JobControl) -> None:
        from zlb.jobs.stored.format_1 import copy_for_old

        old_record = copy_for_old(record, "zlb.jobs.folder:JobRecord")
        old_control = copy_for_old(control, "zlb.jobs.folder:JobControl")
        self.submit(keeper_disk.commit_job, old_record, old_control).result()

    def read_pages(self, after: int, timeout_s: float | None) -> PageReply | None:
        from zlb.jobs.stored.format_1 import decode_delivery

        reply = self._await(self.submit(keeper_disk.read_deliveries, after), timeout_s)
        if reply is None:
            return None
        pages = [KeptPage(position, [decode_delivery(record)]) for position, record in reply.deliveries]
        return PageReply(reply.summary, pages)


def open_link(
    calls: LocalCalls | MachineCalls,
    keeper_state_dir: str,
    job: str,
    store_format: int,
    on_delay: Callable[[], None] | None = None,
) -> KeeperLink:
    kind = Format1Link if store_format == 1 else KeeperLink
    return kind(calls, keeper_state_dir, job, on_delay)
