"""Follows the variables and class attributes of the program's own modules, such as `config.RATE`.

Pickle refers to an importable module by name, so a worker would see only the values from its own import. When a module
is first needed, its variables are therefore compared with a fresh import (`baseline.py`). From then on, quick checks at
each `submit` say which ones to compare again. All grids share this state.
"""

from __future__ import annotations

import io
import operator
import sys
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from types import CodeType, FunctionType
from typing import Any

from zlb.calls.packing.own_modules import IMPORT_LINE, find_words, identify_import
from zlb.calls.packing.pickled_calls import travels_by_value
from zlb.calls.program.baseline import import_afresh
from zlb.calls.program.imported_source import read_imported
from zlb.calls.program.large_values import LargeValues
from zlb.calls.program.object_graph import ObjectGraph
from zlb.calls.program.variable_changes import Comparison
from zlb.calls.worker.library_values import is_stateless
from zlb.calls.worker.module_digests import (
    Homes,
    ModuleSummary,
    Summary,
    VariableEncoder,
    find_homes,
    find_place,
    is_generator,
    is_variable,
    list_namespaces,
    read_function_state,
    read_variables,
    summarize_module,
)
from zlb.calls.worker.module_variables import Variable
from zlb.calls.worker.snapshots import IMMUTABLE, UNDEFINED, FingerprintPickler

MODIFIABLE_BYTES_MAX = 64 * 1024
"""For larger values, the quick checks cover only identity and length. See `large_values.py` for the rest."""

lock = threading.RLock()
"""Guards all that follows."""
_modules: dict[str, WatchedModule] = {}


class _Fingerprinter(FingerprintPickler):
    """A lock or an open file in a settings object must not hide changes to the rest."""

    def reducer_override(self, value: object) -> Any:
        kind = type(value)
        is_file = issubclass(kind, io.IOBase) and kind not in (io.StringIO, io.BytesIO)
        return (int, (id(value),)) if is_file or is_stateless(kind) else super().reducer_override(value)


class _Namespace:
    """Notices changes to the variables of a module, or to the attributes of one of its classes or functions."""

    def __init__(self, module: str, owner: str, variables: Mapping[str, Any]) -> None:
        self._prefix, self._variables = (module, owner), variables
        self._pickler = _Fingerprinter(())
        self._large: dict[str, int] = {}
        """The ids of values that are too large for fingerprints, or cannot be pickled."""
        self._large_fingerprints: dict[str, object] = {}
        """Of those values, as of the latest look."""
        self._remember()

    def list_values(self) -> dict[Variable, object]:
        values = (((*self._prefix, name), value) for name, value in self._values.items())
        return {variable: value for variable, value in values if is_variable(variable, value)}

    def list_large(self) -> list[Variable]:
        return [
            (*self._prefix, name)
            for name, number in self._large.items()
            if id(self._values.get(name)) == number
        ]

    def update(self) -> dict[Variable, object]:
        """Return the variables that were assigned, modified or deleted since the last time."""
        values, fingerprints = self._values, self._fingerprints
        if (
            len(values) == len(self._variables)
            and all(map(operator.is_, values.values(), self._variables.values()))
            and all(map(self._has_fingerprint, fingerprints, fingerprints.values()))
        ):
            return {}
        self._remember()
        changed = {
            (*self._prefix, name): self._values.get(name, UNDEFINED)
            for name in values.keys() | self._values.keys()
            if values.get(name, UNDEFINED) is not self._values.get(name, UNDEFINED)
            or fingerprints.get(name) != self._fingerprints.get(name)
        }
        return {variable: value for variable, value in changed.items() if is_variable(variable, value)}

    def add_to(self, graph: ObjectGraph) -> list[Callable[[], bool]]:
        """Return a test for each value that the graph cannot watch, of whether it is unchanged."""
        graph.add_namespace(self._variables)
        rest = [name for name in self._fingerprints if not graph.add_value(self._values[name])]
        return [partial(self._has_fingerprint, name, self._fingerprints[name]) for name in rest]

    def may_be_modified(self, name: str) -> bool:
        """Compare the contents of a large value with those at the latest look."""
        known = self._large_fingerprints[name]
        if known is not None:
            self._large_fingerprints[name] = self._fingerprint_contents(self._values[name])
        return known is None or self._large_fingerprints[name] != known

    def _has_fingerprint(self, name: str, known: object) -> bool:
        return self._take_fingerprint(name) == known

    def _remember(self) -> None:
        self._values = dict(self._variables)
        self._fingerprints = {
            variable[2]: self._take_fingerprint(variable[2])
            for variable, value in self.list_values().items()
            if is_data(value) or _has_state(value, variable[0])
        }

    def _fingerprint_contents(self, value: object) -> object:
        return self._pickler.fingerprint(read_function_state(value) if type(value) is FunctionType else value)

    def _take_fingerprint(self, name: str) -> object:
        value = self._values.get(name)
        if self._large.get(name) != id(value):
            fingerprint = self._fingerprint_contents(value)
            if fingerprint is not None and self._pickler.size <= MODIFIABLE_BYTES_MAX:
                return fingerprint
            self._large[name] = id(value)
            self._large_fingerprints[name] = fingerprint
        return len(value) if issubclass(type(value), list | dict | set) else None  # type: ignore[arg-type]


def is_data(value: object) -> bool:
    """Return whether a value may be modified, and is no code."""
    kind = type(value)
    is_code = kind is FunctionType or issubclass(kind, type | type(sys)) or hasattr(kind, "__get__")
    return not (kind in IMMUTABLE or is_code)


def _has_state(value: object, module: str) -> bool:
    """Recognise a function with a closure, or with default arguments that may be modified."""
    if type(value) is not FunctionType:
        return False
    if (place := find_place(value)) and place[0] != module:  # its own module answers for it
        return False
    return value.__code__.co_freevars not in ((), ("__class__",)) or any(
        map(is_data, (*(value.__defaults__ or ()), *(value.__kwdefaults__ or {}).values()))
    )


class WatchedModule:
    """It is usable once `compare_new` has given it a baseline."""

    def __init__(self, name: str) -> None:
        self.name, self.origin = name, identify_import(name)
        variables = read_variables(name)
        source, self.imported = read_imported(variables["__spec__"], variables)
        self.imports = find_words(b" ".join([name.encode(), *IMPORT_LINE.findall(source)]))
        """The words in its import statements, and in its own name."""
        self.comparisons: dict[Variable, Comparison] = {}
        self.failure = ""
        """Why it could not be imported afresh. Its baseline is then what it was like when it was first needed."""
        self.version = 0
        """Grows with each change to `comparisons`; 0 before it has a baseline."""
        self.large = LargeValues(self._is_large_modified)
        self._namespaces: dict[str, _Namespace] = {}
        self._baseline: ModuleSummary = {}
        self._second_baseline: ModuleSummary | None = None
        self._modified: dict[Variable, object] = {}
        """Large values that were found changed, until `find_changes` returns them."""

    def start(self, baseline: ModuleSummary | str, homes: Homes) -> None:
        if isinstance(baseline, str):
            self.failure, baseline = baseline, summarize_module(self.name, homes)
        self._baseline = baseline
        self._namespaces = {
            owner: _Namespace(self.name, owner, members) for owner, members in list_namespaces(self.name)
        }
        # If the file was edited, a variable that only the fresh import has is a new one, and was not deleted.
        owners = {owner for owner, _ in list_namespaces(self.name)} if self.imported else set()
        values = dict.fromkeys((variable for variable in baseline if variable[1] in owners), UNDEFINED)
        for namespace in self._namespaces.values():
            values |= namespace.list_values()
        self.compare(values, homes)
        self.version += 1

    def compare(self, values: Mapping[Variable, object], homes: Homes) -> None:
        for variable, value in values.items():
            known = self.comparisons.get(variable)
            is_assigned = (
                known and (known.value is not value or is_generator(value)) and id(value) not in homes
            )
            if is_assigned or value is UNDEFINED:
                self._baseline.pop(variable, None)  # so workers get it, even if it is as before
            again = partial(self._import_again, variable)
            self.comparisons[variable] = Comparison(
                variable, value, self._baseline.get(variable), homes, again
            )
            self.version += 1

    def _import_again(self, variable: Variable) -> Summary | None:
        if self._second_baseline is None:
            found = import_afresh([self.name], list_sources())[self.name]
            self._second_baseline = {} if isinstance(found, str) else found
        return self._second_baseline.get(variable)

    def find_changes(self) -> dict[Variable, object]:
        changes: dict[Variable, object] = {}
        for namespace in self._namespaces.values():
            changes |= namespace.update()
        self._look_at_large([variable for variable in self._list_large() if variable not in changes])
        modified, self._modified = self._modified, {}
        return modified | changes

    def _list_large(self) -> list[Variable]:
        large = (variable for namespace in self._namespaces.values() for variable in namespace.list_large())
        return list(filter(self.comparisons.__contains__, large))

    def _look_at_large(self, variables: list[Variable]) -> None:
        for variable in self.large.find_modified(variables):
            self._modified[variable] = self.comparisons[variable].value

    def _is_large_modified(self, variable: Variable) -> bool:
        """The fingerprint is much faster than the summary, but may also differ for equal contents."""
        if not self._namespaces[variable[1]].may_be_modified(variable[2]):
            return False
        known = self.comparisons[variable]
        return VariableEncoder(variable, _find_all_homes()).summarize(known.value) != known.summary

    def add_to(self, graph: ObjectGraph) -> Iterator[Callable[[], bool]]:
        """Yield tests that, together with the graph's, pass as long as `find_changes` need not be called."""
        for namespace in self._namespaces.values():
            yield from namespace.add_to(graph)
        if large := self._list_large():
            yield partial(self._are_large_unchanged, large, self.version)

    def _are_large_unchanged(self, large: list[Variable], version: int) -> bool:
        with lock:
            if self.version == version:  # else another grid has found a change
                self._look_at_large(large)
            return self.version == version and not self._modified


def watch_module(name: str) -> WatchedModule:
    if name not in _modules or _modules[name].origin is not identify_import(name):
        _modules[name] = WatchedModule(name)
    return _modules[name]


def _list_current() -> list[WatchedModule]:
    """Return them in the order in which their imports finished, and forget those that were reloaded or removed."""
    for name in [name for name, module in _modules.items() if module.origin is not identify_import(name)]:
        del _modules[name]
    return [_modules[name] for name in filter(_modules.__contains__, list(sys.modules))]


def force_large_checks() -> None:
    """Let the next `submit` or `map` compare all large values, whatever that costs."""
    with lock:
        for module in _modules.values():
            module.large.is_forced = True


def _find_all_homes() -> Homes:
    return find_homes(module.name for module in _list_current())


def list_sources() -> dict[str, bytes | CodeType]:
    return {module.name: module.imported for module in _modules.values() if module.imported}


def compare_new(modules: Iterable[WatchedModule]) -> None:
    """Give a baseline to those that have none. They share one process."""
    wanted = {module.name for module in modules if not module.version}
    new = [module for module in _list_current() if module.name in wanted]
    names = [module.name for module in new if _is_importable(module.name)]
    baselines = import_afresh(names, list_sources()) if names else {}
    homes = _find_all_homes()
    for module in new:
        module.start(baselines.get(module.name, ""), homes)


def _is_importable(name: str) -> bool:
    """One that is still being imported would run the whole program again. Others may travel by value."""
    return not (getattr(read_variables(name)["__spec__"], "_initializing", False) or travels_by_value(name))


def update_modules(modules: Iterable[WatchedModule]) -> None:
    """Compare again what has changed, and what shares an object with that."""
    changes = {module: module.find_changes() for module in modules}
    if not any(changes.values()):
        return
    homes = _find_all_homes()
    for module in _list_current():
        moved = {
            variable: known.value
            for variable, known in module.comparisons.items()
            if not known.holds_with(homes)
        }
        module.compare(moved | changes.get(module, {}), homes)
