"""`verify=` for functions and commands: decides whether a call runs again, where, and whose answer counts.

There is no scheduler here. A `Call` hands each answer to its `Poll`. Until that has a verdict, the call queues again
like a retry, with an `Eligibility` that keeps it off the machines that have answered. So the copies run one after
another, which doubles the latency of a call but costs no more work, and needs no cancelling of spare copies.

The `Referee` keeps what one grid has learned about machines. Answers arrive in the runner's thread and in the thread
that handles large results, so it has a lock.
"""

from __future__ import annotations

import logging
import random
import threading
from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import NamedTuple
from weakref import WeakMethod

from zlb.calls.client.answer_comparison import PeerAnswer, agree, contradict
from zlb.core.ids import NodeId, find_machine
from zlb.drivers.state_dir import State
from zlb.protocols.calls.session import Eligibility
from zlb.protocols.verification.trust import PROBATION, STRANGER, read_standing

log = logging.getLogger("zlb")


class Referee:
    """Trust is shared with searches, through `state`. `expel` ends the runs on a machine; `me` is never expelled."""

    def __init__(
        self, state: State, me: str, is_volunteer: Callable[[str], bool], expel: Callable[[str], None]
    ) -> None:
        self._state, self._machine, self._expel = state, find_machine(me), expel
        self.is_volunteer = is_volunteer
        self._trust = {standing.node: read_standing(standing) for standing in state.standings()}
        self._changed: set[NodeId] = set()
        self.banned = frozenset(
            find_machine(node) for node, trust in self._trust.items() if not trust.accepted
        ) - {self._machine}
        """Machines, because a peer can choose another name, but not another key."""
        self.lock = threading.RLock()
        self.open_checks: dict[str, SpotCheck] = {}
        """For each machine, the latest sample that is being repeated."""
        self._watchers: list[WeakMethod[Callable[[str], None]]] = []

    def is_banned(self, node: str) -> bool:
        return find_machine(node) in self.banned

    def is_on_probation(self, node: str) -> bool:
        return self._trust.get(NodeId(node), STRANGER).in_a_row < PROBATION

    def watch(self, on_ban: Callable[[str], None]) -> None:
        """Call a method with each machine that is banned, for as long as its object lives."""
        with self.lock:
            self._watchers = [*(watcher for watcher in self._watchers if watcher()), WeakMethod(on_ban)]

    def judge(self, answer: PeerAnswer, verdict: PeerAnswer, why: str) -> None:
        """Credit a peer for an answer that was right, or ban it for one that cannot be honest."""
        node, machine = NodeId(answer.where), find_machine(answer.where)
        is_right = answer is verdict or agree(answer, verdict)
        if not (is_right or contradict(answer, verdict)):
            return
        with self.lock:
            if machine in self.banned or machine == self._machine:
                return
            trust = self._trust.get(node, STRANGER)
            self._trust[node] = trust.add_success() if is_right else trust.add_failure()
            self._changed.add(node)
            if is_right:
                return
            self.banned |= {machine}
            self._save()
        log.warning("%s is banned: %s", node, why)
        self._expel(machine)
        for watcher in self._watchers:
            if on_ban := watcher():
                on_ban(machine)

    def close(self) -> None:
        with self._state, self.lock:
            self._save()

    def _save(self) -> None:
        if self._changed:
            self._state.save([self._trust[node].to_standing(node) for node in self._changed])
            self._changed.clear()


class Check(NamedTuple):
    """`quorum:copies`, or `spot:share` if `share` is not 0."""

    referee: Referee
    copies: int
    share: float

    def open_poll(self) -> Poll:
        return SpotCheck(self) if self.share else Quorum(self)


class Poll(ABC):
    """The answers to one call, or to the short calls of one batch."""

    def __init__(self, check: Check) -> None:
        self._check, self._referee = check, check.referee
        self.answers: list[PeerAnswer] = []
        self.is_unchecked = False
        """Whether the verdict is the word of one volunteer."""

    @property
    @abstractmethod
    def eligibility(self) -> Eligibility:
        """Where the next attempt may run."""

    @abstractmethod
    def add(self, answer: PeerAnswer) -> PeerAnswer | None:
        """Return the answer that counts; None if the call must run again."""

    def hold(self, verdict: PeerAnswer, resume: Callable[[], None]) -> bool:
        """Return True if a verdict has to wait. `resume` is called when it no longer does."""
        return False

    def close(self) -> None:
        """Called when the call has ended, in whatever way."""
        self.answers = []

    def explain_deadlock(self) -> str:
        """Return why there is no verdict, when no eligible machine is left."""
        return "no machine that is not banned can run it"


class Quorum(Poll):
    """An error is a vote like any other, so one machine can neither forge a result nor fail the call."""

    @property
    def eligibility(self) -> Eligibility:
        return Eligibility(self._referee.banned | {find_machine(answer.where) for answer in self.answers})

    def add(self, answer: PeerAnswer) -> PeerAnswer | None:
        self.answers.append(answer)
        answers = [given for given in self.answers if not self._referee.is_banned(given.where)]
        # A short answer can agree with two longer ones that differ, so only the calls that all have are settled.
        count = min(len(given.values) for given in self.answers)
        latest = answer.cut(count)
        majority = [given for given in answers if given is answer or agree(given, latest)]
        if len(majority) < self._check.copies:
            return None
        # What is not compared, such as the text of an exception, is taken from a trusted machine if possible.
        verdict = min(majority, key=lambda given: self._referee.is_volunteer(given.where)).cut(count)
        for given in answers:
            self._referee.judge(given, verdict, f"{len(majority)} other machines have outvoted its result")
        return verdict

    def explain_deadlock(self) -> str:
        needed = f"verify=quorum:{self._check.copies} needs {self._check.copies} machines that agree"
        answers = [given for given in self.answers if not self._referee.is_banned(given.where)]
        names = ", ".join(given.where for given in answers)
        if all(agree(answers[0], given) for given in answers[1:]):
            return f"{needed}, but {f'only {names}' if names else 'none'} can run it: add a machine"
        if error := next((error for given in answers for error in given.errors.values()), None):
            return f"{needed}, but {names} differ, and one has raised {error!r:.200}"
        if any(contradict(answers[0], given) for given in answers[1:]):
            return f"{needed}, but {names} differ: add a machine, or make the call deterministic"
        return f"{needed}, but {names} differ in the last digits of floats: round the result"


class SpotCheck(Poll):
    """Repeats a volunteer's first results, its errors, and a random share of the rest, on a trusted machine.

    While a sample is being repeated, later results of that volunteer wait for it.
    """

    def __init__(self, check: Check) -> None:
        super().__init__(check)
        self._held: list[Callable[[], None]] = []

    @property
    def eligibility(self) -> Eligibility:
        return Eligibility(self._referee.banned, needs_trust=bool(self.answers))

    def add(self, answer: PeerAnswer) -> PeerAnswer | None:
        referee, self.is_unchecked = self._referee, False
        if self.answers:
            why = "a trusted machine got another result. Its results that were already delivered may be wrong"
            referee.judge(self.answers[0], answer, why)
            return answer
        if not referee.is_volunteer(answer.where):
            return answer
        if referee.is_banned(answer.where):
            return None
        is_sampled = random.SystemRandom().random() < self._check.share
        if not (is_sampled or answer.errors or referee.is_on_probation(answer.where)):
            self.is_unchecked = True
            return answer
        with referee.lock:
            self.answers.append(answer)
            referee.open_checks[find_machine(answer.where)] = self
        return None

    def hold(self, verdict: PeerAnswer, resume: Callable[[], None]) -> bool:
        with self._referee.lock:
            sample = self._referee.open_checks.get(find_machine(verdict.where)) if self.is_unchecked else None
            if sample:
                sample._held.append(resume)
        return sample is not None

    def close(self) -> None:
        with self._referee.lock:
            for machine in [find_machine(answer.where) for answer in self.answers]:
                if self._referee.open_checks.get(machine) is self:
                    del self._referee.open_checks[machine]
            held, self._held, self.answers = self._held, [], []
        for resume in held:
            resume()
