"""One machine's answer to a batch, read as data, and whether two answers are the same.

Equal values need not have equal encodings, since the order of a set or dict may differ between processes. And `==` is
too lax, since it takes 1, 1.0 and True for the same, and too strict, since a NaN differs from itself.
"""

import cmath
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from types import MappingProxyType
from typing import Any, NamedTuple

from zlb.calls.exchange.command_errors import NOT_FOUND, CommandFailed
from zlb.calls.exchange.plain_data import DataWriter
from zlb.calls.exchange.regional_settings import ZONE_DIFFERS, ZONE_REPORT, read_difference
from zlb.calls.exchange.results import IN_PROJECT_REPORT
from zlb.calls.packing.pickled_calls import note_origin, pass_on_report
from zlb.calls.packing.volunteer_results import DataResults, decode_results
from zlb.core import humanize
from zlb.core.grid_errors import JobFailed, WorkerLost
from zlb.store.blobs import Blob
from zlb.workspace.outputs.output_files import digest_outputs
from zlb.workspace.outputs.written_files import has_outputs
from zlb.workspace.warned import warn_once

ROUNDING = 1e-5
"""Floats that differ by less than this, relatively or absolutely, may both be honest."""

WARNINGS_MAX = 8
"""How many of one peer's notices are shown."""
_notice_counts: Counter[str] = Counter()
"""By peer, so that none can flood the log."""


class PeerAnswer(NamedTuple):
    where: str
    """The peer; empty for a process of this machine."""
    values: list[Any]
    """Of the first calls of the batch. A worker returns early if they take longer than expected."""
    errors: dict[int, BaseException]
    size: int = 0
    busy_ns: int = 0
    files: Mapping[str, bytes] = MappingProxyType({})
    """The digest of each output file. They are still in `container`."""
    container: bytes | Blob = b""
    difference: str = ""
    """A setting in which the worker says that its machine differs. It says so only with its first results."""
    notices: Sequence[str] = ()

    @property
    def is_aborted(self) -> bool:
        """Whether the calls did not run to their end, or their results were unreadable."""
        return any(isinstance(error, JobFailed | WorkerLost) for error in self.errors.values())

    @property
    def lacks_software(self) -> bool:
        """Whether calls have failed, and each for want of a program or a module."""
        return bool(self.errors) and all(map(_is_missing_software, self.errors.values()))

    def cut(self, count: int) -> PeerAnswer:
        errors = {index: error for index, error in self.errors.items() if index < count}
        return self._replace(values=self.values[:count], errors=errors)


def _is_missing_software(error: BaseException) -> bool:
    if isinstance(error, CommandFailed):
        return error.args[1:2] == (NOT_FOUND,)
    return isinstance(error, ModuleNotFoundError)


def make_failure(where: str, calls: int, error: BaseException) -> PeerAnswer:
    return PeerAnswer(where, [None] * calls, dict.fromkeys(range(calls), error))


def read_answer(where: str, results: DataResults, calls: int, busy_ns: int, takes_files: bool) -> PeerAnswer:
    """Results that are not valid data fail all `calls`."""
    packed = results.packed
    files: dict[str, bytes] = {}
    try:
        if takes_files and has_outputs(packed):
            rest, files = digest_outputs(packed)
            results = DataResults(rest)
        values, errors, notices = decode_results(results, calls)
    except (OSError, ValueError, MemoryError) as error:
        why = f"the result from {humanize.shorten(where)} is not valid data: {error}"
        return make_failure(where, calls, JobFailed(why))
    difference = ""
    for text in notices:
        if setting := read_difference(text):
            difference = setting
            if text.startswith(ZONE_REPORT):
                warn_once(ZONE_DIFFERS, f"{humanize.shorten(where)}: {ZONE_DIFFERS}")
        if not pass_on_report(text, where) and _notice_counts[where] < WARNINGS_MAX:
            _notice_counts[where] += 1
            warn_once(text, f"{humanize.shorten(where)}: {text}" if where else text)
    for raised in set(errors.values()) if where else ():
        note_origin(raised, where, IN_PROJECT_REPORT in notices)
    size = len(packed) if isinstance(packed, bytes) else packed.size
    answer = PeerAnswer(where, values, errors, size, busy_ns, difference=difference, notices=notices)
    # The files of failed commands, such as logs, are delivered, but may differ between honest machines.
    return answer._replace(files={} if errors else files, container=packed) if files else answer


def agree(first: PeerAnswer, second: PeerAnswer) -> bool:
    """Return whether two answers are the same in the calls that both have."""
    for index, (one, other) in enumerate(zip(first.values, second.values, strict=False)):
        if index in first.errors or index in second.errors:
            if _identify_error(first.errors.get(index)) != _identify_error(second.errors.get(index)):
                return False
        elif not is_same(one, other):
            return False
    return first.files == second.files


def is_identical(first: PeerAnswer, second: PeerAnswer) -> bool:
    """Return whether answers that agree also have the same order of keys, signs of zeros, and texts of errors."""
    if first.errors and (first.container or second.container):  # the files of a failure are not compared
        return False
    if any(error.args != second.errors[index].args for index, error in first.errors.items()):
        return False
    try:
        return all(
            _encode(one) == _encode(other) for one, other in zip(first.values, second.values, strict=True)
        )
    except TypeError, ValueError:  # no honest worker would have sent it
        return False


def _encode(value: object) -> bytearray:
    writer = DataWriter()
    writer.add(value)
    return writer.document


def contradict(first: PeerAnswer, second: PeerAnswer) -> bool:
    """Return whether two answers differ by more than rounding, or an error that one machine may have had, explains."""
    return first is not second and bool(list_contradictions(first, second))


def list_contradictions(first: PeerAnswer, second: PeerAnswer) -> list[int]:
    """Return the indexes of the calls in which two answers contradict each other. Files belong to all calls."""
    failed = first.errors.keys() | second.errors.keys()
    have_other_files = not failed and first.files != second.files
    return [
        index
        for index, (one, other) in enumerate(zip(first.values, second.values, strict=False))
        if have_other_files or (index not in failed and not is_same(one, other, ROUNDING))
    ]


def _identify_error(error: BaseException | None) -> object:
    """The texts of exceptions have paths and addresses, which differ between honest machines."""
    return error.args[1:3] if isinstance(error, CommandFailed) else type(error)


def is_same(one: Any, other: Any, tolerance: float = 0) -> bool:
    """Return whether two decoded values have the same types and contents throughout."""
    kind = type(one)
    if kind is not type(other):
        return False
    if kind is list or kind is tuple:
        return len(one) == len(other) and all(map(is_same, one, other, [tolerance] * len(one), strict=False))
    if kind is dict:
        ours, theirs = ({_identify_key(key): value for key, value in side.items()} for side in (one, other))
        if ours.keys() != theirs.keys():
            return bool(tolerance) and _differ_in_floats_only(one, other)
        return all(is_same(ours[key], theirs[key], tolerance) for key in ours)
    if kind is set or kind is frozenset:
        if tolerance:
            return _differ_in_floats_only(one, other)
        return len(one) == len(other) and set(map(_identify_key, one)) == set(map(_identify_key, other))
    if kind is float or kind is complex:
        is_close = cmath.isclose(one, other, rel_tol=tolerance, abs_tol=tolerance)
        return is_close or (cmath.isnan(one) and cmath.isnan(other))
    return _is_same_array(one, other, tolerance) if kind.__module__ == "numpy" else bool(one == other)


def _identify_key(key: Any) -> object:
    kind = type(key)
    if kind is tuple or kind is frozenset:
        return kind, kind(map(_identify_key, key))
    if kind.__module__ == "numpy":  # some have no `repr`
        return kind, key.dtype.str, key.tobytes()
    return kind, key if kind in (int, str, bytes) else repr(key)


def _differ_in_floats_only(one: Iterable[Any], other: Iterable[Any]) -> bool:
    """Rounding can merge or reorder keys, so there is no telling which floats of two sets belong together."""
    return set(map(_blank_floats, one)) == set(map(_blank_floats, other))


def _blank_floats(key: Any) -> object:
    kind = type(key)
    if kind is tuple or kind is frozenset:
        return kind, kind(map(_blank_floats, key))
    is_float = kind in (float, complex) or (kind.__module__ == "numpy" and key.dtype.kind in "fc")
    return kind if is_float else _identify_key(key)


def _is_same_array(one: Any, other: Any, tolerance: float) -> bool:
    import numpy as np

    if one.dtype != other.dtype or one.shape != other.shape:
        return False
    if names := one.dtype.names:  # the padding between fields may hold anything
        return all(_is_same_array(np.asarray(one)[n], np.asarray(other)[n], tolerance) for n in names)
    if one.dtype.kind not in "fc":
        return bool(one.tobytes() == other.tobytes())
    with np.errstate(all="ignore"):
        return bool(np.allclose(one, other, tolerance, tolerance, equal_nan=True))
