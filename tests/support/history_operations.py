"""The operations of clients and their results, and their file format: one JSON object a line."""

import json
from collections.abc import Hashable, Iterable, Iterator
from typing import Any, NamedTuple

from zlb.core.formats import StoredFormat

FORMAT = StoredFormat("cluster history", 1, __name__)
"""Version 1 is written without the field `format`."""
FIELDS = ("client", "operation", "arguments", "result", "invoke_ns", "return_ns")


class HistoryOperation(NamedTuple):
    """An operation of a client, and its result. Times are in ns, by one clock for all clients.

    `returned_at` is None if the client never learned the outcome: the operation may take effect at any time after
    `invoked_at`, or never. Do not record operations that are known to have failed without effect.
    Arguments and result are None, bool, int, float, str or tuples of these, so that they can be hashed and compared.
    """

    client: str
    operation: str
    arguments: tuple[Hashable, ...]
    result: Any
    invoked_at: int
    returned_at: int | None

    def __str__(self) -> str:
        call = f"{self.client} {self.operation}({', '.join(map(repr, self.arguments))})"
        if self.returned_at is None:
            return f"{call} -> ? [{self.invoked_at}, ...]"
        return f"{call} -> {self.result!r} [{self.invoked_at}, {self.returned_at}]"


def dump(history: Iterable[HistoryOperation]) -> Iterator[str]:
    """Yield a line for each operation. Raise ValueError if `load` would not return the same operation."""
    for operation in history:
        values = (*operation[:2], _thaw(operation.arguments), _thaw(operation.result), *operation[4:])
        line = json.dumps(dict(zip(FIELDS, values, strict=True)), allow_nan=False)
        _parse(line)
        yield line + "\n"


def load(lines: Iterable[str]) -> list[HistoryOperation]:
    """Return the operations in lines that `dump` wrote. Raise ValueError for the first wrong line."""
    history: list[HistoryOperation] = []
    for number, line in enumerate(lines, 1):
        if line.strip():
            if not history:
                FORMAT.check_json(line, "the history")
            try:
                history.append(_parse(line))
            except (ValueError, RecursionError) as error:
                raise ValueError(f"line {number}: {error}") from None
    return history


def _parse(line: str) -> HistoryOperation:
    fields = json.loads(line, parse_constant=_refuse)
    if not isinstance(fields, dict) or fields.keys() - {"format"} != set(FIELDS):
        raise ValueError(f"expected exactly the fields {', '.join(FIELDS)}")
    client, name, arguments, result, invoked_at, returned_at = (fields[field] for field in FIELDS)
    for field, value in (("client", client), ("operation", name)):
        if not isinstance(value, str):
            raise ValueError(f"{field} must be a string, not {value!r}")
    if not isinstance(arguments, list):
        raise ValueError(f"arguments must be an array, not {arguments!r}")
    if type(invoked_at) is not int:  # a bool is an int to isinstance
        raise ValueError(f"invoke_ns must be an integer, not {invoked_at!r}")
    if returned_at is None:
        if result is not None:
            raise ValueError(f"the result is {result!r}, but the outcome is unknown")
    elif type(returned_at) is not int or returned_at < invoked_at:
        raise ValueError(
            f"return_ns must be null or an integer of at least {invoked_at}, not {returned_at!r}"
        )
    frozen = tuple(_freeze(argument) for argument in arguments)
    return HistoryOperation(client, name, frozen, _freeze(result), invoked_at, returned_at)


def _refuse(constant: str) -> None:
    raise ValueError(f"{constant} is not valid JSON")


def _freeze(value: Any) -> Any:
    if isinstance(value, list):
        return tuple(_freeze(item) for item in value)
    if isinstance(value, dict):
        raise ValueError("arguments and result must not contain objects: use arrays")
    return value


def _thaw(value: Any) -> Any:
    if isinstance(value, tuple):
        return [_thaw(item) for item in value]
    if value is None or isinstance(value, bool | int | float | str):
        return value
    raise ValueError(f"{value!r} does not survive a round trip through JSON")
