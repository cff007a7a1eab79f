"""What a server offers to browsers. The page shows it to visitors, and the dispatcher chooses from it."""

from typing import NamedTuple

from zlb.browsers.offered_job import OfferedJob
from zlb.browsers.sessions import Lender
from zlb.protocols.tracker.job_state import State


class OfferedWork(NamedTuple):
    """A search, and the lender that gives out its slices. There is none while nobody coordinates the search."""

    job: OfferedJob
    lender: Lender | None = None

    @property
    def has_slices(self) -> bool:
        """A search that waits may be waiting for workers."""
        return (
            self.lender is not None
            and self.job.state in (State.RUNNING, State.WAITING)
            and not self.job.obstacle
        )


class Offer(NamedTuple):
    """All that is offered at one moment."""

    works: tuple[OfferedWork, ...] = ()
    mining: bool = False
    takes_more: bool = False
    """Whether searches that begin later are offered by themselves."""
    lobby: Lender | None = None
    """The lender of the tabs for which there is no work. It must not give out a user's kernel."""
