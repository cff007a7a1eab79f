"""Makes one offer of the searches that browsers may join through `zlb web`, hashes and detached kernel files alike.

It is made anew every second from the state of the jobs, so a search that is reopened is offered again.
"""

import asyncio
import logging
import time
from collections.abc import Collection, Mapping

from zlb.browsers.offer import Offer, OfferedWork
from zlb.browsers.offered_job import OfferedJob
from zlb.browsers.relay import Relay
from zlb.browsers.sessions import Lender
from zlb.core.errors import ZlbError
from zlb.core.held_searches import SENT, is_held
from zlb.jobs.folder import JobFolder
from zlb.jobs.stored.map_files import read_plan
from zlb.kernels.hashes.functions.registry import HASHES
from zlb.nodes.dashboard import MINING, Observation
from zlb.protocols.tracker.commands import ENDED_EARLY
from zlb.protocols.tracker.job_state import State
from zlb.web.grid_link import GridLink
from zlb.web.snapshot import GridSnapshot, Row

ENDED_SHOWN = 3
FINDING_S = 5.0
"""How long a new server takes to hear of all jobs."""
NOT_KEPT_HERE = "its kernel is on another machine"
UNCHECKED = "their results could not be checked"
REMEDIES = {
    UNCHECKED: "it is checked by quorum, or not at all",
    NOT_KEPT_HERE: "offer it on its keeper, which zlb status names. In a closed grid, only the owner's machine may: "
    "to move it there, start its peer, cancel the search, and run zlb retry with --algo",
}

log = logging.getLogger("zlb")


class GridOffers:
    """The offers of one `zlb web`. `named` are those of `--offer`, and `hashes` lends all hash searches.

    It keeps `listed` current, for the next server at this address. Use it from the event loop.
    """

    def __init__(self, grid: GridLink, hashes: Lender, named: Collection[str], listed: set[str]) -> None:
        self._grid = grid
        self._hashes = hashes
        self._named = [job for job in named if job != MINING]
        self._relays: dict[str, Relay] = {}
        """For the open searches that this machine keeps, and that were submitted with `--lend`."""
        self._listed = listed
        """The jobs of the last offer. One that was offered by default stays when its coordinator is gone."""
        self._warned: set[str] = set()
        self._began_at = time.monotonic()

    async def poll_relays(self) -> None:
        offered = [relay for job, relay in self._relays.items() if self._grid.node.offers.get(job)]
        await asyncio.gather(*(relay.poll() for relay in offered))

    def update(self, seen: Observation, snapshot: GridSnapshot) -> Offer:
        """This also sets `offered` in the rows of detached kernel files."""
        choices = self._grid.node.offers
        searches = {row["job"]: row for row in snapshot.jobs if not row["calls"]}
        folders = {line.job: line.folder for line in self._grid.tracked.jobs if is_held(line.kernel)}
        obstacles = {job: self._find_obstacle(row, seen, folders) for job, row in searches.items()}
        self._relays = {job: relay for job, relay in self._relays.items() if obstacles.get(job) == ""}
        for job in self._relays:
            searches[job]["offered"] = choices.get(job, False)
        works = {
            job: self._describe(row, obstacles[job])
            for job, row in searches.items()
            if choices.get(job, row["offered"] or (job in self._listed and self._grid.node.offers_by_default))
        }
        self._warn_of_named(works)
        ended = [job for job, work in works.items() if work.job.state is State.ENDED]
        for job in ended[:-ENDED_SHOWN]:
            del works[job]
        self._listed -= set(self._listed if self._has_heard_all() else searches)
        self._listed.update(works)
        is_mining = choices.get(MINING, False)
        if is_mining:
            state = State.RUNNING if snapshot.mining else State.WAITING
            works[MINING] = OfferedWork(OfferedJob("Bitcoin mining", "sha256d", state=state), self._hashes)
        return Offer(tuple(works.values()), is_mining, self._grid.node.offers_by_default, self._hashes)

    def _describe(self, row: Row, obstacle: str | None) -> OfferedWork:
        lender: Lender | None = None
        relay = self._relays.get(row["job"])
        if relay is not None and relay.reported is not None:
            lender = relay
            obstacle = relay.reported.obstacle
        elif relay is None and row["offered"]:
            lender = self._hashes
        job = OfferedJob(
            name=row["name"] or row["job"],
            kernel=row["kernel"].removeprefix(SENT),
            obstacle=obstacle or "",
            state=State(row["state"]),
            own_code=is_held(row["kernel"]),
            has_ended_early=row["status"] in ENDED_EARLY,
        )
        return OfferedWork(job, lender)

    def _find_obstacle(self, row: Row, seen: Observation, folders: Mapping[str, str]) -> str | None:
        """Return why browsers cannot join a search, if so; None if it has ended."""
        job = row["job"]
        if row["state"] == State.ENDED:
            return None
        if is_held(row["kernel"]):
            return self._open_relay(job, folders.get(job, ""))
        if row["kernel"] not in HASHES:
            return "they run only built-in hashes and detached kernel files"
        if job in seen.jobs and job not in seen.offered:
            return UNCHECKED
        return ""

    def _open_relay(self, job: str, folder_id: str) -> str:
        """Return why that is impossible. A retry may have put another kernel into a new folder."""
        if job in self._relays and self._relays[job].folder.job == folder_id:
            return ""
        try:
            folder = JobFolder.locate(self._grid.target.state_dir, folder_id)
        except ValueError:  # an id that another client has chosen
            return NOT_KEPT_HERE
        if not folder.exists():
            return NOT_KEPT_HERE
        try:
            record = folder.read_record()
            if record.keeper:
                return NOT_KEPT_HERE
            if not read_plan(folder.path, record.store_format).rules.lends:
                return "it was submitted without --lend"
        except (OSError, ZlbError) as error:
            if self._grid.node.offers.get(job):
                self._warn(job, str(error))
            return "its keeper cannot read it"
        self._relays[job] = Relay(folder)
        return ""

    def _has_heard_all(self) -> bool:
        return time.monotonic() - self._began_at > FINDING_S and not self._grid.tracked.error

    def _warn_of_named(self, works: dict[str, OfferedWork]) -> None:
        """Tell the owner once if a job of `--offer` gives browsers nothing to do at the start."""
        has_heard_all = self._has_heard_all()
        for job in list(self._named):
            work = works.get(job)
            is_withdrawn = self._grid.node.offers.get(job) is False
            if work is None and not (has_heard_all or is_withdrawn):
                continue
            self._named.remove(job)
            if is_withdrawn:
                self._warn(job, "it was withdrawn on the dashboard, so only that can offer it again")
            elif work is None:
                self._warn(job, "the grid has no such search; zlb jobs lists them")
            elif work.job.state is State.ENDED:
                self._warn(job, "it has ended")
            elif why := work.job.obstacle:
                self._warn(job, REMEDIES.get(why, why))

    def _warn(self, job: str, why: str) -> None:
        if job not in self._warned:
            self._warned.add(job)
            log.warning("browsers cannot join %s: %s", job, why)
