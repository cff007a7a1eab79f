"""The digests of earlier releases, by which the results in their checkpoints are found. They must not change."""

import sys
from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from hashlib import sha256
from types import CodeType, FunctionType
from typing import Any

from zlb.calls.program.common.library_values import is_stateless
from zlb.calls.program.common.source_reports import digest_bytes
from zlb.calls.program.common.value_encoder import describe_constant, take_descriptor_apart
from zlb.calls.program.submitter.digests import ValueWalk
from zlb.calls.program.submitter.own_code import digest_code
from zlb.calls.program.submitter.syntax_digests import PYTHON
from zlb.maps.checkpoint.watched_sources import SOURCE, digest_source, locate_source, read_source

LEGACY_WALK = "0.3.0"
"""The name under which checkpoints store `LegacyWalk`."""


def infer_python(walk: str, sources: Mapping[str, Sequence[str]]) -> str:
    """Return the version of Python of a run that has not stored it, if its name or an unedited source shows that."""
    if walk == "code on 3.14":
        return "3.14"
    is_equal = []
    for name, (content, code, path) in sources.items():
        path = locate_source(name.removeprefix(SOURCE), path)
        if code and (text := read_source(path)) and digest_bytes(text) == content:
            is_equal.append(digest_source(path, text, digest_code) == code)
    return PYTHON if is_equal and all(is_equal) else ""


class AnnotatedWalk(ValueWalk):
    """The walk of release 0.4.0. It differs only on Python 3.14, where moving an annotated class is a change."""

    _annotators = ()


class LegacyWalk(AnnotatedWalk):
    """The walk of release 0.3.0. `opaque` also lists what it left out although it can affect a result."""

    def _encode_sequence(self, values: tuple[Any, ...] | list[Any]) -> bytes:
        return self._encode_all(type(values).__name__, values)

    def _take_apart(self, value: Any) -> Iterable[object]:
        kind = type(value)
        numpy = sys.modules.get("numpy")
        if numpy and kind in (numpy.ndarray, numpy.memmap):
            data = value.tolist() if value.dtype.hasobject else value.ravel().view(numpy.uint8).data
            return value.dtype, value.shape, data
        if (parts := take_descriptor_apart(value)) is not None:
            return parts
        if self._is_wrapper(value):
            if kind is partial:
                self.opaque.append(kind.__name__)
            return kind, value.__wrapped__, getattr(value, "targetoptions", None)
        try:
            return self._reduce(value)
        except Exception:  # noqa: BLE001 - it counted only by its type
            if not is_stateless(kind):
                self.opaque.append(kind.__name__)
            return [kind]

    def _digest_code(self, code: CodeType) -> bytes:
        arguments = code.co_argcount, code.co_posonlyargcount, code.co_kwonlyargcount, code.co_flags
        names = code.co_names, code.co_varnames, code.co_freevars, code.co_cellvars
        constants = describe_constant(code.co_consts, self._digest_code)
        return sha256(
            ascii((code.co_code, code.co_exceptiontable, arguments, names, constants)).encode()
        ).digest()

    def _add_whole_module(self, name: str) -> None:
        self._add_sources(name)

    def _add_indirect_uses(self, function: FunctionType) -> None:
        pass
