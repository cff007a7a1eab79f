"""`zlb grid remove` on the owner's machine: stops the peers of added hosts, deletes their files, and revokes them."""

from collections.abc import Sequence
from functools import partial
from pathlib import Path

from zlb.core.errors import ExitCode, ZlbError
from zlb.core.machine_names import resolve_machine
from zlb.hosts.checking import find_down
from zlb.hosts.dialogue import HostDone, HostOrder, UnreleasedJob, UnreleasedJobs, name_folder, name_grid
from zlb.hosts.ssh import require_ssh
from zlb.hosts.tracker_hosts import MajorityAtStake, TrackerRemoval
from zlb.hosts.visits import HostReport, HostVisit, OnStep, run_step, visit_hosts
from zlb.jobs.folder import JobFolder
from zlb.jobs.stored.file_names import JOURNAL
from zlb.jobs.submitter.collected import is_uncollected
from zlb.membership import grid_owner
from zlb.membership.added_hosts import AddedHost, forget_host, read_hosts
from zlb.membership.grid_membership import GridMembership
from zlb.membership.member_list import find_grid_key


def remove_hosts(
    grid: GridMembership, names: Sequence[str], force: bool, on_step: OnStep
) -> list[HostReport]:
    """With `force`, give up uncollected results, and revoke hosts that cannot be cleaned up.

    Raise `ZlbError`, before anything is changed, if a name is not that of an added host.
    """
    find_grid_key(grid.state_dir)
    hosts = list(dict.fromkeys(find_host(grid, name) for name in names))
    require_ssh()
    trackers = TrackerRemoval(grid, hosts, force)
    with visit_hosts([host.destination for host in hosts], on_step) as visits:
        visited = dict(zip(visits, hosts, strict=True))
        if force:  # first those that are down, without which the others have a majority again
            _release_failed(trackers, visited)
        run_step(visits, lambda visit: _uninstall(grid, visit, visited[visit], force, trackers))
        if force:
            _release_failed(trackers, visited)
    for visit, host in visited.items():
        report = visit.report
        report.host = host.host
        report.name = host.name
        if isinstance(report.error, MajorityAtStake):
            report.notes.append("it was not removed")
        elif report.error is not None and force:
            report.notes.append(
                f"its peer, and its files in ~/.local/share/zlb-hosts, remain: {report.error}"
            )
            report.outcome = "revoked"
            report.error = None
        elif report.error is not None:
            report.notes.append("it was not removed; --force removes it anyway")
    _revoke(grid, {visit: host for visit, host in visited.items() if visit.report.error is None})
    return [visit.report for visit in visits]


def find_host(grid: GridMembership, name: str) -> AddedHost:
    """Find an added host by the name that `add` was given, or else by its name in the grid. Raise `ZlbError`."""
    hosts = read_hosts(grid)
    by_destination = [host for host in hosts if host.destination == name]
    if len(by_destination) == 1:
        return by_destination[0]
    machines = {grid_owner.identify_member(host): host for host in hosts}
    found = resolve_machine(name, machines)
    if found is None:
        added = ", ".join(host.name for host in hosts) or "none"
        why = f"{name} is not one of the added hosts ({added}); for other members, use zlb grid revoke"
        raise ZlbError(why, ExitCode.USAGE)
    return machines[found]


def is_collected(state_dir: Path, held: UnreleasedJob) -> bool:
    """A keeper holds a job with failed items for `zlb retry`. Only its submitter knows whether it was collected."""
    folder = JobFolder.locate(state_dir, held.job)
    if held.is_open or not folder.is_collected_here():
        return False
    return folder.read_summary().retries == held.retries and not is_uncollected(folder)


def _release_failed(trackers: TrackerRemoval, visited: dict[HostVisit, AddedHost]) -> None:
    """A host that is only revoked must leave the cluster too, or it would count as a member that is down."""
    for visit, host in visited.items():
        if visit.report.error is not None and not isinstance(visit.report.error, MajorityAtStake):
            visit.attempt(partial(trackers.release, host=host))


def _uninstall(
    grid: GridMembership, visit: HostVisit, host: AddedHost, force: bool, trackers: TrackerRemoval
) -> None:
    visit.session.send(HostOrder("remove", name_grid(grid.record.grid), name_folder(grid.record.grid, host)))
    message = visit.session.receive(UnreleasedJobs, HostDone)
    has_its_key = isinstance(message, UnreleasedJobs) and message.curve == host.curve
    if visit.report.host != host.host and not has_its_key:
        raise ZlbError(f"ssh now leads to {visit.report.host}, not to {host.host}", ExitCode.FAILED)
    if isinstance(message, UnreleasedJobs):
        if message.curve not in (b"", host.curve):
            raise ZlbError(f"ssh now leads to another member than {host.name}", ExitCode.FAILED)
        collected = [held.job for held in message.jobs if is_collected(grid.state_dir, held)]
        jobs = ", ".join(held.job for held in message.jobs if held.job not in collected)
        if jobs and not force:
            why = f"it keeps uncollected results of {jobs}: run zlb wait where they were submitted, or zlb forget"
            raise ZlbError(why, ExitCode.FAILED)
        trackers.release(visit, host)
        visit.say("stopping its peer")
        visit.session.send(True)
        visit.session.receive(HostDone)
        if jobs:
            visit.report.notes.append(f"the uncollected results of {jobs} are lost")
        for job in collected:
            if (JobFolder.locate(grid.state_dir, job).path / JOURNAL).exists():
                continue
            visit.report.notes.append(
                f"the logs of {job} are deleted; zlb result {job} still has its results"
            )
    else:
        trackers.release(visit, host)
        visit.report.notes.append("nothing was installed there any more")
    visit.report.outcome = "removed"


def _revoke(grid: GridMembership, ended: dict[HostVisit, AddedHost]) -> None:
    if not ended:
        return
    told = grid_owner.revoke(grid, *(host.name for host in ended.values()))
    members = [member for member in grid_owner.list_members(grid) if not member.is_revoked]
    for visit, host in ended.items():
        forget_host(grid, host)
        if not told and len(members) > 1:
            visit.report.notes.append(grid_owner.NOBODY_TOLD)
    for host, why in find_down(grid).items():  # a removed host may have been their relay
        for visit in ended:
            visit.report.notes.append(f"this machine does not reach {host.name} now ({why})")
