"""Digests each part of the user's code that a kernel can reach, in the way in which a map's function is digested."""

import os
import sys
from collections.abc import Callable, Iterable, Sequence
from hashlib import sha256
from typing import Any

from zlb.calls.program.common.reports import digest_text
from zlb.calls.program.common.snapshots import CachedFunction
from zlb.calls.program.submitter.digests import ValueWalk
from zlb.calls.program.submitter.own_code import is_own
from zlb.calls.program.submitter.syntax_digests import PYTHON, SyntaxWalk
from zlb.kernels.copies.filled_caches import read_entries
from zlb.kernels.copies.variable_digests import HASH_MODULES, VariableDigests
from zlb.kernels.copies.versions import identify_version
from zlb.maps.checkpoint.watched_inputs import ENVIRONMENT, describe_files, find_signature
from zlb.search.copies.kernel_code import FILE, INSTALLED, NOT_INSTALLED, PYTHON_PART, UNKNOWN

KERNEL = "the kernel"
CACHED = "the entries of a functools.cache"


class _KernelWalk(ValueWalk):
    """A walk that also reads hash objects, in which kernels keep a prefix, and lists the program's caches."""

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self.cached_functions: list[object] = []

    def _encode_object(self, value: Any) -> bytes:
        if type(value) is CachedFunction and is_own(str(value.__module__)):
            self.cached_functions.append(value)
        return super()._encode_object(value)

    def _take_apart(self, value: Any) -> Iterable[object]:
        if type(value).__module__ in HASH_MODULES:
            return [VariableDigests(is_own).digest(value)]
        return super()._take_apart(value)


class _KernelSyntaxWalk(_KernelWalk, SyntaxWalk):
    """The same, with digests that another version of Python shares."""


def digest_parts(kernel: object, by_syntax: bool = True) -> dict[str, str]:
    kind = _KernelSyntaxWalk if by_syntax else _KernelWalk
    is_installed = not is_own(kernel.__module__)  # the walk then knows it only by its name
    version = identify_version(kernel) if is_installed else NOT_INSTALLED
    parts = {INSTALLED: version} | _walk_code(getattr(kernel, "function", kernel), kind)
    if by_syntax:
        parts[PYTHON_PART] = PYTHON
    if types := getattr(kernel, "parameter_types", None):  # they decide whether a text arrives as bytes
        parts["the types of the kernel's parameters"] = repr(types)
    return parts


def watch_files(parts: Iterable[str]) -> Callable[[], list[str]]:
    """Return a function that lists those of these parts whose files have changed since now."""
    paths = {name: os.path.abspath(name.removeprefix(FILE)) for name in parts if name.startswith(FILE)}
    signatures = {name: find_signature(path) for name, path in paths.items()}
    return lambda: [name for name, path in paths.items() if find_signature(path) != signatures[name]]


def _digest_inputs(texts: Sequence[str]) -> dict[str, str]:
    """Return parts for the files and the environment variables that these texts name."""
    files = {FILE + texts[int(index)]: digest for _, digest, index in describe_files("", texts)}
    variables = [text for text in texts if len(text) > 1 and text.isidentifier() and text in os.environ]
    return files | {ENVIRONMENT + name: digest_text(os.environ[name]) for name in variables}


def _digest_caches(functions: Sequence[object], kind: type[_KernelWalk]) -> dict[str, str]:
    """A kernel's copy keeps their entries, whereas the workers of a map fill their own."""
    entries = list(map(read_entries, functions))
    if not any(entries):
        return {}
    walk = kind()
    digest = walk.digest_whole(entries) + walk.order.digest()
    return {CACHED: UNKNOWN if walk.opaque else sha256(digest).hexdigest()}


def _walk_code(code: object, kind: type[_KernelWalk]) -> dict[str, str]:
    walk = kind()
    try:
        walk.add(KERNEL, code)
        walk.add_wrapped_methods()
        cached = _digest_caches(walk.cached_functions, kind)
    except Exception:  # noqa: BLE001 - a user's object may raise anything, and `explain_difference` reports it
        return {KERNEL: UNKNOWN}
    parts = {name: digest.hex() for name, digest in walk.parts.items()}
    parts |= dict.fromkeys(walk.opaque_parts, UNKNOWN)
    parts |= cached
    parts |= _digest_inputs(list(walk.texts))
    parts["the keys of a dict, or their order"] = walk.order.hexdigest()
    if "decimal" in walk.modules and "decimal" in sys.modules:
        context = sys.modules["decimal"].getcontext()
        parts["the decimal context"] = f"{context.prec} {context.rounding} {context.Emin} {context.Emax}"
    return parts
