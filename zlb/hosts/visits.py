"""Runs the same steps on several hosts in parallel. A host that fails is left out of the later steps."""

from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Literal

from zlb.core.errors import ExitCode, ZlbError
from zlb.hosts.dialogue import HostHello, PeerRestart, SetupNote, SetupStep
from zlb.hosts.ssh import SshSession, has_terminal
from zlb.membership.ssh_tunnel import LOGINS_MAX

SETUPS_MAX = 32

OnStep = Callable[[str, str], None]
"""Is told a destination and what begins there, in any thread."""


@dataclass
class HostReport:
    """What has become of one host."""

    destination: str
    outcome: Literal["added", "updated", "unchanged", "unreachable", "removed", "revoked", "failed"] = (
        "failed"
    )
    host: str = ""
    name: str = ""
    """Its host name, and its name as a member."""
    python: str = ""
    restart: PeerRestart | None = None
    is_tracker: bool = False
    """Whether it runs a member of the grid's cluster."""
    error: ZlbError | None = None
    notes: list[str] = field(default_factory=list)


class HostVisit:
    """The connection with one host, and its report."""

    def __init__(self, destination: str, on_step: OnStep) -> None:
        self.report = HostReport(destination)
        self._on_step = on_step
        self._session: SshSession | None = None

    @property
    def session(self) -> SshSession:
        assert self._session is not None, "steps run only while it is connected"
        return self._session

    def say(self, text: str) -> None:
        self._on_step(self.report.destination, text)

    def connect(self) -> None:
        self.say("connecting")
        self._session = SshSession(self.report.destination, self._on_remark)
        self._session.start_bootstrap()
        self.report.host = self._session.receive(HostHello).host

    def attempt(self, step: Callable[[HostVisit], None]) -> None:
        try:
            step(self)
        except ZlbError as error:
            self._fail(error)
        except OSError as error:
            self._fail(ZlbError(str(error), ExitCode.FAILED))

    def abort(self) -> None:
        if self._session is not None:
            self._session.abort()

    def close(self) -> None:
        if self._session is not None:
            self._session.close()

    def _fail(self, error: ZlbError) -> None:
        self.report.outcome = "failed"
        self.report.error = error
        self.say("failed")

    def _on_remark(self, remark: SetupStep | SetupNote) -> None:
        if isinstance(remark, SetupNote):
            self.report.notes.append(remark.text)
        else:
            self.say(remark.text)


def run_step(
    visits: Sequence[HostVisit], step: Callable[[HostVisit], None], at_once: int = SETUPS_MAX
) -> None:
    """Run `step` in a thread for each host that has not failed, and wait for all."""
    with ThreadPoolExecutor(at_once, "host") as pool:
        try:
            attempts = [pool.submit(visit.attempt, step) for visit in visits if visit.report.error is None]
            for attempt in attempts:
                attempt.result()
        except BaseException:  # such as Ctrl-C; the threads end when their ssh does
            pool.shutdown(wait=False, cancel_futures=True)
            for visit in visits:
                visit.abort()
            raise


@contextmanager
def visit_hosts(destinations: Sequence[str], on_step: OnStep) -> Iterator[list[HostVisit]]:
    """Log in to all hosts. On a terminal they take turns, because ssh may ask for a password or about a host key."""
    visits = [HostVisit(destination, on_step) for destination in destinations]
    try:
        run_step(visits, HostVisit.connect, 1 if has_terminal() else LOGINS_MAX)
        yield visits
    finally:
        for visit in visits:
            visit.close()
