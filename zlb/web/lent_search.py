"""Lets browsers join the search of `zlb-submit --lend`, wherever that is coordinated."""

import hashlib
import logging
from contextlib import AsyncExitStack
from functools import partial

from msgspec.structs import replace

from zlb.api.kernel_machines import open_command_desk
from zlb.browsers.credit import CreditBook
from zlb.browsers.desks import Desk, HashDesk, KernelDesk, UnusableDesk
from zlb.browsers.offered_job import OfferedJob
from zlb.browsers.server import LendingServer
from zlb.browsers.sessions import SearchLender
from zlb.browsers.tab_runs import TabRuns
from zlb.browsers.tabs import Tabs
from zlb.kernels.function_kernel import FunctionKernel
from zlb.kernels.functions.plain_search import list_missing_packages
from zlb.protocols.tracker.job_state import State
from zlb.search.copies.kernel_code import UNKNOWN
from zlb.search.copies.kernel_digests import digest_kernel
from zlb.search.kernel_runs import Accuse, KernelRuns
from zlb.search.request import SearchRequest
from zlb.web.grid_link import GridLink
from zlb.web.snapshot import decide_reported
from zlb.web.volunteers import FIRST_RATES, VolunteerRuns

LINK_FAILED = "browsers can no longer join, because their link to the grid has failed"

log = logging.getLogger("zlb")


def describe_job(request: SearchRequest) -> OfferedJob:
    return OfferedJob(request.name or request.job.id, request.job.kernel, own_code=not request.hashes)


def name_subject(request: SearchRequest) -> str:
    """Return a digest of what visitors can read. A link is kept only for a search that shows them nothing new."""
    parts = (request.code or digest_kernel(request.kernel)).digest_instructions()
    if UNKNOWN in parts.values():
        return request.job.id
    readable = request.job.kernel, request.job.params, sorted(parts.items())
    return hashlib.sha256(ascii(readable).encode()).hexdigest()


def lend(server: LendingServer, request: SearchRequest) -> SearchRequest:
    """Return the request with its browsers. On peers, this machine must have the right to lend."""
    request = request._replace(lend_url=server.url)
    if not request.target.endpoints:
        return request.with_options(lends=True)._replace(add_tabs=partial(_add_tabs, server, request))
    server.open_lender(partial(_join_grid, request))
    return request


def _add_tabs(server: LendingServer, request: SearchRequest, home: KernelRuns, accuse: Accuse) -> TabRuns:
    runs = TabRuns(home, _open_desk(request), accuse, confirms=request.options.confirms_volunteers)
    server.lend(Tabs(runs, request.job.id, describe_job(request)))
    return runs


def _open_desk(request: SearchRequest) -> Desk:
    if request.hashes:
        return HashDesk(request.job.kernel, request.job.params)
    assert isinstance(request.kernel, FunctionKernel)
    if missing := list_missing_packages():
        return UnusableDesk(f"compiling needs {' and '.join(missing)}")
    try:
        return KernelDesk(open_command_desk(request))
    except (TypeError, OSError, MemoryError) as error:  # it cannot be pickled, or the pickle has no room
        return UnusableDesk(f"a worker process cannot get the kernel: {error}")


class OneJobVolunteers(VolunteerRuns, SearchLender):
    """Browsers that lease a hash search from its coordinator, as those of `zlb web` do."""

    def __init__(self, grid: GridLink, request: SearchRequest) -> None:
        super().__init__(grid)
        self._job_id = request.job.id
        self._job = describe_job(request)

    async def follow(self, book: CreditBook) -> OfferedJob:
        if self._grid.target.trackers:
            await self._grid.poll_trackers()  # which dials their peers
        seen = await self._grid.observe()
        self.refresh(seen, book)
        report = seen.jobs.get(self._job_id)
        return replace(
            self._job, state=decide_reported(report.to_line(0), report).state if report else State.WAITING
        )


async def _join_grid(request: SearchRequest, stack: AsyncExitStack) -> OneJobVolunteers:
    grid = GridLink(request.target, FIRST_RATES)
    grid.node.offers = {request.job.id: True}
    volunteers = OneJobVolunteers(grid, request)
    grid.start(volunteers, volunteers.on_event, partial(log.warning, LINK_FAILED))
    stack.callback(grid.close)
    return volunteers
