"""Connects searches with this machine's list of bans, which calls use too.

The list belongs to the submitter, wherever the search is coordinated. It travels with the job's options, and the
coordinator's accusations come back as `WorkerAccused`, directly or through the trackers.
"""

import logging
import shlex
import time
from collections.abc import Iterable
from pathlib import Path

from zlb.core import humanize
from zlb.core.errors import ZlbError
from zlb.core.events import WorkerAccused
from zlb.core.ids import find_machine
from zlb.core.limits import BANS_PER_JOB_MAX
from zlb.kernels import OWN
from zlb.membership.bans import Ban, list_bans, read_bans, read_lifted, save_ban
from zlb.membership.grid_membership import find_grid
from zlb.protocols.membership.admission import fingerprint_of
from zlb.search.request import SearchRequest

log = logging.getLogger("zlb")


def apply_bans(request: SearchRequest) -> SearchRequest:
    """Return the request with this machine's bans. Raise `ZlbError` if their file is damaged."""
    state_dir = request.target.state_dir
    bans = list_bans(state_dir)
    pardoned = [machine for machine in read_lifted(state_dir) if machine not in bans]
    if own := bans.pop(_identify_machine(state_dir), None):
        bans[own.node] = own  # our other peers are still wanted
    banned = list(bans)
    if request.target.trackers and len(banned) > BANS_PER_JOB_MAX:
        log.warning(
            "only the latest %d of %d bans apply to a search at trackers", BANS_PER_JOB_MAX, len(banned)
        )
        banned = banned[-BANS_PER_JOB_MAX:]
    return request.with_options(banned=tuple(banned), pardoned=tuple(pardoned))


def ban_cheat(request: SearchRequest, accusation: WorkerAccused) -> None:
    """Ban the machine of a peer that has failed a check in a search of ours, if that proves it wrong."""
    if accusation.is_browser or not _has_exact_checks(request):
        return
    state_dir = request.target.state_dir
    machine = find_machine(accusation.node)
    try:
        # Reading an old job again must not undo zlb grid unban.
        was_lifted = read_lifted(state_dir).get(machine, 0) > request.options.submitted_wall_ns
        if was_lifted or machine in read_bans(state_dir) or machine == _identify_machine(state_dir):
            return
        why = f"it {accusation.why} in the search {accusation.job}"
        save_ban(state_dir, Ban(accusation.node, why, int(time.time())))
    except ZlbError as error:
        log.warning("the ban ends with this search: %s", error)
        return
    node = humanize.text(accusation.node)
    log.warning(
        "%s is also banned from later jobs, and earlier ones that it worked on may lack hits. "
        "To lift the ban: zlb grid unban %s",
        node,
        shlex.quote(node),
    )


def warn_of_banned_work(request: SearchRequest, workers: Iterable[str]) -> None:
    """A machine may have been banned since it did the work."""
    try:
        bans = read_bans(request.target.state_dir)
    except ZlbError as error:
        log.warning("%s", error)
        return
    if banned := [humanize.text(node) for node in workers if find_machine(node) in bans]:
        log.warning(
            "%s may lack hits, because banned peers searched parts of it: %s",
            request.job.id,
            ", ".join(banned),
        )


def _has_exact_checks(request: SearchRequest) -> bool:
    """An honest machine may have another version of a plug-in kernel or of a named task."""
    return request.job.kernel in OWN


def _identify_machine(state_dir: Path) -> str:
    grid = find_grid(state_dir)
    return "" if grid is None else fingerprint_of(grid.curve.public)
