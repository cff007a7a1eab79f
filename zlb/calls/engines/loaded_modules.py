"""Compares the user's modules in an engine's worker with the submitter's.

Such a worker outlives programs, and keeps what it has imported. After an edit it would run the old code, and a
checkpoint would store the results as those of the new. Reloading is no remedy, because other tasks use the module too.
So a batch that could meet another version is not run in this process.

The submitter sends a digest of each module that it has imported and that calls can reach. A module that only calls
import is compared with its file here. `import_records` has the source of each import since that of zlb. For an earlier
one, such as a plain Dask task's, the file tells only if it has not changed since this process started.
"""

from __future__ import annotations

import ast
import os
import sys
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from enum import Enum, auto
from functools import lru_cache
from importlib.machinery import ModuleSpec
from pathlib import Path
from typing import NamedTuple

from zlb.calls.engines.engine_worker import is_uploaded
from zlb.calls.exchange.installed import is_installed
from zlb.calls.packing.own_modules import CODE_BYTES, IMPORT_LINE, find_words, list_own_imported
from zlb.calls.program.common.import_hooks import ask_finders
from zlb.calls.program.common.import_records import import_records
from zlb.calls.program.common.module_digests import read_variables
from zlb.calls.program.common.source_reports import digest_bytes
from zlb.calls.program.submitter.imported_source import has_functions_of
from zlb.drivers.system.fresh_status import fresh_stat
from zlb.store.versions import sign_file

DIGESTS_MAX = 4096


class Match(Enum):
    """How a module here compares with the version that a call should get."""

    SAME = auto()
    OTHER = auto()
    UNKNOWN = auto()
    """It was imported before zlb, and its file has changed. Its functions are the same, but its values may not be."""


class _Version(NamedTuple):
    """The source that a module here has run, or would."""

    digest: str | None
    """None if it is gone."""
    is_certain: bool = True


_earlier_imports: dict[str, tuple[ModuleSpec, _Version]] = {}
"""What the first look at each module without a record has shown."""


def find_mismatches(digests: Mapping[str, str], pickles: tuple[bytes, ...]) -> dict[Match, str]:
    """Return one module for each result but `SAME`. `pickles` are those of a batch."""
    mismatches = {_compare(name, digest): name for name, digest in digests.items()}
    late = {name: _compare(name, None) for name in _list_loaded() if name not in digests}
    late = {name: match for name, match in late.items() if match is not Match.SAME}
    if late:  # they may be another program's
        reachable = list_reachable(digests, pickles)
        mismatches |= {match: name for name, match in late.items() if name.partition(".")[0] in reachable}
    mismatches.pop(Match.SAME, None)
    return mismatches


def select_loaded(modules: Collection[str], pickles: tuple[bytes, ...]) -> list[str]:
    """Return the user's modules in this process that a batch may import."""
    reachable = list_reachable(modules, pickles)
    return [name for name in _list_loaded() if name.partition(".")[0] in reachable]


def list_reachable(modules: Collection[str], pickles: tuple[bytes, ...]) -> set[str]:
    """Return words that include the top-level names of all the user's modules which a batch may import."""
    words = {word for pickled in pickles for word in find_words(pickled[:CODE_BYTES])}
    return _follow_imports(words.union(modules, (name.partition(".")[0] for name in modules)))


@lru_cache(DIGESTS_MAX)
def digest_source(source: bytes) -> str:
    """Comments and layout do not count."""
    try:
        return digest_bytes(ascii(ast.dump(ast.parse(source))).encode())
    except (SyntaxError, ValueError, RecursionError):  # then every byte counts
        return digest_bytes(source)


def _list_loaded() -> list[str]:
    return [name for members in list_own_imported().values() for _, name in members]


def _compare(name: str, wanted: str | None) -> Match:
    """Without `wanted`, compare it with its file. A module that is missing or has no source counts as the same."""
    spec = _find_source(name)
    if spec is None or spec.origin is None:
        return Match.SAME
    try:
        present = _identify_loaded(name, spec) if name in sys.modules else _Version(_digest_file(spec.origin))
        if wanted is None:
            wanted = _digest_file(spec.origin)
    except OSError:  # it is in a ZIP file, or was deleted, so another process would not do better
        return Match.SAME
    if present.digest != wanted:
        return Match.OTHER
    return Match.SAME if present.is_certain else Match.UNKNOWN


def _identify_loaded(name: str, spec: ModuleSpec) -> _Version:
    """Raise `OSError`."""
    if (source := import_records.find_source(name)) is not None:
        return _Version(digest_source(source))
    if name not in _earlier_imports or _earlier_imports[name][0] is not spec:
        _earlier_imports[name] = spec, _examine_earlier_import(name, spec)
    return _earlier_imports[name][1]


def _examine_earlier_import(name: str, spec: ModuleSpec) -> _Version:
    import psutil

    assert spec.origin is not None
    source = Path(spec.origin).read_bytes()
    if is_uploaded(spec.origin) or os.stat(spec.origin).st_ctime < psutil.Process().create_time():
        return _Version(digest_source(source))
    if has_functions_of(source, spec.origin, read_variables(name)):
        return _Version(digest_source(source), is_certain=False)
    return _Version(None)


def _digest_file(path: str) -> str:
    return _digest_version(path, sign_file(fresh_stat(path)))


@lru_cache(DIGESTS_MAX)
def _digest_version(path: str, _signature: object) -> str:
    return digest_source(Path(path).read_bytes())


def _find_source(name: str) -> ModuleSpec | None:
    spec = _find_spec(name)
    if spec and spec.origin and spec.origin.endswith(".py"):
        return spec
    return None


def _find_spec(name: str) -> ModuleSpec | None:
    """Return where a module comes from, or would. Nothing is imported."""
    with suppress(
        AttributeError, KeyError, ImportError
    ):  # it is blocked or no module, or in a namespace package
        if name in sys.modules:
            loaded: ModuleSpec | None = read_variables(name).get("__spec__")
            return loaded
        package = name.rpartition(".")[0]
        if not package:
            return ask_finders(sys.meta_path, name, None)
        if (parent := _find_spec(package)) and parent.submodule_search_locations:
            return ask_finders(sys.meta_path, name, parent.submodule_search_locations)
    return None


def _follow_imports(names: set[str]) -> set[str]:
    """Add the words in the import statements of the user's modules of these names, and so on."""
    loaded = _list_loaded()
    reached: set[str] = set()
    while names := names - reached:
        reached |= names
        members = (name for name in loaded if name.partition(".")[0] in names)
        names = {word for name in names.union(members) for word in _list_imported_words(name)}
    return reached


def _list_imported_words(name: str) -> Iterator[str]:
    spec = _find_source(name) if name.replace(".", "").isidentifier() else None
    if spec and spec.origin and not is_installed(spec.origin):
        with suppress(OSError):  # it is in a ZIP file, or was deleted
            yield from find_words(b" ".join(IMPORT_LINE.findall(Path(spec.origin).read_bytes())))
