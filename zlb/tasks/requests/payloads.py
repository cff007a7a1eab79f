"""Packs the arguments and outcomes of requests as plain data. No end ever unpickles them."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from zlb.calls.exchange.plain_data import ALLOWED, DataTooLarge, DataWriter
from zlb.calls.packing.volunteer_results import decode_value
from zlb.calls.task_functions import call_task, describe_failure, make_failure
from zlb.core.limits import DATA_TEXT_MAX, REQUEST_BYTES_MAX
from zlb.core.work import Ending


def pack_arguments(task: str, args: Sequence[Any], kwargs: Mapping[str, Any]) -> bytes:
    """Raise `TypeError` if they are not plain data, and `ValueError` if they are too large."""
    return _pack([list(args), dict(kwargs)], f"the input of {task}")


def answer(task: str, function: Callable[..., Any], params: bytes) -> tuple[Ending, bytes]:
    """Call a task with packed arguments. Return how that has ended, and the packed result or exception."""
    try:
        args, kwargs = decode_value(params)
        result = call_task(function, args, kwargs)
        return Ending.RETURNED, _pack(result, f"the result of {task}")
    except BaseException as error:  # noqa: BLE001 - it is the client's. The pool notices its own interrupts.
        return Ending.RAISED, _pack(list(describe_failure(error, DATA_TEXT_MAX)), "an exception")


def read_answer(subject: str, ending: Ending, value: bytes) -> Any:
    """Return the result from `answer`, or raise its exception as a `JobFailed` of `subject`."""
    decoded = decode_value(value)
    if ending is Ending.RETURNED:
        return decoded
    summary, trace = map(str, decoded)
    raise make_failure(subject, summary, trace)


def _pack(value: object, subject: str) -> bytes:
    writer = DataWriter(bytes_max=REQUEST_BYTES_MAX)
    try:
        writer.add(value)
    except TypeError as error:
        raise TypeError(f"{subject} contains a {error}, but requests carry only {ALLOWED}") from None
    except DataTooLarge as error:
        limit = f"requests carry at most {REQUEST_BYTES_MAX >> 20} MiB"
        raise ValueError(f"{subject} is too large ({limit}): {error}") from None
    return bytes(writer.document)
