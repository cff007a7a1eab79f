"""Messages by which peers give each other single tasks (docs/protocol.md)."""

from typing import Annotated

from msgspec import Meta, Struct

from zlb.core import limits
from zlb.core.message import Count, Key, LoadNs, Message, Name, NodeOrNone, Text

Keys = Annotated[tuple[Key, ...], Meta(max_length=limits.TASKS_PER_MESSAGE_MAX)]
Digest = Annotated[bytes, Meta(max_length=64)]


class SentTask(Struct, array_like=True, frozen=True, gc=False):
    """A task for another node: search `count` integers from `start` on, which takes about `cost_ns`."""

    task: Name
    hops: Annotated[int, Meta(ge=0, le=limits.TASK_HOPS_MAX)]
    cost_ns: Count
    kernel: Name
    params: Annotated[bytes, Meta(max_length=limits.PARAMS_BYTES_MAX)]
    start: Count
    count: Annotated[int, Meta(ge=1)]
    hits_max: Annotated[int, Meta(ge=1, le=limits.HITS_PER_REPORT_MAX)]
    offer: Count = 0
    """The offer of the receiver that it answers; 0: none."""
    to: NodeOrNone = ""
    """The neighbour of the receiver that it is for; empty: the receiver decides."""

    def __post_init__(self) -> None:
        if self.start + self.count > limits.INTEGERS_MAX:
            raise ValueError("range passes 2**64")


class TasksMove(Message, frozen=True):
    """Gives tasks to the receiver. Repeated until answered."""

    tasks: Annotated[tuple[SentTask, ...], Meta(min_length=1, max_length=limits.TASKS_PER_MESSAGE_MAX)]


class TasksMoved(Message, frozen=True):
    """Says which tasks were taken over and which were refused, and that new work would wait `load_ns`."""

    taken: Keys
    refused: Keys
    load_ns: LoadNs


class TasksWanted(Message, frozen=True):
    """Offers to take waiting tasks over, from the first node that answers. New work would wait `load_ns`."""

    offer: Annotated[int, Meta(ge=1)]
    load_ns: LoadNs


class TaskResult(Struct, array_like=True, frozen=True, gc=False):
    """The result of a task: its hits, or why it failed.

    `busy_ns` is how long it kept a slot busy.
    """

    task: Key
    hits: Annotated[tuple[tuple[Count, Digest], ...], Meta(max_length=limits.HITS_PER_REPORT_MAX)]
    busy_ns: Count
    error: Text
    worker: Name
    value: Annotated[bytes, Meta(max_length=limits.TASK_VALUE_BYTES_MAX)] = b""
    """Unused. It keeps its place, because fields are encoded by position."""


class TasksDone(Message, frozen=True):
    """Results of tasks that came from the receiver. Repeated until acknowledged."""

    results: Annotated[tuple[TaskResult, ...], Meta(min_length=1, max_length=limits.TASKS_PER_MESSAGE_MAX)]
    load_ns: LoadNs


class TasksDoneAck(Message, frozen=True):
    """Acknowledges results."""

    tasks: Keys


class TasksCancel(Message, frozen=True):
    """Ends tasks that are not needed any more. Repeated until their results come."""

    tasks: Annotated[Keys, Meta(min_length=1)]
