"""The link to a job folder of release 0.4.0."""

from zlb.jobs import keeper_disk
from zlb.jobs.submitter.keeper_link import KeeperLink, KeptPage, PageReply


class Format1Link(KeeperLink):
    """The link to a folder of format 1. Its results are read as deliveries, and stay until the job is released."""

    deletes_collected = False

    def read_pages(self, after: int, timeout_s: float | None) -> PageReply | None:
        from zlb.jobs.older.format_1 import decode_delivery

        reply = self._await(self.submit(keeper_disk.read_deliveries, after), timeout_s)
        if reply is None:
            return None
        pages = [KeptPage(position, [decode_delivery(record)]) for position, record in reply.deliveries]
        return PageReply(reply.summary, pages)
