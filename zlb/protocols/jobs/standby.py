"""A job that two machines keep, so that it survives the loss of either.

Two machines cannot tell a crash from a cut link, so no rule can ensure that only one of them runs the job. None is
needed: the submitter counts results by item (`collecting.py`), so an item may run twice. Each machine
therefore decides alone, and all state is of a kind that two copies can merge in any order:

| State    | Merged by                                                                                    |
|----------|----------------------------------------------------------------------------------------------|
| results  | union: each copy fetches the commits of the other's runners (`jobs/standby/commits.py`)      |
| orders   | the highest round, and the latest time of each kind of order                                 |
| the lead | the highest *term*. The first keeper leads in even terms, and the first standby in odd ones. |

Only the copy that *leads* has a runner. Users know it as the keeper, and the other as the standby:

```
             a minute without its partner, or its partner cannot go on: term + 1
   standby ───────────────────────────────────────────────────────────────────► keeper
           ◄───────────────────────────────────────────────────────────────────
             it hears of a higher term, unless it has more to lose (`_weigh`)
```

Two rules keep a standby from making a job worse:

* A runner that has to exit lets its started attempts end first. Each may be overwriting an output on a shared disk.
* Only the first keeper decides that an item has failed, as it would without a standby. If the other copy reports a
  failure, the first keeper begins a new round, as after `zlb retry`.

Invariants, which `tests/sim_harness/standby.py` checks:

* A copy counts an item as ended only if it has the result, or the submitter has collected it. So either copy is enough.
* A copy that knows of a cancellation runs nothing until it knows of a later retry.

Both grants expire together. A later one for the standby would fence the keeper out for good, and the job would then not
survive a standby that takes over during a short cut and dies afterwards.
"""

from collections.abc import Callable
from typing import NamedTuple

from msgspec import Struct
from msgspec.structs import astuple, replace

from zlb.core.job_phase import Complete, Failed, Halted, Running, Waiting
from zlb.core.job_summary import JobAction, JobSummary, StandbyStatus
from zlb.core.limits import HEARTBEAT_GAP_NS_MAX, TAKEOVER_NS
from zlb.protocols.jobs.life import (
    JobControl,
    PairControl,
    apply_action,
    end_grant,
    has_broken_down,
    leads_in,
)
from zlb.wire.job_pair import CopyGrants, CopyState, OrderTimes, PairOrder

FIRST_KEEPER = 0
"""Its `PairControl.side`."""


class PartnerNote(Struct, frozen=True):
    """What a copy last knew of the other. It is stored as `partner.json`, and may be lost."""

    is_linked: bool = True
    can_lead: bool = True
    last_copied: str = ""
    """The latest of our commits that it has."""
    lag: int = 0
    problem: str = ""
    """These two are about the standby, whichever copy that is."""


class PartnerSilence:
    """How long a copy has tried in vain to reach its partner, without the time in which it was suspended."""

    def __init__(self, now: int) -> None:
        self._counted_until = now
        self._silent_ns = 0

    def on_heard(self, now: int) -> None:
        self._counted_until = now
        self._silent_ns = 0

    def on_missed(self, now: int, control: JobControl, current: JobSummary) -> JobControl:
        """Return the control after a heartbeat that was not answered."""
        self._silent_ns += min(now - self._counted_until, HEARTBEAT_GAP_NS_MAX)
        self._counted_until = now
        if self._silent_ns >= TAKEOVER_NS and current.is_open:
            return _set_lead(control, leads=True)
        return control


# -- orders


def apply_order(control: JobControl, action: JobAction, order: PairOrder) -> JobControl:
    """Return the control after an order that was not refused. It follows all known ones, even if clocks differ."""
    pair = require_pair(control)
    issued = max(order.issued_wall_ns, max(astuple(pair.orders)) + 1)
    if action == "retry":
        assert order.own is not None and order.for_partner is not None
        if order.round <= control.retries:  # the partner has passed it on already
            return control
        control = replace(control, pair=replace(pair, for_partner=order.for_partner))
        control = _begin_round(control, order.round, order.own)
    return _follow_orders(control, replace(pair.orders, **{action: issued}))


def _merge_orders(control: JobControl, theirs: CopyState) -> JobControl:
    known = require_pair(control).orders
    retried_at = known.retry
    if theirs.round > control.retries:
        control = _begin_round(control, theirs.round, theirs.for_partner)
        retried_at = theirs.orders.retry
    elif theirs.round == control.retries:
        # Both may have stamped one retry. The earlier time cannot undo a cancellation that either knows of.
        retried_at = min(retried_at, theirs.orders.retry)
    merged = OrderTimes(
        retried_at,
        max(known.cancel, theirs.orders.cancel),
        max(known.pause, theirs.orders.pause),
        max(known.resume, theirs.orders.resume),
    )
    return _follow_orders(control, merged)


def _begin_round(control: JobControl, number: int, grants: CopyGrants) -> JobControl:
    pair = replace(require_pair(control), permit=grants.mirror)
    return replace(control, retries=number, failure="", grant=grants.run, pair=pair)


def _follow_orders(control: JobControl, orders: OrderTimes) -> JobControl:
    control = replace(control, pair=replace(require_pair(control), orders=orders))
    if orders.cancel > orders.retry:
        return replace(end_grant(control), wanted="cancelled", failure="")
    if control.failure:  # it concerns only this copy, and lasts until a retry
        return control
    if orders.pause > max(orders.resume, orders.retry):
        return replace(control, wanted="paused")
    return replace(control, wanted="running")


# -- the lead


def describe_copy(current: JobSummary, control: JobControl) -> CopyState:
    """The driver adds what it knows of the commits."""
    pair = require_pair(control)
    summary = replace(current, running=(), standby=None)
    running = len(current.running) if current.is_open else 0
    return CopyState(summary, running, pair.side, pair.term, control.retries, pair.orders, pair.for_partner)


def merge_control(
    control: JobControl, current: JobSummary, theirs: CopyState, has_room: Callable[[], bool]
) -> JobControl:
    """Return a copy's control once it has heard from its partner. `has_room` is slow, and seldom needed."""
    mine = describe_copy(current, control)
    control = _merge_orders(control, theirs)
    pair = require_pair(control)
    control = replace(control, pair=replace(pair, term=max(pair.term, theirs.term)))
    if _claims_lead(mine, theirs, has_room):
        return _set_lead(control, leads=True)
    return control


def _claims_lead(mine: CopyState, theirs: CopyState, has_room: Callable[[], bool]) -> bool:
    if theirs.term < mine.term:  # it has yet to hear from us
        return False
    if not leads_in(theirs.term, theirs.side):
        return False
    if leads_in(mine.term, mine.side):
        # A cut link has healed. If the higher term always won, a standby with a bad link would keep ending long items.
        has_stake = mine.running > 0 or _is_final(mine.summary, mine.side)
        return has_stake and _weigh(mine) > _weigh(theirs)
    if theirs.round != mine.round or not mine.summary.is_open:
        return False
    if has_broken_down(theirs.summary):
        return True
    is_full = theirs.summary.phase == Waiting("room") and not theirs.running
    return is_full and has_room()


class _Stake(NamedTuple):
    """What a copy would lose with the lead, the most important first."""

    round: int
    is_final: bool
    running: int
    done: int
    side: int


def _weigh(state: CopyState) -> _Stake:
    summary = state.summary
    return _Stake(
        state.round, _is_final(summary, state.side), state.running, summary.progress.done, state.side
    )


def _set_lead(control: JobControl, leads: bool) -> JobControl:
    if control.leads == leads:
        return control
    pair = require_pair(control)
    return replace(control, pair=replace(pair, term=pair.term + 1))


def retry_partners_failure(control: JobControl, current: JobSummary, round_number: int) -> JobControl:
    """Return a copy's control before it stores a failure that only its partner has seen, in that round."""
    is_wanted = current.is_open and control.wanted != "cancelled"
    if require_pair(control).side != FIRST_KEEPER or not is_wanted or round_number != control.retries:
        return control
    return _set_lead(replace(control, retries=control.retries + 1), leads=True)


def step_down(control: JobControl) -> JobControl:
    """Return the control of a copy whose job is over. It starts nothing more, even if it leads again."""
    return _set_lead(apply_action(control, "pause", None), leads=False)


def expects_results(control: JobControl, keepers: JobSummary) -> bool:
    """Return whether a copy keeps its mirror ready, given the keeper's summary. Starting one can take seconds."""
    if control.leads:
        return False
    return isinstance(keepers.phase, Running)


def has_finished(summary: JobSummary) -> bool:
    """Return whether no item of this round is left to run."""
    return isinstance(summary.phase, Complete | Halted) or summary.phase == Failed()


def _is_final(summary: JobSummary, side: int) -> bool:
    return has_finished(summary) and (side == FIRST_KEEPER or summary.state == "complete")


def is_provisional(summary: JobSummary) -> bool:
    """Return whether the first standby has ended the job with failures, which the first keeper may yet retry."""
    status = summary.standby
    return status is not None and has_finished(summary) and not _is_final(summary, _find_side(status))


def _find_side(status: StandbyStatus) -> int:
    """Return the side of the copy that has given this status."""
    if status.is_from_keeper:
        return status.term % 2
    return 1 - status.term % 2


def require_pair(control: JobControl) -> PairControl:
    assert control.pair is not None, "the job has no standby"
    return control.pair


# -- summaries


def adopt_summary(
    control: JobControl, current: JobSummary, theirs: CopyState, has_their_commits: bool
) -> JobSummary | None:
    """Return what a standby stores as its summary; None to keep the present one.

    It must not end before it has all results, because it may yet have to compute them itself.
    """
    if control.leads or theirs.summary.retries != control.retries:
        return None
    if has_finished(theirs.summary) and has_their_commits:
        return theirs.summary
    if not current.is_open:  # its grant has ended
        return None
    if theirs.summary.is_open:
        return theirs.summary
    return theirs.summary.in_phase(Running())


def add_standby(
    current: JobSummary, control: JobControl, hosts: tuple[str, str], note: PartnerNote
) -> JobSummary:
    """Return a copy's summary as people get it. `hosts` are its own machine and its partner's."""
    keeper, standby = hosts
    if not control.leads:
        standby, keeper = hosts
        is_wanted = current.is_open and control.wanted == "running"
        if is_wanted and not note.is_linked:
            progress = replace(current.progress, done=max(0, current.progress.done - note.lag))
            current = replace(current, progress=progress).in_phase(Waiting("keeper"))
    status = StandbyStatus(
        standby,
        note.lag,
        note.is_linked,
        note.problem,
        require_pair(control).term,
        is_from_keeper=control.leads,
        has_successor=note.is_linked and note.can_lead,
    )
    return replace(current, keeper=keeper, standby=status)


def await_successor(summary: JobSummary) -> JobSummary:
    """A copy that has failed has not ended the job if its partner is about to continue it."""
    status = summary.standby
    if status is None or not status.has_successor:
        return summary
    if has_broken_down(summary) or (is_provisional(summary) and not status.problem):
        return replace(summary.in_phase(Waiting("runner")), is_starting=True)
    return summary


def rank_answer(summary: JobSummary) -> tuple[int, ...]:
    """Of several machines that list a job, the one with the greatest rank speaks for it."""
    status = summary.standby
    if status is None:
        return (summary.retries,)
    side = _find_side(status)
    runs_items = status.is_from_keeper or not status.is_linked  # or will within a minute
    is_preferred = side == FIRST_KEEPER and runs_items and summary.phase != Waiting("room")
    return (
        summary.retries,
        _is_final(summary, side),
        not has_broken_down(summary),
        is_preferred,
        status.term,
        status.is_from_keeper,
    )
