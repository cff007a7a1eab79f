"""Encodes results as data, for a submitter that does not unpickle them.

`calls/packing/volunteer_results.py` is the decoder.

The format is MessagePack. It is written here with the standard library only, because a worker's environment need not
have any package. A type that MessagePack lacks is an array whose first element is a `Tag`, as an extension value, so
that one pass can read the document and bound it. Only exact types are taken: a subclass would arrive as something else.
"""

import builtins
import struct
import sys
from collections.abc import Callable, Collection
from enum import IntEnum
from itertools import chain
from typing import Any

from zlb.core.conversions import advise_conversion
from zlb.core.limits import DATA_DEPTH_MAX, DATA_RESULT_BYTES_MAX, DATA_TEXT_MAX, DATA_VALUES_MAX
from zlb.store.buffers import BUFFER_BYTES_MIN

NONE, FALSE, TRUE, BYTES, FLOAT, INT32, INT64, EXTENSION = 0xC0, 0xC2, 0xC3, 0xC6, 0xCB, 0xD2, 0xD3, 0xD4
TEXT, ARRAY, MAP = 0xDB, 0xDD, 0xDF
"""The MessagePack formats in use, besides the positive fixint."""
FIXINT_END = 0x80
ALLOWED = "None, numbers, str, bytes, list, tuple, dict, set, and NumPy arrays and scalars without objects"

_sized, _float = struct.Struct(">BI").pack, struct.Struct(">Bd").pack
_int32, _int64 = struct.Struct(">Bi").pack, struct.Struct(">Bq").pack


class Tag(IntEnum):
    TUPLE = 1
    SET = 2
    FROZENSET = 3
    BYTEARRAY = 4
    BIG_INT = 5
    COMPLEX = 6
    NUMPY_ARRAY = 7
    """Its dtype as in a .npy file, shape, order, and bytes. None stands for the next buffer beside the document."""
    NUMPY_SCALAR = 8


_COLLECTIONS: dict[type, Tag] = {tuple: Tag.TUPLE, set: Tag.SET, frozenset: Tag.FROZENSET}


class DataTooLarge(ValueError):
    pass


class DataWriter:
    """Appends values to `document`. With `splits`, the contents of large arrays go to `buffers` without a copy.

    With `sorts_sets`, the document does not depend on the order of a set, which differs between processes.
    """

    def __init__(
        self,
        splits: bool = False,
        translate: Callable[[str], str] = str,
        bytes_max: int = 0,
        sorts_sets: bool = False,
    ) -> None:
        self._sorts_sets = sorts_sets
        self._bytes_max = bytes_max or DATA_RESULT_BYTES_MAX
        self._translate = translate
        self.document = bytearray()
        self.buffers: list[memoryview] = []
        self._splits, self._values_left, self._buffer_bytes = splits, DATA_VALUES_MAX, 0

    def add(self, value: object) -> None:
        """Append a value. Raise `TypeError` or `DataTooLarge` instead, and leave all as it was."""
        size, buffers, *counts = len(self.document), len(self.buffers), self._values_left, self._buffer_bytes
        try:
            self._write(value, 0)
            self._check_size(0)
        except BaseException:
            del self.document[size:], self.buffers[buffers:]
            self._values_left, self._buffer_bytes = counts
            raise

    def _write(self, value: Any, depth: int) -> None:
        kind, document = type(value), self.document
        if kind is float:
            document += _float(FLOAT, value)
        elif kind is int:
            self._write_int(value, depth)
        elif kind is str or kind is bytes:
            data = value if kind is bytes else self._translate(value).encode("utf-8", "surrogatepass")
            self._check_size(len(data))
            document += _sized(BYTES if kind is bytes else TEXT, len(data))
            document += data
        elif value is None or kind is bool:
            document.append(NONE if value is None else TRUE if value else FALSE)
        elif kind is list:
            self._write_items(value, depth)
        elif kind is dict:
            self._enter(2 * len(value), depth)
            document += _sized(MAP, len(value))
            for item in chain.from_iterable(value.items()):
                self._write(item, depth + 1)
        elif kind in _COLLECTIONS:
            if self._sorts_sets and kind is not tuple:
                value = sorted(value, key=_encode_sorted)
            self._write_items(value, depth, _COLLECTIONS[kind])
        elif kind is bytearray:
            self._write_items([bytes(value)], depth, Tag.BYTEARRAY)
        elif kind is complex:
            self._write_items([value.real, value.imag], depth, Tag.COMPLEX)
        else:
            self._write_numpy(value, depth)

    def _write_int(self, value: int, depth: int) -> None:
        if 0 <= value < FIXINT_END:
            self.document.append(value)
        elif (bits := value.bit_length()) < 64:
            self.document += _int32(INT32, value) if bits < 32 else _int64(INT64, value)
        else:
            self._write_items([value.to_bytes(bits // 8 + 1, signed=True)], depth, Tag.BIG_INT)

    def _write_items(self, items: Collection[object], depth: int, tag: Tag | None = None) -> None:
        self._enter(len(items) + bool(tag), depth)
        self.document += _sized(ARRAY, len(items) + bool(tag))
        if tag:
            self.document += bytes((EXTENSION, tag, 0))
        for item in items:
            self._write(item, depth + 1)

    def _write_numpy(self, value: Any, depth: int) -> None:
        numpy, kind = sys.modules.get("numpy"), type(value)
        if numpy is None or not _is_of_numpy(value, numpy):
            module = "" if kind.__module__ in ("builtins", "__main__") else f"{kind.__module__}."
            raise TypeError(f"{module}{kind.__qualname__}{advise_conversion(kind)}")
        array = numpy.asarray(value)
        if array.dtype.hasobject or not array.itemsize or array.dtype.isbuiltin == 2:  # 2: another library's
            raise TypeError(f"numpy.ndarray with dtype {array.dtype}")
        self._check_size(array.nbytes)
        order = "F" if array.flags.fnc else "C"
        view = memoryview(array.ravel(order).view(numpy.uint8))
        content = None
        if self._splits and len(view) >= BUFFER_BYTES_MIN:
            self.buffers.append(view)
            self._buffer_bytes += len(view)
        else:
            content = bytes(view)
        parts = [numpy.lib.format.dtype_to_descr(array.dtype), list(array.shape), order, content]
        self._write_items(parts, depth, Tag.NUMPY_ARRAY if kind is numpy.ndarray else Tag.NUMPY_SCALAR)

    def _enter(self, count: int, depth: int) -> None:
        self._values_left -= count
        if depth >= DATA_DEPTH_MAX:
            raise DataTooLarge(f"it is nested more than {DATA_DEPTH_MAX} deep, or contains itself")
        if self._values_left < 0:
            raise DataTooLarge(f"it has more than {DATA_VALUES_MAX:,} values: use a NumPy array")

    def _check_size(self, more: int) -> None:
        if len(self.document) + self._buffer_bytes + more > self._bytes_max:
            raise DataTooLarge(f"it has more than {self._bytes_max:,} bytes")


def _encode_sorted(value: object) -> bytearray:
    writer = DataWriter(sorts_sets=True)
    writer.add(value)
    return writer.document


def encode_error(error: BaseException, trace: str) -> bytes:
    """Return the name of the nearest built-in type of an exception, its arguments, and its traceback."""
    from zlb.calls.exchange.command_errors import CommandFailed

    writer, trace = DataWriter(), trace[-DATA_TEXT_MAX:]
    if isinstance(error, CommandFailed):
        try:
            writer.add([CommandFailed.__name__, list(error.args), trace])
        except (TypeError, DataTooLarge) as unfit:
            error = ValueError(f"the output of a failed command cannot be returned: {unfit}")
        else:
            return bytes(writer.document)
    kind = next(base for base in type(error).__mro__ if getattr(builtins, base.__name__, None) is base)
    try:
        text = error.args[0] if kind is KeyError and list(map(type, error.args)) == [str] else str(error)
    except Exception:  # noqa: BLE001 - an exception that cannot be printed
        text = ""
    prefix = "" if kind is type(error) else f"{type(error).__name__}: "
    writer.add([kind.__name__, [f"{prefix}{text}"[:DATA_TEXT_MAX]], trace])
    return bytes(writer.document)


def encode_results(
    values: list[Any],
    errors: dict[int, tuple[bytes, str]],
    notices: list[tuple[str, str]],
    large: list[memoryview] | None,
    translate: Callable[[str], str] = str,
) -> bytes:
    """Return the document `[values, errors by index, notices]`. `errors` are from `encode_error`.

    A value that is not data becomes an error. If the values fit only one by one, the later ones are removed from
    `values` and `errors`, and the submitter sends those calls again.
    """
    writer = DataWriter(splits=large is not None, translate=translate)
    for index, value in enumerate(values):
        try:
            writer.add(value)
        except (TypeError, ValueError, RecursionError) as error:
            if isinstance(error, DataTooLarge) and index:
                for later in range(index, len(values)):
                    errors.pop(later, None)
                del values[index:]
                break
            errors[index] = _explain_unfit(error)
            writer.add(None)
    if large is not None:
        large += writer.buffers
    rest = DataWriter()
    rest.document += _sized(MAP, len(errors))
    for index, (encoded, _) in errors.items():
        rest.add(index)
        rest.document += encoded
    rest.add(list(map(list, notices)))
    return b"".join((_sized(ARRAY, 3), _sized(ARRAY, len(values)), writer.document, rest.document))


def _explain_unfit(error: Exception) -> tuple[bytes, str]:
    kind = TypeError if isinstance(error, TypeError) else ValueError
    why = f"it contains a {error}. Return only {ALLOWED}" if kind is TypeError else error
    text = f"with volunteers or verify, a result must be plain data, but {why}"
    trace = f"{kind.__name__}: {text}\n"
    return encode_error(kind(text), trace), trace


def _is_of_numpy(value: object, numpy: Any) -> bool:
    """Return whether it is an array or a scalar of NumPy itself, and not of another library's subclass."""
    kind = type(value)
    if kind is numpy.ndarray:
        return True
    return isinstance(value, numpy.generic) and kind.__module__ == "numpy"
