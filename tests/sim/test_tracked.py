"""Trackers, coordinators, workers and clients under many seeds; and bugs planted in them, each found by some seed."""

import itertools
from collections.abc import Callable
from functools import partial
from typing import Any

import pytest
from msgspec import structs

from tests.sim_harness import tracker
from tests.sim_harness.scenario import ScenarioFailure
from zlb.core import ids
from zlb.core.effects import Effect
from zlb.core.ids import NodeId
from zlb.protocols.search.coordinator import assigned_jobs as coordinators_module
from zlb.protocols.search.coordinator.assigned_jobs import AssignedJobs
from zlb.protocols.search.coordinator.checkpoints import CheckpointBuffer
from zlb.protocols.search.coordinator.coordinator import Coordinator
from zlb.protocols.search.worker.held_leases import HeldJob
from zlb.protocols.tracker import registry as registry_module
from zlb.protocols.tracker.commands import Denied
from zlb.protocols.tracker.job_entry import JobEntry
from zlb.wire.tracker_messages import Roster

Plant = Callable[[pytest.MonkeyPatch], None]

SEEDS = range(12, 20)
"""Some that are soon over; `bin/sweep --scenario tracked` runs as many as you like."""
SEEDS_TO_FIND_A_BUG = 40


def test_seeds() -> None:
    for seed in SEEDS:
        tracker.run(seed)


# Seeds that found something, in the words of what was wrong.
FOUND = {
    0: "adverts of a job were taken for older than those of another job of the same coordinator, and ignored",
    72: "what a worker had been told is kept, and was doubted later, was thought to be lost",
    95: "the same",
    172: "a peer got credit twice for work with more hits than fit one checkpoint, when its coordinator died",
    245: "a peer never called a restarted coordinator again if both had dialled each other before",
    321: "the same",
    538: "a lease that was late, and copied, was not thought to be possible where no recovery is needed",
}


@pytest.mark.sampled(3)
@pytest.mark.parametrize("seed", FOUND)
def test_found_seeds_stay_mended(seed: int) -> None:
    tracker.run(seed)


# --- planted bugs --------------------------------------------------------------------------------------------------


def reports_are_kept_on_arrival(patch: pytest.MonkeyPatch) -> None:
    """A worker is told that a report is kept before it is in the tracker's log."""
    send = Coordinator._send

    def hasty(self: Coordinator, to: NodeId, message: object) -> None:
        kept = getattr(message, "kept", None)
        send(self, to, message if kept is None else structs.replace(message, kept=True))  # type: ignore[arg-type, type-var]

    patch.setattr(Coordinator, "_send", hasty)


def results_are_dropped_on_a_hand_over(patch: pytest.MonkeyPatch) -> None:
    """What a worker finished and had no word for is for the next coordinator."""
    turn_to = HeldJob.turn_to

    def forgetful(self: HeldJob, coordinator: NodeId, epoch: int, ancestors: tuple[NodeId, ...]) -> None:
        self.reports.clear()
        turn_to(self, coordinator, epoch, ancestors)

    patch.setattr(HeldJob, "turn_to", forgetful)


def nothing_is_adopted(patch: pytest.MonkeyPatch) -> None:
    """A coordinator that takes over leases at once, without hearing what workers have finished."""
    patch.setattr(coordinators_module, "replace", partial(coordinators_module.replace, adopt_ns=0))


def stale_checkpoints_are_taken(patch: pytest.MonkeyPatch) -> None:
    """A coordinator that was replaced changes the job."""

    def refused(entry: JobEntry | None, _epoch: int) -> Denied | None:
        if entry is None:
            return Denied.NO_SUCH_JOB
        return None if entry.open else Denied.ENDED

    patch.setattr(registry_module, "_find_refusal", refused)


def a_restarted_peer_goes_on_in_its_old_epoch(patch: pytest.MonkeyPatch) -> None:
    """The roster names a coordinator in one incarnation; the next one knows nothing of what that promised."""
    on_roster = AssignedJobs.on_roster

    def blind(self: AssignedJobs, now: int, roster: Roster) -> list[Effect]:
        jobs = tuple(structs.replace(job, incarnation=self.incarnation) for job in roster.jobs)
        return on_roster(self, now, structs.replace(roster, jobs=jobs))

    patch.setattr(AssignedJobs, "on_roster", blind)


def an_acknowledgement_overtakes_hits(patch: pytest.MonkeyPatch) -> None:
    """Reports are said to be kept with the first piece of a checkpoint, though others must follow."""
    take = CheckpointBuffer.take

    def early(self: CheckpointBuffer, coverage):  # type: ignore[no-untyped-def]
        reports = tuple(self._reports)
        self._reports.clear()
        return take(self, coverage)._replace(reports=reports)

    patch.setattr(CheckpointBuffer, "take", early)
    patch.setattr("zlb.protocols.search.coordinator.checkpoints.SPANS_PER_CHECKPOINT_MAX", 2)
    patch.setattr(
        "zlb.protocols.search.coordinator.checkpoints.SPANS_PER_AUTHORED", 1
    )  # or none would ever fit


def adverts_are_numbered_by_job(patch: pytest.MonkeyPatch) -> None:
    """Whoever hears them takes those of a peer's newer job for old."""
    begin = AssignedJobs._begin

    def anew(self: AssignedJobs, now: int, *job: Any) -> None:
        self._sequence = itertools.count(1)
        begin(self, now, *job)

    patch.setattr(AssignedJobs, "_begin", anew)


def an_incarnation_is_what_the_clock_says(patch: pytest.MonkeyPatch) -> None:
    """A machine whose clock is behind when it starts again is taken for its former self."""
    patch.setattr(ids, "next_incarnation", lambda clock_ns, _last: clock_ns)


BUGS = {
    reports_are_kept_on_arrival: tracker.run_takeover,
    results_are_dropped_on_a_hand_over: tracker.run_takeover,
    nothing_is_adopted: tracker.run_takeover,
    stale_checkpoints_are_taken: partial(tracker.run_takeover, isolates=True),
    a_restarted_peer_goes_on_in_its_old_epoch: tracker.run,
    an_acknowledgement_overtakes_hits: tracker.run,
    adverts_are_numbered_by_job: tracker.run_takeover,
    an_incarnation_is_what_the_clock_says: tracker.run,
}
"""Each bug with the scenario whose faults are aimed at it."""


@pytest.mark.sampled(2)
@pytest.mark.slow
@pytest.mark.parametrize("isolates", [False, True])
def test_correct_nodes_survive_a_takeover(isolates: bool) -> None:
    assert max(tracker.run_takeover(seed, isolates).epochs for seed in range(3)) > 1


@pytest.mark.sampled(3)
@pytest.mark.parametrize("plant", BUGS)
def test_planted_bugs_are_found(plant: Plant, monkeypatch: pytest.MonkeyPatch) -> None:
    plant(monkeypatch)
    for seed in range(SEEDS_TO_FIND_A_BUG):
        try:
            BUGS[plant](seed)
        except ScenarioFailure:
            return
    pytest.fail(f"{SEEDS_TO_FIND_A_BUG} seeds did not notice: {plant.__doc__}")
