"""Generated calls of named tasks and requests, and what plain Python and the manual say about their outcome."""

import json
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from functools import partial
from typing import NamedTuple

from tests.modes.choices import choice, draw_changes, flag, list_changes, list_resets
from tests.modes.installed.task_work import BATCH, SLOW_S, compute, describe, make_value
from tests.modes.outcomes import Difference

VICTIM, THIRD = "desk2", "desk3"
OLDER_RELAYS = "behind older relays"
"""The third peer is behind NAT, and the other two are of the previous release."""
DURATIONS = {"short": [0.02] * 24, "medium": [1.0] * 12, "mixed": [4.5, *[0.1] * 8, 2.0], "long": [9.0]}
TIMEOUT_S = 3.5
QUEUE_TIMEOUT_S = 1.5
DISPATCH_S = 0.5
"""A worker may note a start this long after its peer has ordered it."""
CANCEL_S = 1.5
"""A call may start this long after it was cancelled, while the message travels."""
LOSSES = "kill", "long pause"
"""The faults after which a request that has started may have no result."""


class Note(NamedTuple):
    """A line that `task_work.note` has written."""

    what: str
    key: str
    host: str
    at: str


@dataclass(frozen=True)
class TaskRun:
    """Programs that call a task on three one-slot peers, of which the second may fail."""

    is_balanced: bool = flag(0.55)
    third_peer: str = choice("", "older", "behind NAT", "volunteer", OLDER_RELAYS, rate=0.5)
    durations: str = choice("short", "medium", "mixed", "long", rate=0.75)
    clients: int = choice(1, 2, 3)
    fault: str = choice("", "kill", "short pause", "long pause", "drain", "stop", "restart all", rate=0.5)
    quorum: bool = flag(0.35)
    cancels: bool = flag(0.3)
    raises: bool = flag(0.3)
    is_async: bool = flag(0.2)
    is_map: bool = flag(0.3)
    retries: int = choice(2, 0, rate=0.5)
    values: str = choice("plain", "tuples", "arrays", "large arrays", rate=0.5)
    has_labels: bool = flag(0.3)
    has_timeout: bool = flag(0.3)
    clients_pause: bool = flag(0.3)
    """Whether they stop for so long that all peers drop them. That may cost each request one retry."""
    has_tracker: bool = flag(0.7)
    is_slow: bool = flag(0.8)
    """Whether the first call takes so long that it seems stuck."""
    has_queue_timeout: bool = flag(0.5)
    has_batches: bool = flag(0.5)
    dedicated: str = choice("", VICTIM, "all", rate=0.4)
    """The peers with `--requests-only`."""

    @property
    def servers(self) -> tuple:
        return self.is_balanced, self.third_peer, self.has_tracker, self.dedicated

    def is_older(self, machine: str) -> bool:
        return self.third_peer == ("older" if machine == THIRD else OLDER_RELAYS)

    def is_valid(self) -> bool:
        if self.has_tracker and (self.is_balanced or self.fault or self.third_peer):
            return False
        if self.is_slow and (self.is_balanced or self.fault or self.quorum or self.clients > 2):
            return False
        if self.clients_pause and (self.fault or self.cancels or not (self.is_balanced and self.retries)):
            return False
        if self.third_peer == OLDER_RELAYS and (self.fault or self.has_labels or not self.is_balanced):
            return False
        if self.has_batches and (self.is_async or self.is_slow or self.has_timeout):
            return False
        if self.has_batches and not self.is_balanced and self.third_peer == "older":
            return False
        if (self.has_queue_timeout or self.dedicated) and not self.is_balanced:
            return False
        if self.dedicated == "all" and self.third_peer == "volunteer":
            return False
        if self.is_balanced:
            restarts_relay = (
                self.fault in ("drain", "stop", "restart all") and self.third_peer == "behind NAT"
            )
            if restarts_relay and not self.retries:  # the link to a peer behind NAT ends with its relay
                return False
            return not (self.quorum or self.is_map or (self.has_timeout and self.fault))
        if self.values != "plain" and (self.values != "tuples" or self.third_peer == "older"):
            return False
        if self.has_labels or self.has_timeout or self.fault == "restart all":
            return False
        if self.is_async and self.third_peer == "older":
            return False
        return not (self.is_map and (self.cancels or self.raises))

    def to_json(self) -> str:
        return json.dumps(list_changes(self))

    @classmethod
    def from_json(cls, text: str) -> TaskRun:
        return cls(**json.loads(text))

    def list_simplifications(self) -> Iterator[Callable[[TaskRun], TaskRun]]:
        for name, simplest in list_resets(self).items():
            yield partial(replace, **{name: simplest})

    def make_plan(self, client: int, trackers: list[str]) -> dict:
        """Return the argument of `task_work.main`."""
        durations = list(DURATIONS[self.durations])
        if self.is_slow and client == 0:
            durations[0] = SLOW_S
        calls = [
            (f"c{client}-{number}", seconds, (self.values, number), self.raises and number % 3 == 1)
            for number, seconds in enumerate(durations)
        ]
        options = {"retries": 1 if self.clients_pause else self.retries}
        if self.is_balanced:
            options["balance"] = True
        if self.quorum:
            options["verify"] = "quorum:2"
        if self.has_labels:
            options["labels"] = f"desk1|{VICTIM}"
        if self.has_timeout:
            options["timeout"] = TIMEOUT_S
        if self.has_queue_timeout:
            options["queue_timeout"] = QUEUE_TIMEOUT_S
        task = "work_async" if self.is_async else "work"
        return {
            "task": "work_in_batch" if self.has_batches else task,
            "trackers": trackers,
            "calls": calls,
            "options": options,
            "is_map": self.is_map,
            "pause_s": 0.5 if self.fault == "restart all" else 0,
            "cancelled": [call[0] for call in calls[-5:-1]] if self.cancels else [],
        }

    def judge(self, plan: dict, outcomes: dict, notes: list[Note], said: str) -> Iterator[Difference]:
        """Compare what one client has got, and how its calls have run."""
        sizes = [int(note.key) for note in notes if note.what == "batch"]
        if max(sizes, default=1) > (BATCH if self.is_balanced else 1):
            yield Difference("starts", None, f"a batch of {max(sizes)}", said=said)
        is_calm = self.clients == 1 and not (self.fault or self.clients_pause)
        # The transfer of 32 MiB counts towards the queue timeout of the requests behind it too.
        if is_calm and self.values != "large arrays" and set(outcomes.values()) == {"Refused"}:
            yield Difference("progress", "some answers", "only refusals", said=said)
        for key, seconds, value, raises in plan["calls"]:
            own = [note for note in notes if note.key == key]
            allowed = self._list_outcomes(key, seconds, make_value(*value), raises, own)
            if self.has_queue_timeout:
                allowed += self._list_late_outcomes(own)
            if outcomes[key] not in allowed:
                yield Difference("stdout", allowed[0][:200], outcomes[key][:200], key, said=said)
            for fault in self._check_starts(own, said):
                yield Difference("starts", None, fault, key, said=said)
            may_overlap = self.is_balanced and (self.fault or self.clients_pause)  # a retry does not wait
            if not may_overlap and any(note.what == "spoilt" for note in own):
                yield Difference("files", "a whole file at the result", "half a file", key, said=said)

    def _list_outcomes(self, key, seconds, value, raises, notes: list[Note]) -> list[str]:
        if any(note.what == "cancel" for note in notes):
            return ["cancelled"]
        if self.has_timeout and seconds > TIMEOUT_S:
            return ["TimeoutError"]
        try:
            outcome = describe(compute(key, value, raises))
        except LookupError as error:
            outcome = f"LookupError: {error}"
        if self.is_balanced and not self.retries and self.fault in LOSSES:
            return [outcome, "WorkerLost"]
        return [outcome]

    def _list_late_outcomes(self, notes: list[Note]) -> list[str]:
        """After a lost link, a request is not retried beyond its queue timeout."""
        outcomes = [] if any(note.what == "start" for note in notes) else ["Refused"]
        loses_relay = self.fault and self.third_peer == "behind NAT"
        if self.fault in LOSSES or self.clients_pause or loses_relay:
            outcomes.append("WorkerLost")
        return outcomes

    def _check_starts(self, notes: list[Note], said: str) -> Iterator[str]:
        starts = [note for note in notes if note.what == "start"]
        hosts = [note.host for note in starts]
        if len(hosts) > self._count_allowed_starts(hosts):
            yield f"it has started on {hosts}"
        if self.has_queue_timeout and starts and not ("pause" in self.fault or self.clients_pause):
            submitted_at = next(float(note.at) for note in notes if note.what == "submitted")
            if float(starts[0].at) > submitted_at + QUEUE_TIMEOUT_S + DISPATCH_S:
                yield "it has started after its queue timeout"
        if self.has_labels and THIRD in hosts:
            yield "it has run on a peer without its labels"
        if self.third_peer == "volunteer" and THIRD in hosts:
            if self.is_balanced:
                yield "a volunteer has seen a request"
            elif not self.quorum:
                yield "a volunteer has run it unasked"
        is_announced = not self.is_balanced and "may still run" in said
        for cancel in (note for note in notes if note.what == "cancel"):
            is_late = any(float(start.at) > float(cancel.at) + CANCEL_S for start in starts)
            if is_late and not is_announced and "pause" not in self.fault:
                yield "it has started long after it was cancelled"

    def _count_allowed_starts(self, hosts: list[str]) -> int:
        """A start on a peer that was lost may be repeated. So may one of a named task on a volunteer."""
        unreliable = set()
        if self.fault in LOSSES or (self.fault and (not self.is_balanced or self.third_peer == "behind NAT")):
            unreliable.add(VICTIM)
            if self.third_peer in ("behind NAT", "volunteer"):  # it may be reached through the victim
                unreliable.add(THIRD)
        if self.third_peer == "volunteer":
            unreliable.add(THIRD)
        repeats = sum(host in unreliable for host in hosts)
        if self.is_balanced:
            return 1 + min(repeats + self.clients_pause, self.retries)
        return 1 + self.quorum + repeats


def draw_task_run(seed: int, without=()) -> TaskRun:
    run = TaskRun()
    for change in draw_changes(TaskRun, seed, without):
        if replace(run, **change).is_valid():
            run = replace(run, **change)
    return run
