"""Brings a program's progress to dashboards, which have no link to the program itself.

```
 submitter ── item, when it has changed ──► a few peers ── in NODE_STATUS ──► dashboard
 ProgressSender                             ProgressTable                     nodes.program_board
```

Each report is complete, so any one peer suffices and none needs the earlier reports.
"""

from collections.abc import Callable, Iterable, Mapping
from itertools import islice

import msgspec

from zlb.core.call_progress import ProgramProgress
from zlb.core.ids import NodeId
from zlb.core.limits import PROGRESS_PEERS_MAX, SECOND, STATUS_PROGRAMS_MAX
from zlb.protocols.calls.session import PeerSession
from zlb.wire.call_messages import RunProgress
from zlb.wire.status_messages import ProgramLink, ProgramStatus

REPORT_NS = SECOND


class ProgressSender:
    """`read` returns the same report until there is news. `may_read` says which peers may get one."""

    def __init__(
        self, read: Callable[[], ProgramProgress | None], may_read: Callable[[NodeId], bool]
    ) -> None:
        self.read = read
        self._may_read = may_read
        self._sent: dict[PeerSession, ProgramProgress] = {}
        self._due_at = 0

    def on_tick(self, now: int, sessions: Iterable[PeerSession]) -> None:
        if now >= self._due_at:
            self._due_at = now + REPORT_NS
            self.send(sessions)

    def send(self, sessions: Iterable[PeerSession]) -> None:
        if (report := self.read()) is None:
            return
        able = (one for one in sessions if not one.is_detached and self._may_read(one.node))
        sent, self._sent = self._sent, dict.fromkeys(islice(able, PROGRESS_PEERS_MAX), report)
        for session in self._sent:
            if sent.get(session) is not report:
                session.channel.put(RunProgress(report), len(msgspec.msgpack.encode(report)))


class ProgressTable:
    """A peer's latest report of each program that runs there, and of a few that have ended."""

    def __init__(self) -> None:
        self._reports: dict[NodeId, tuple[ProgramProgress, int]] = {}

    def keep(self, now: int, submitter: NodeId, report: ProgramProgress) -> None:
        self._reports.pop(submitter, None)
        self._reports[submitter] = report, now

    def is_running(self, submitter: NodeId, job: str) -> bool:
        jobs = self._reports[submitter][0].jobs if submitter in self._reports else ()
        return any(progress.job == job and progress.state == "running" for progress in jobs)

    def forget_old(self, running: Iterable[NodeId]) -> None:
        keep = set(running)
        for submitter in [node for node in self._reports if node not in keep][:-STATUS_PROGRAMS_MAX]:
            del self._reports[submitter]

    def list_status(self, now: int, links: Mapping[NodeId, ProgramLink]) -> list[ProgramStatus]:
        """`links` has the programs that still have a run. The one that reported last comes first."""
        return [
            ProgramStatus(node, links.get(node, "ended"), max(0, now - at), report)
            for node, (report, at) in reversed(self._reports.items())
        ]
