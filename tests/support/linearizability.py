"""Checks that a history is linearizable: that a single copy, asked one operation at a time, could give the same
results.

This is the search of Wing and Gong (1993) with Lowe's cache (2017). It places one operation after the other, goes back
when none fits, and never tries the same set of placed operations with the same state again. Each key is checked by
itself: a history is linearizable if it is so for each key (Horn and Kroening 2015: P-compositionality).

An operation must be placed before another if it returned in an earlier ns than the other was invoked. If it returned in
the same ns, they overlap. This may hide a violation, but never reports a false one.
"""

from collections.abc import Hashable, Iterable, Iterator
from itertools import chain
from typing import Any, NamedTuple, Protocol

from tests.support.history_operations import HistoryOperation

SHOWN = 12
"""The most placed operations that an explanation lists."""


class Model[S: Hashable](Protocol):
    """The state of one key, and the results of operations that are performed one at a time."""

    @property
    def initial(self) -> S:
        """The state of each key at the beginning."""

    def key(self, operation: HistoryOperation) -> Hashable:
        """Return the key of an operation. Operations with different keys must not influence each other."""

    def step(self, state: S, operation: str, arguments: tuple[Hashable, ...]) -> tuple[S, Any]:
        """Return the state after an operation, and its result. `state` must not be changed."""

    def is_read(self, operation: HistoryOperation) -> bool:
        """Return whether an operation with this result never changes the state. False is always right, but slower."""


class Register(NamedTuple):
    """Each key has a value: read(key), write(key, value), compare_and_set(key, old, new) -> whether it was `old`."""

    initial: Hashable = None

    def key(self, operation: HistoryOperation) -> Hashable:
        """Return the first argument."""
        return operation.arguments[0]

    def step(self, state: Hashable, operation: str, arguments: tuple[Hashable, ...]) -> tuple[Hashable, Any]:
        """See the class."""
        match operation, arguments:
            case "read", (_,):
                return state, state
            case "write", (_, value):
                return value, None
            case "compare_and_set", (_, old, new):
                return (new, True) if state == old else (state, False)
        raise ValueError(f"a register does not support {operation}{arguments}")

    def is_read(self, operation: HistoryOperation) -> bool:
        """Return whether it is a read, or a compare_and_set that changed nothing."""
        return operation.operation == "read" or operation.result is False


class AppendLog(NamedTuple):
    """Each key has a growing tuple: append(key, value) -> the new length, read(key) -> the tuple.

    submit(key, value) -> value appends, too, but does not return the length.

    The length reveals an append that took effect twice, which a register would hide.
    """

    initial: tuple[Hashable, ...] = ()

    def key(self, operation: HistoryOperation) -> Hashable:
        """Return the first argument."""
        return operation.arguments[0]

    def step(
        self, state: tuple[Hashable, ...], operation: str, arguments: tuple[Hashable, ...]
    ) -> tuple[tuple[Hashable, ...], Any]:
        """See the class."""
        match operation, arguments:
            case "read", (_,):
                return state, state
            case "append", (_, value):
                return (*state, value), len(state) + 1
            case "submit", (_, value):
                return (*state, value), value
        raise ValueError(f"a log does not support {operation}{arguments}")

    def is_read(self, operation: HistoryOperation) -> bool:
        """Return whether it is a read."""
        return operation.operation == "read"


class Stuck(NamedTuple):
    """An operation that could come next, if its result were `answer`."""

    operation: HistoryOperation
    answer: Any


class Violation(NamedTuple):
    """The reason why a key is not linearizable. Its string explains it to people.

    `prefix` is one of the longest possible orders, counted in operations with a known outcome. After it the model is in
    `state`, and one of `stuck` has to come next, but each had another result than the model's.
    """

    key: Hashable
    prefix: tuple[HistoryOperation, ...]
    state: Hashable
    stuck: tuple[Stuck, ...]
    returned: int

    def __str__(self) -> str:
        placed = sum(operation.returned_at is not None for operation in self.prefix)
        lines = [
            f"{self.key!r} is not linearizable: no order places more than {placed} of {self.returned} results"
        ]
        if self.prefix:
            lines.append(
                f"such an order ends (last {SHOWN} at most):" if placed > SHOWN else "such an order:"
            )
            lines += [f"  {operation}" for operation in self.prefix[-SHOWN:]]
        lines.append(f"the state is then {self.state!r}, and none of these can come next:")
        lines += [f"  {operation}: must be {answer!r}" for operation, answer in self.stuck]
        return "\n".join(lines)


class LinearizabilityResult(NamedTuple):
    """The result of `check`. `steps` is the number of calls of the model, a cost that is the same on every machine."""

    violation: Violation | None
    steps: int

    @property
    def ok(self) -> bool:
        """Whether the history is linearizable."""
        return self.violation is None


class TooHard(Exception):
    """Raised if a check would take too long. The history may be linearizable or not."""


def check[S: Hashable](
    history: Iterable[HistoryOperation], model: Model[S], steps_max: int = 5_000_000
) -> LinearizabilityResult:
    """Check whether a history is linearizable. The result explains the first key that is not.

    Operations with an unknown outcome may have taken effect or not. Those that are known to have failed must not be in
    the history. Raises TooHard instead of calling the model more than `steps_max` times.

    Time is spent on operations that overlap; one with an unknown outcome overlaps all that follow. With 8 clients that
    never pause, 2,000 operations of a key take a tenth of a second, and a second if 100 of them (20 of a log) have an
    unknown outcome. A violation takes a few seconds.
    """
    keys: dict[Hashable, list[HistoryOperation]] = {}
    for operation in history:
        if operation.returned_at is not None and operation.returned_at < operation.invoked_at:
            raise ValueError(f"returned before it was invoked: {operation}")
        if operation.returned_at is not None or not model.is_read(operation):  # else it tells nothing
            keys.setdefault(model.key(operation), []).append(operation)
    steps = 0
    for key, operations in keys.items():
        search = _Search(key, operations, model, steps_max - steps)
        violation = search.run()
        steps += search.steps
        if violation is not None:
            return LinearizabilityResult(violation, steps)
    return LinearizabilityResult(None, steps)


class _Events:
    """Calls and returns of operations in the order of time, as linked lists from which operations can be removed.

    Events are numbered by time. One list, from HEAD on, has the calls and returns of operations with a known outcome.
    The other, from `opened` on, has the calls of those with an unknown outcome. Both are circular.
    """

    HEAD = 0

    def __init__(self, operations: list[HistoryOperation]) -> None:
        times = [(operation.invoked_at, 0, index) for index, operation in enumerate(operations)]
        for index, operation in enumerate(operations):
            if operation.returned_at is not None:
                times.append((operation.returned_at, 1, index))
        times.sort()  # calls before returns of the same ns: they overlap
        self.opened = len(times) + 1
        self.operation = [0] * (len(times) + 2)  # event -> index of its operation
        self.end = [0] * (len(times) + 2)  # call -> its return, or 0 if that is unknown; return -> 0
        call_of: dict[int, int] = {}
        known, opened = [self.HEAD], [self.opened]
        for event, (_, is_return, index) in enumerate(times, 1):
            self.operation[event] = index
            ring = opened if operations[index].returned_at is None else known
            ring.append(event)
            if is_return:
                self.end[call_of[index]] = event
            else:
                call_of[index] = event
        self.after, self.before = [0] * (len(times) + 2), [0] * (len(times) + 2)
        for ring in known, opened:
            for left, right in zip(ring, ring[1:] + ring[:1], strict=True):
                self.after[left], self.before[right] = right, left

    def remove(self, call: int) -> None:
        """Remove the call and the return of an operation."""
        after, before = self.after, self.before
        for event in (call, self.end[call]) if self.end[call] else (call,):
            after[before[event]], before[after[event]] = after[event], before[event]

    def put_back(self, call: int) -> None:
        """Undo the latest `remove`, which was of this operation."""
        after, before = self.after, self.before
        for event in (self.end[call], call) if self.end[call] else (call,):
            after[before[event]] = before[after[event]] = event

    def due(self) -> Iterator[int]:
        """Yield the calls, with a known outcome, before the first return. One of these has to be placed next."""
        event = self.after[self.HEAD]
        while self.end[event]:
            yield event
            event = self.after[event]

    def optional(self) -> Iterator[int]:
        """Yield the calls with an unknown outcome before the first return. `remove` and `put_back` may come between."""
        first_return = self.after[self.HEAD]
        while self.end[first_return]:
            first_return = self.after[first_return]
        event = self.after[self.opened]
        while event < first_return:
            yield event
            event = self.after[event]


class _Placed(NamedTuple):
    call: int
    state_before: Any


class _Search:
    """Searches for an order of one key's operations.

    An operation with an unknown outcome could come at any time, or not at all, which would make the search exponential.
    But if nobody saw its effect, the order is also valid without it. So it is only placed if
    - it changes the state, and the next operation depends on that;
    - no order with fewer such operations led to the same state with the same others;
    - all earlier ones with the same arguments are placed.

    A read is placed as soon as it fits, and is not tried later: any order that has it later is also valid with it now.
    """

    def __init__(
        self, key: Hashable, operations: list[HistoryOperation], model: Model[Any], steps_max: int
    ) -> None:
        self.key, self.operations, self.model, self.steps_max = key, operations, model, steps_max
        self.events = _Events(operations)
        self.reads = [model.is_read(operation) for operation in operations]
        self.same_before = _find_same_calls(operations)
        self.returned = self.left = sum(operation.returned_at is not None for operation in operations)
        self.state: Any = model.initial
        self.known = self.unknown = 0  # bit masks of what is placed, by index
        self.placed: list[_Placed] = []
        self.tried: dict[tuple[int, Any], list[int]] = {}  # known, state -> masks of unknown
        self.steps = 0
        self.deepest: tuple[int, list[_Placed], Any, list[int]] = (self.returned + 1, [], None, [])

    def run(self) -> Violation | None:
        """Search for an order. Return None if there is one, else the reason why there is none."""
        frames = [self._candidates()]
        while self.left:
            for call in frames[-1]:
                if self._place(call):
                    if self.reads[self.events.operation[call]]:
                        frames[-1] = iter(())  # no other needs to be tried here: see the class
                    frames.append(self._candidates())
                    break
            else:
                if self.left < self.deepest[0]:
                    self.deepest = (self.left, self.placed.copy(), self.state, list(self.events.due()))
                if not self.placed:
                    return self._violation()
                frames.pop()
                self._take_back()
        return None

    def _candidates(self) -> Iterator[int]:
        """Return the calls that may come next: reads first, then by the time of their return, optional ones last."""
        due = list(self.events.due())
        due.sort(key=lambda call: (not self.reads[self.events.operation[call]], self.events.end[call]))
        return chain(due, self.events.optional())

    def _place(self, call: int) -> bool:
        """Place an operation next if it fits there and was not tried yet. Return whether it was placed."""
        index = self.events.operation[call]
        operation, bit = self.operations[index], 1 << index
        is_known = operation.returned_at is not None
        known, unknown = (self.known | bit, self.unknown) if is_known else (self.known, self.unknown | bit)
        if self.same_before[index] & ~self.unknown:
            return False
        state, result = self._step(self.state, operation)
        if (result != operation.result) if is_known else (state == self.state):
            return False
        if self._is_independent(operation, state):
            return False
        tried = self.tried.setdefault((known, state), [])
        if any(fewer & unknown == fewer for fewer in tried):
            return False
        tried.append(unknown)
        self.placed.append(_Placed(call, self.state))
        self.events.remove(call)
        self.known, self.unknown, self.state = known, unknown, state
        self.left -= is_known
        return True

    def _is_independent(self, operation: HistoryOperation, state: Any) -> bool:
        """Return whether the operation before has an unknown outcome, and `operation` does not depend on it."""
        if not self.placed or self.events.end[self.placed[-1].call]:
            return False
        without, result = self._step(self.placed[-1].state_before, operation)
        return bool(without == state and (operation.returned_at is None or result == operation.result))

    def _take_back(self) -> None:
        call, self.state = self.placed.pop()
        self.events.put_back(call)
        bit = 1 << self.events.operation[call]
        if self.events.end[call]:
            self.known ^= bit
            self.left += 1
        else:
            self.unknown ^= bit

    def _step(self, state: Any, operation: HistoryOperation) -> tuple[Any, Any]:
        if self.steps == self.steps_max:
            raise TooHard(f"undecided after {self.steps} steps at {self.key!r}")
        self.steps += 1
        return self.model.step(state, operation.operation, operation.arguments)

    def _violation(self) -> Violation:
        _, placed, state, due = self.deepest
        prefix = tuple(self.operations[self.events.operation[call]] for call, _ in placed)
        stuck = [self.operations[self.events.operation[call]] for call in due]
        answers = [self.model.step(state, each.operation, each.arguments)[1] for each in stuck]
        return Violation(
            self.key, prefix, state, tuple(map(Stuck, stuck, answers, strict=False)), self.returned
        )


def _find_same_calls(operations: list[HistoryOperation]) -> list[int]:
    """For each operation with an unknown outcome, return the bit of the last earlier one with the same arguments."""
    same_before = [0] * len(operations)
    newest: dict[tuple[str, tuple[Hashable, ...]], int] = {}
    for index in sorted(range(len(operations)), key=lambda index: operations[index].invoked_at):
        operation = operations[index]
        if operation.returned_at is None:
            call = operation.operation, operation.arguments
            same_before[index] = newest.get(call, 0)
            newest[call] = 1 << index
    return same_before
