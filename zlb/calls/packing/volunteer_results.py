"""Reads results that a volunteer may have made up: as data, and never as a pickle.

Every byte here is hostile input. A general MessagePack decoder would build whatever the document says, such as a
billion empty lists from a gigabyte, before anything could look at it. This one counts as it reads, so time and memory
are bounded by `DATA_VALUES_MAX` and the size of the input. It creates only the types that `exchange/plain_data.py`
lists, and imports no module but NumPy."""

import builtins
import math
import re
import struct
from collections import Counter
from collections.abc import Iterator
from typing import Any, NamedTuple

from zlb.calls.exchange import plain_data as formats
from zlb.calls.exchange.command_errors import CommandFailed
from zlb.calls.exchange.plain_data import Tag
from zlb.core import limits
from zlb.core.grid_errors import RemoteTraceback
from zlb.core.humanize import escape_controls
from zlb.store.blobs import Blob
from zlb.store.buffers import BUFFER_BYTES_MIN, locate_parts

ENVELOPE_DEPTH = 2
ENVELOPE_VALUES, VALUES_PER_CALL = 1024, 16
"""What the lists of values, errors and notices may add to the limits."""
EQUAL_HASHES_MAX = 256
"""Keys with one hash make a dict or set take quadratic time."""

_NUMBERS = {
    formats.FLOAT: struct.Struct(">d"),
    formats.INT32: struct.Struct(">i"),
    formats.INT64: struct.Struct(">q"),
}
_CONSTANTS = {formats.NONE: None, formats.FALSE: False, formats.TRUE: True}
_read_size = struct.Struct(">I").unpack_from
_PLAIN_DTYPE = re.compile(r"[<>|](?:[biufcSUV][0-9]{1,9}|[mM]8(?:\[(?:[1-9][0-9]{0,8})?[A-Za-z]{1,2}\])?)")


class InvalidData(ValueError):
    pass


class TooManyValues(ValueError):
    pass


class DataResults(NamedTuple):
    """Results that must not be unpickled. They are neither `bytes` nor a `Blob`, which `unpack_results` takes."""

    packed: bytes | Blob


class Decoded(NamedTuple):
    """A value for each of the first calls of a batch, and the exceptions of those that have failed."""

    values: list[Any]
    errors: dict[int, BaseException]
    notices: list[str]


def decode_results(results: DataResults, calls: int) -> Decoded:
    """Read the results of at most `calls` calls. Raise `InvalidData`, and nothing else."""
    try:
        document, *buffers = _split(results.packed)
        values_max = limits.DATA_VALUES_MAX + ENVELOPE_VALUES + VALUES_PER_CALL * calls
        reader = _DataReader(document, iter(buffers), values_max)
        return _open_envelope(reader.read_whole(), calls)
    except Exception as error:  # noqa: BLE001 - struct, NumPy and the built-in types each have their own
        raise InvalidData(escape_controls(str(error)[: limits.TEXT_BYTES_MAX])) from None


def decode_value(document: bytes, values_max: int = limits.DATA_VALUES_MAX) -> Any:
    """Read the only value of a `DataWriter` without buffers. A malformed document may raise any `Exception`."""
    return _DataReader(memoryview(document), iter(()), values_max).read_whole()


def _split(packed: bytes | Blob) -> list[memoryview]:
    if isinstance(packed, bytes):
        return [memoryview(packed)]
    view = packed.view()
    mark, count = struct.unpack_from("<QQ", view)
    if mark or not 0 < count <= 1 + len(view) // BUFFER_BYTES_MIN:
        raise ValueError("it is not a container of results")
    return [view[part] for part in locate_parts(view)]


class _DataReader:
    def __init__(self, document: memoryview, buffers: Iterator[memoryview], values_max: int) -> None:
        self._document, self._buffers = document, buffers
        self._values_left = values_max
        self.offset = 0

    def read_whole(self) -> Any:
        value = self.read(0)
        if self.offset != len(self._document):
            raise ValueError("its length is wrong")
        return value

    def read(self, depth: int) -> Any:
        document, start = self._document, self.offset + 1
        kind, self.offset = document[start - 1], start
        if kind < formats.FIXINT_END:
            return kind
        if number := _NUMBERS.get(kind):
            self.offset += number.size
            return number.unpack_from(document, start)[0]
        if kind in _CONSTANTS:
            return _CONSTANTS[kind]
        if kind not in (formats.TEXT, formats.BYTES, formats.ARRAY, formats.MAP):
            raise ValueError(f"byte {start - 1} is {kind:#x}, which begins no value")
        (size,), self.offset = _read_size(document, start), start + 4
        if kind == formats.MAP:
            items = self._read_items(2 * size, depth)
            return dict(zip(_check_keys(items[::2]), items[1::2], strict=True))
        if kind == formats.ARRAY:
            return self._read_array(size, depth)
        data = document[self.offset : self.offset + size]
        self.offset += size  # if that is beyond the end, the next step or the final check fails
        return bytes(data) if kind == formats.BYTES else str(data, "utf-8", "surrogatepass")

    def _read_items(self, count: int, depth: int) -> list[Any]:
        self._values_left -= count
        if self._values_left < 0:
            raise TooManyValues(f"it has more than {limits.DATA_VALUES_MAX:,} values")
        if depth >= limits.DATA_DEPTH_MAX + ENVELOPE_DEPTH:
            raise ValueError(f"it is nested more than {limits.DATA_DEPTH_MAX} deep")
        return [self.read(depth + 1) for _ in range(count)]

    def _read_array(self, size: int, depth: int) -> Any:
        if not size or self._document[self.offset] != formats.EXTENSION:
            return self._read_items(size, depth)
        tag = Tag(self._document[self.offset + 1])
        self.offset += 3
        self._values_left -= 1
        match tag, self._read_items(size - 1, depth):
            case Tag.TUPLE, items:
                return tuple(items)
            case Tag.SET | Tag.FROZENSET, items:
                # Sorted, because the order of insertion shows when a set is iterated.
                return (set if tag is Tag.SET else frozenset)(sorted(_check_keys(items), key=hash))
            case Tag.BYTEARRAY, [bytes(data)]:
                return bytearray(data)
            case Tag.BIG_INT, [bytes(data)]:
                return int.from_bytes(data, signed=True)
            case Tag.COMPLEX, [float(real), float(imaginary)]:
                return complex(real, imaginary)
            case Tag.NUMPY_ARRAY | Tag.NUMPY_SCALAR, [descr, list(shape), str(order), bytes() | None as data]:
                content = next(self._buffers) if data is None else bytearray(data)
                array = _make_array(descr, shape, order, content)
                return array if tag is Tag.NUMPY_ARRAY else array.reshape(())[()]
        raise ValueError(f"the parts of a {tag.name} are wrong")


def _check_keys(keys: list[Any]) -> list[Any]:
    if len(keys) > EQUAL_HASHES_MAX and max(Counter(map(hash, keys)).values()) > EQUAL_HASHES_MAX:
        raise ValueError(f"more than {EQUAL_HASHES_MAX} keys have the same hash")
    return keys


def _make_array(descr: object, shape: list[Any], order: Any, content: bytearray | memoryview) -> Any:
    import numpy as np

    _check_dtype(descr)
    _check_shape(shape)
    dtype = np.lib.format.descr_to_dtype(descr)  # type: ignore[arg-type]
    return np.frombuffer(content, dtype).reshape(shape, order=order)


def _check_dtype(descr: object) -> None:
    """An array with objects would be an array of pointers that the sender has chosen."""
    if type(descr) is list:
        for _, kind, *shape in descr:
            _check_dtype(kind)
            _check_shape(*shape or [()])
    elif type(descr) is not str or not _PLAIN_DTYPE.fullmatch(descr):
        raise ValueError("an array has a dtype that is not plain data")


def _check_shape(shape: Any) -> None:
    """An empty array can claim any number of rows."""
    limit = limits.DATA_RESULT_BYTES_MAX
    is_valid = len(shape) <= 64 and all(type(size) is int and 0 <= size <= limit for size in shape)
    if not is_valid or math.prod(filter(None, shape)) > limit:
        raise ValueError("an array has an invalid shape")


def _open_envelope(envelope: object, calls: int) -> Decoded:
    match envelope:
        case [list(values), dict(errors), list(notices)] if len(values) <= calls and (values or -1 in errors):
            if not all(type(index) is int and -1 <= index < len(values) for index in errors):
                raise ValueError("it reports an error for an unknown call")
            texts = [_clean(text)[: limits.TEXT_BYTES_MAX] for _, text in notices[: limits.DATA_NOTICES_MAX]]
            if -1 in errors:
                return Decoded([None] * calls, dict.fromkeys(range(calls), _make_error(errors[-1])), texts)
            return Decoded(values, {index: _make_error(error) for index, error in errors.items()}, texts)
    raise ValueError("it does not have the results of these calls")


def _make_error(encoded: object) -> BaseException:
    error: BaseException
    match encoded:
        case ["CommandFailed", [str(why), int() | None as code, *ending], trace] if _is_ending(ending):
            code = None if code is None else code & 0xFFFF_FFFF
            error = CommandFailed(_clean(why) or "it failed", code, *ending)
        case [str(name), [text], trace]:
            error = _make_builtin_error(name, _clean(text))
        case _:
            raise ValueError("it has a malformed exception")
    error.__cause__ = RemoteTraceback(_clean(trace))
    return error


def _is_ending(ending: list[object]) -> bool:
    """Return whether these are a command's stdout and stderr, and perhaps its seconds and its slot."""
    match ending:
        case [bytes() | str(), bytes() | str()]:
            return True
        case [bytes() | str(), bytes() | str(), float(seconds)]:
            return math.isfinite(seconds)
        case [bytes() | str(), bytes() | str(), float() | None as timed, int(slot)]:
            return math.isfinite(timed or 0) and 0 < slot < 1e9
    return False


def _make_builtin_error(name: str, text: str) -> Exception:
    """A volunteer cannot raise `SystemExit` or `KeyboardInterrupt` here, which programs do not catch."""
    kind = vars(builtins).get(name)
    if not (isinstance(kind, type) and issubclass(kind, Exception)) or kind is ExceptionGroup:
        return RuntimeError(f"{_clean(name)}: {text}")
    if issubclass(kind, UnicodeError):  # its subclasses need five arguments
        return UnicodeError(text)
    return kind(text)


def _clean(text: object) -> str:
    if type(text) is not str:
        raise ValueError("a message is not text")
    return escape_controls(text[: limits.DATA_TEXT_MAX].encode(errors="backslashreplace").decode())
