"""Follows the variables and class attributes of the program's own modules, such as `config.RATE`.

Pickle refers to an importable module by name, so a worker would see only the values from its own import. When a module
is first needed, its variables are therefore compared with the record of its import. From then on, quick checks at each
`submit` say which ones to compare again. All grids share this state.
"""

from __future__ import annotations

import ast
import io
import operator
import sys
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import cached_property, partial
from types import FunctionType
from typing import Any

from zlb.calls.packing.own_modules import IMPORT_LINE, find_words, identify_import
from zlb.calls.program.import_statements import (
    UNSEEDED,
    Statement,
    find_derived,
    list_assigned,
    list_literals,
    list_statements,
)
from zlb.calls.program.imported_source import read_imported
from zlb.calls.program.large_values import LargeValues
from zlb.calls.program.object_graph import ObjectGraph
from zlb.calls.program.variable_changes import AS_IT_IS, Comparison
from zlb.calls.worker.import_records import TOO_LARGE, digest_quickly, import_records
from zlb.calls.worker.library_values import is_stateless
from zlb.calls.worker.module_digests import (
    Homes,
    ModuleSummary,
    VariableEncoder,
    find_homes,
    find_place,
    is_generator,
    is_variable,
    list_namespaces,
    read_function_state,
    read_variables,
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


def is_code(value: object) -> bool:
    kind = type(value)
    return kind is FunctionType or issubclass(kind, type | type(sys)) or hasattr(kind, "__get__")


def is_data(value: object) -> bool:
    """Return whether a value may be modified, and is no code."""
    return not (type(value) in IMMUTABLE or is_code(value))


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
        self._source, self.imported = read_imported(variables["__spec__"], variables)
        self.imports = find_words(b" ".join([name.encode(), *IMPORT_LINE.findall(self._source)]))
        """The words in its import statements, and in its own name."""
        self.comparisons: dict[Variable, Comparison] = {}
        self.version = 0
        """Grows with each change to `comparisons`; 0 before it has a baseline."""
        self.large = LargeValues(self._is_large_modified)
        self._namespaces: dict[str, _Namespace] = {}
        self._baseline: ModuleSummary = {}
        self._unrecorded: set[Variable] = set()
        """Their baselines are from when the module was first needed."""
        self._modified: dict[Variable, object] = {}
        """Large values that were found changed, until `find_changes` returns them."""

    @cached_property
    def _tree(self) -> ast.Module:
        try:
            return ast.parse(self._source)
        except (SyntaxError, ValueError):  # it was edited after its import
            return ast.parse("")

    @cached_property
    def statements(self) -> list[Statement]:
        return list(list_statements(self._tree.body))

    @cached_property
    def literals(self) -> set[str]:
        return list_literals(self._tree)

    def _is_unseeded(self, variable: Variable) -> bool:
        return variable[2] in find_derived(self.statements, [UNSEEDED])

    def start(self, homes: Homes) -> None:
        self._namespaces = {
            owner: _Namespace(self.name, owner, members) for owner, members in list_namespaces(self.name)
        }
        values: dict[Variable, object] = {}
        for namespace in self._namespaces.values():
            values |= namespace.list_values()
        if (record := import_records.find(self.name)) is None:
            record = self._guess_record(values)
        for variable, summary in record.items():
            if variable[1] not in self._namespaces:  # its class was deleted or replaced
                continue
            value = values.setdefault(variable, UNDEFINED)
            is_large = summary.kind == TOO_LARGE
            if summary is AS_IT_IS or (
                is_large and not (summary.digest and summary.digest == digest_quickly(value))
            ):
                self._unrecorded.add(variable)
            self._baseline[variable] = AS_IT_IS if is_large else summary
        self.compare(values, homes)
        self.version += 1

    def _guess_record(self, values: Mapping[Variable, object]) -> ModuleSummary:
        """For a module that was imported before zlb. The source shows only what was deleted, or was None."""
        record = dict.fromkeys(values, AS_IT_IS)
        for name, source in list_assigned(self._tree).items() if self.imported else ():
            variable = self.name, "", name
            if name not in read_variables(self.name):
                record[variable] = AS_IT_IS
            elif source == "None" and name in self.literals and values.get(variable) is not None:
                del record[variable]  # so it travels, however large it is
        return record

    def compare(self, values: Mapping[Variable, object], homes: Homes) -> None:
        for variable, value in values.items():
            known = self.comparisons.get(variable)
            is_assigned = (
                known and (known.value is not value or is_generator(value)) and id(value) not in homes
            )
            if is_assigned or value is UNDEFINED:
                self._baseline.pop(variable, None)  # so workers get it, even if it is as before
            is_recorded = variable not in self._unrecorded
            is_unseeded = partial(self._is_unseeded, variable)
            known = Comparison(variable, value, self._baseline.get(variable), homes, is_recorded, is_unseeded)
            self.comparisons[variable] = known
            if known.baseline:
                self._baseline[variable] = known.baseline
            self.version += 1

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


def compare_new(modules: Iterable[WatchedModule]) -> None:
    """Give a baseline to those that have none."""
    homes = _find_all_homes()
    for module in modules:
        if not module.version:
            module.start(homes)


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
