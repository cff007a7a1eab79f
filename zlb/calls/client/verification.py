"""`verify=` for functions and commands: decides whether a call runs again, where, and whose answer counts.

There is no scheduler here, and no I/O. A `Call` hands each answer to its `Poll`. Until that has a verdict, the call
queues again like a retry, with an `Eligibility` that says where it may run. So the copies run one after another, which
doubles the latency of a call but costs no more work, and needs no cancelling of surplus copies.

A difference between two answers proves nothing, since the call may measure time or draw random numbers. So a dispute
goes to arbitration: the call runs on a trusted peer, or else on this machine, and that answer counts. If a volunteer
has contradicted it, the call runs there once more. Only two equal trusted runs get the volunteer banned. If zlb has
warned of a setting that differs between the machines, the volunteer may be honest, and only leaves this program.

Verified results must be equal, because a tolerance would let a forger choose the last digits.
"""

import random
from abc import ABC, abstractmethod
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING

from zlb.calls.client.answer_comparison import (
    PeerAnswer,
    agree,
    contradict,
    is_identical,
    list_contradictions,
)
from zlb.calls.client.pending_checks import HeldResult
from zlb.calls.exchange.command_errors import CommandFailed
from zlb.core import humanize
from zlb.core.grid_errors import JobFailed
from zlb.core.ids import find_machine
from zlb.protocols.calls.call_attempt import Eligibility
from zlb.protocols.search.verification.trust import PROBATION
from zlb.workspace.warned import warn_once

if TYPE_CHECKING:
    from zlb.calls.client.referee import Referee

NOT_DETERMINISTIC = "the call is not deterministic: two runs on a trusted machine gave different results"
NOT_REPEATABLE = "trusted machines lack the labels, resources or programs to repeat them"
QUOTED_LENGTH = 300


@dataclass(eq=False)
class Check:
    """`quorum:copies`, or `spot:share` if `share` is not 0, for one `map` or `submit`."""

    referee: Referee
    copies: int
    share: float
    withheld: tuple[str, ...] = ()
    trusted_suffice: bool = False
    """See `CheckRule` for these two."""
    is_deterministic: bool = True
    """Until two trusted runs have differed. After that, two equal ones may be chance."""

    def open_poll(self) -> Poll:
        if self.share:
            return SpotCheck(self)
        return Confirmation(self) if self.trusted_suffice else Quorum(self)


class Poll(ABC):
    """The answers to one call, or to the short calls of one batch."""

    def __init__(self, check: Check) -> None:
        self._check, self._referee = check, check.referee
        self.answers: list[PeerAnswer] = []
        self.is_unchecked = False
        """Whether the verdict is the word of one volunteer."""
        self.fallback: PeerAnswer | None = None
        """During arbitration: the verdict if no trusted machine can run the call to its end."""
        self._is_arbitrating = False
        self._has_passed = False
        """Whether a volunteer's answer was found to be right."""

    @property
    def eligibility(self) -> Eligibility:
        """Where the next attempt may run."""
        if self._is_arbitrating:
            return Eligibility(self._referee.banned, needs_trust=True)
        voters = (self._referee.list_aliases(answer.where) for answer in self.answers)
        return Eligibility(self._referee.banned.union(*voters))

    def add(self, answer: PeerAnswer) -> PeerAnswer | None:
        """Return the answer that counts; None if the call must run again."""
        self.is_unchecked = False
        if not self._is_arbitrating:
            return self._add_vote(answer)
        if answer.is_aborted:
            return self.fallback or answer
        self.answers.append(answer)
        return self._arbitrate()

    def hold(self, verdict: PeerAnswer, resume: Callable[[], None]) -> bool:
        """Return True if a verdict has to wait. `resume` is called when it no longer does."""
        return False

    def is_revoked(self, verdict: PeerAnswer) -> bool:
        """Return whether a verdict has lost its force before its delivery, so that the call must run again."""
        return False

    def waive(self) -> bool:
        """Called when no trusted machine has what the call needs. Return whether that has set `fallback`."""
        return False

    def turn_to_trusted(self) -> bool:
        """Called when no peer is left that may vote. Return whether a trusted machine is to decide instead."""
        return False

    def close(self) -> None:
        """Called when the call has ended, in whatever way."""
        self.answers, self.fallback = [], None

    def explain_deadlock(self) -> str:
        """Return why there is no verdict, when no eligible machine is left."""
        return "no machine that is not banned can run it"

    @abstractmethod
    def _add_vote(self, answer: PeerAnswer) -> PeerAnswer | None:
        """Like `add`, before arbitration."""

    @abstractmethod
    def _settle_nondeterministic(self, first: PeerAnswer, second: PeerAnswer) -> PeerAnswer:
        """Return the verdict when two trusted runs contradict each other."""

    def _list_answers(self) -> list[PeerAnswer]:
        """A short answer can agree with two longer ones that differ, so only the calls that all have are settled."""
        count = min((len(answer.values) for answer in self.answers), default=0)
        return [answer.cut(count) for answer in self.answers if not self._referee.is_banned(answer.where)]

    def _list_trusted(self, answers: list[PeerAnswer]) -> list[PeerAnswer]:
        return [one for one in answers if not (one.is_aborted or self._referee.is_volunteer(one.where))]

    def _arbitrate(self) -> PeerAnswer | None:
        self._is_arbitrating = True
        answers = self._list_answers()
        runs = self._list_trusted(answers)
        if not runs:
            return None
        first, last = runs[0], runs[-1]
        suspects = [answer.where for answer in answers if contradict(answer, first)]
        for node in filter(self._referee.is_volunteer, suspects):
            self._referee.doubt(node)
        may_be_mishap = bool(first.errors) and not all(agree(answer, first) for answer in answers)
        if len(runs) == 1 and (suspects or may_be_mishap):
            self.fallback = first
            return None
        if contradict(first, last):
            self._check.is_deterministic = False
            return self._settle_nondeterministic(first, last)
        verdict = min(runs, key=lambda run: len(run.errors))
        self._judge(answers, verdict, is_proven=len(runs) > 1 and agree(first, last))
        return verdict

    def _judge(self, answers: list[PeerAnswer], verdict: PeerAnswer, is_proven: bool) -> None:
        """Credit the volunteers that were right. If the verdict is proven, ban those that contradict it."""
        for answer in answers:
            if answer is verdict or agree(answer, verdict):
                if self._referee.is_volunteer(answer.where):
                    self._referee.credit(answer.where)
                    self._has_passed = True
            elif is_proven and self._check.is_deterministic and contradict(answer, verdict):
                why = "two trusted runs agree on another result"
                if self._check.share:
                    why += ", and its results that were already delivered may be wrong"
                if settings := self._list_differences(answer, answers):
                    self._referee.exclude(answer.where, f"{why}. The cause may be {' or '.join(settings)}")
                else:
                    self._referee.ban(answer.where, why)

    def _list_differences(self, suspect: PeerAnswer, answers: list[PeerAnswer]) -> list[str]:
        """Return the settings that may differ between its machine and the trusted ones."""
        found = (self._referee.find_difference(one.where) for one in (suspect, *self._list_trusted(answers)))
        return list(dict.fromkeys([*self._check.withheld, *filter(None, found)]))


class Quorum(Poll):
    """An error is a vote like any other, so one volunteer can neither forge a result nor fail the call."""

    def _add_vote(self, answer: PeerAnswer) -> PeerAnswer | None:
        self.answers.append(answer)
        answers = self._list_answers()
        trusted = self._list_trusted(answers)
        if not all(agree(trusted[0], other) for other in trusted[1:]):  # volunteers have no say in that
            if majority := self._find_majority(trusted):
                self._judge(answers, majority[0], is_proven=True)
            return majority[0] if majority else None
        majority = self._find_majority(answers)
        if not (trusted or majority):
            return None
        leader = (trusted or majority)[0]
        is_disputed = any(contradict(other, leader) for other in answers if other is not leader)
        if majority and trusted:
            is_disputed |= not any(voter is leader for voter in majority)
        elif majority and not leader.is_aborted:
            # What agreement ignores, such as the order of a dict, must not be one volunteer's choice.
            is_disputed |= not all(is_identical(leader, voter) for voter in majority[1:])
        if is_disputed:
            self.fallback = leader
            return self._arbitrate()
        if not majority:
            return None
        self._judge(answers, leader, is_proven=False)
        return leader

    def _find_majority(self, answers: list[PeerAnswer]) -> list[PeerAnswer]:
        """Return answers that agree and have enough votes; else none."""
        for candidate in answers[: max(0, len(answers) - self._check.copies + 1)]:
            group = [answer for answer in answers if answer is candidate or agree(answer, candidate)]
            if len({min(self._referee.list_aliases(answer.where)) for answer in group}) >= self._check.copies:
                return group
        return []

    def _settle_nondeterministic(self, first: PeerAnswer, second: PeerAnswer) -> PeerAnswer:
        checker = "zlb" if self._check.trusted_suffice else f"verify=quorum:{self._check.copies}"
        error = JobFailed(f"{checker} cannot check a result, because {NOT_DETERMINISTIC}")
        failed = dict.fromkeys(list_contradictions(first, second), error)
        return first._replace(errors=first.errors | failed, files={}, container=b"")

    def explain_deadlock(self) -> str:
        needed = f"verify=quorum:{self._check.copies} needs {self._check.copies} machines that agree"
        answers = self._list_answers()
        names = ", ".join(given.where for given in answers)
        if all(agree(answers[0], given) for given in answers[1:]):
            has_aliases = any(len(self._referee.list_aliases(given.where)) > 1 for given in answers)
            remedy = "add a machine (guests at one address count once)" if has_aliases else "add a machine"
            return f"{needed}, but {f'only {names}' if names else 'none'} can run it: {remedy}"
        if error := next((error for given in answers for error in given.errors.values()), None):
            return f"{needed}, but {names} differ, and one has raised {error!r:.200}"
        if any(contradict(answers[0], given) for given in answers[1:]):
            return f"{needed}, but {names} differ: add a machine, or make the call deterministic"
        return f"{needed}, but {names} differ in the last digits of floats: round the result"


class Confirmation(Quorum):
    """A quorum for volunteers only. A trusted machine's answer counts alone, so this machine is the last resort."""

    def turn_to_trusted(self) -> bool:
        if self._is_arbitrating or not self.answers:
            return False
        self._is_arbitrating = True
        return True

    def _find_majority(self, answers: list[PeerAnswer]) -> list[PeerAnswer]:
        trusted = self._list_trusted(answers)
        if not trusted:
            return super()._find_majority(answers)
        return [answer for answer in answers if answer is trusted[0] or agree(answer, trusted[0])]


class SpotCheck(Poll):
    """Sends a volunteer's first results, its errors, and a random share of the rest to arbitration.

    Any other result is held until the checks that were open at its arrival have ended, and the volunteer's probation
    is over. If too few checks are left to end the probation, a held result becomes a check itself.

    A check that only the probation asks for is waived if the volunteer is proven, and trusted machines lack what the
    call needs. Its result then counts as unchecked, and the probation goes on. A crash is no such reason.
    """

    def __init__(self, check: Check) -> None:
        super().__init__(check)
        self._claim: PeerAnswer | None = None
        """The volunteer's answer, until the call has ended."""
        self._is_required = False
        """Whether the claim is checked for another reason than probation."""
        self._is_waived = False

    def add(self, answer: PeerAnswer) -> PeerAnswer | None:
        verdict = super().add(answer)
        if verdict is None or not self._is_arbitrating:
            return verdict
        runs = self._list_trusted(self.answers)
        if runs and all(run.lacks_software for run in runs):
            self.waive()
        if not self._is_waived:
            return verdict
        assert self._claim is not None
        self._leave_line(self._claim)
        self.answers, self.fallback = [], None
        self._is_arbitrating = False
        self.is_unchecked = True
        return self._claim

    def _add_vote(self, answer: PeerAnswer) -> PeerAnswer | None:
        referee = self._referee
        if not referee.is_volunteer(answer.where):
            return answer
        if referee.is_banned(answer.where):
            return None
        is_sampled = random.SystemRandom().random() < self._check.share
        self._claim = answer
        self._is_required = is_sampled or bool(answer.errors)
        self._is_waived = False
        with referee.lock:
            if self._begin_check_if_due(answer):
                return None
        self.is_unchecked = True
        return answer

    def _begin_check_if_due(self, claim: PeerAnswer) -> bool:
        """The caller has the referee's lock."""
        if not self._check.is_deterministic:  # nothing that a volunteer says can be checked
            self._is_required = True
        if not (self._is_required or self._referee.wants_check(claim.where)):
            return False
        self.answers.append(claim)
        self.is_unchecked = False
        self._is_arbitrating = True
        self._referee.pending[find_machine(claim.where)].begin(self, claim.where)
        return True

    def waive(self) -> bool:
        claim = self._claim
        if claim is None or not all(run.lacks_software for run in self._list_trusted(self.answers)):
            return False
        name = humanize.shorten(claim.where)
        for (
            error
        ) in claim.errors.values():  # the call will fail for another reason, which would hide this one
            text = f"{name} has reported this error, which no trusted machine can check: {_quote(error)}"
            warn_once(text, text)
        if self._is_required:
            return False
        if not self._referee.is_proven(claim.where):
            remedy = f"It must first pass {PROBATION} checks of other work"
            warn_once(
                f"unproven {name}",
                f"verify=spot discards results of {name}, because {NOT_REPEATABLE}. {remedy}",
            )
            return False
        remedy = "Sampled ones fail. To compare volunteers with each other, verify with quorum:2"
        warn_once(
            "waived",
            f"verify=spot accepts results of volunteers unchecked, because {NOT_REPEATABLE}. {remedy}",
        )
        self._is_waived = True
        self.fallback = claim
        return True

    def _arbitrate(self) -> PeerAnswer | None:
        if len(self.answers) > 1 and not self._check.is_deterministic:
            return self.answers[-1]
        return super()._arbitrate()

    def _settle_nondeterministic(self, first: PeerAnswer, second: PeerAnswer) -> PeerAnswer:
        consequence = "Nobody is banned, and results are taken from trusted machines"
        warn_once(
            "nondeterministic",
            f"verify=spot cannot check volunteers, because {NOT_DETERMINISTIC}. {consequence}",
        )
        return first

    def hold(self, verdict: PeerAnswer, resume: Callable[[], None]) -> bool:
        with self._referee.lock:
            if not self.is_unchecked or self._claim is None:
                return False
            pending = self._referee.pending[find_machine(verdict.where)]
            end_wait = partial(self._end_wait, verdict, pending.begun)
            if end_wait():
                return False
            pending.held[self] = HeldResult(end_wait, resume)
            return True

    def _end_wait(self, claim: PeerAnswer, earlier_checks: int) -> bool:
        """Return whether an unchecked result can be delivered now, or `is_revoked`. The caller has the lock."""
        referee = self._referee
        if referee.is_banned(claim.where):
            return True
        if not self._is_waived:
            if self._begin_check_if_due(claim):
                return True
            if referee.is_on_probation(claim.where):
                return False
        return referee.pending[find_machine(claim.where)].have_ended(earlier_checks)

    def is_revoked(self, verdict: PeerAnswer) -> bool:
        if verdict is not self._claim:
            return False
        return self._is_arbitrating or self._referee.is_banned(verdict.where)

    def close(self) -> None:
        with self._referee.lock:
            claim, self._claim = self._claim, None
        if claim is not None:
            self._leave_line(claim)
        super().close()

    def _leave_line(self, claim: PeerAnswer) -> None:
        """End the claim's check or its wait, and resume the results that have waited for that."""
        referee = self._referee
        runs = self._list_trusted(self.answers)
        with referee.lock:
            pending = referee.pending[find_machine(claim.where)]
            pending.held.pop(self, None)
            if pending.end(self, claim.where) and not self._has_passed:
                referee.note_miss(claim.where, is_aborted=not runs)
            released = pending.release()
        for result in released:
            result.resume()


def _quote(error: BaseException) -> str:
    """Return a volunteer's error in one line, with the end of a command's stderr."""
    if not (isinstance(error, CommandFailed) and error.args):
        return f"{error!r:.{QUOTED_LENGTH}}"
    text = f"{error!s:.{QUOTED_LENGTH}}"
    match error.args:
        case (_, _, _, bytes(stderr), *_) if stderr.strip():
            return f"{text}: {stderr.strip()[-QUOTED_LENGTH:].decode(errors='replace')!r}"
    return text
