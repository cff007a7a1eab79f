"""Follows the variables and class attributes of the program's own modules, such as `config.RATE`.

Pickle refers to an importable module by name, so a worker would see only the values from its own import. When a module
is first needed, its variables are therefore compared with the record of its import. From then on, quick checks at each
`submit` say which ones to compare again. All grids share this state.

An object's *home* is the variable that holds it, to which all others only refer (`common/module_digests.py`).
"""

import ast
import sys
import threading
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from functools import partial
from importlib.machinery import SourceFileLoader
from types import FunctionType
from typing import Any

from zlb.calls.packing.own_modules import IMPORT_LINE, find_words, identify_import
from zlb.calls.program.common.context_values import ContextView
from zlb.calls.program.common.import_records import TOO_LARGE, digest_quickly, import_records
from zlb.calls.program.common.module_digests import (
    Homes,
    ModuleSummary,
    VariableEncoder,
    find_homes,
    find_place,
    is_generator,
    is_variable,
    list_namespaces,
    list_variables,
    read_function_state,
    read_variables,
)
from zlb.calls.program.common.module_variables import Variable, read_variable
from zlb.calls.program.common.snapshots import IMMUTABLE, UNDEFINED, FingerprintPickler
from zlb.calls.program.submitter.import_statements import (
    UNSEEDED,
    find_derived,
    list_assigned,
    list_statements,
)
from zlb.calls.program.submitter.imported_source import read_imported
from zlb.calls.program.submitter.object_graph import ObjectGraph
from zlb.calls.program.submitter.variable_changes import AS_IT_IS, Comparison, belongs_to_process

MODIFIABLE_BYTES_MAX = 64 * 1024
"""For larger values, the quick checks cover only identity and length. `look_at_large` does the rest."""
OFFERED_BYTES_MAX = 32 << 20
"""A larger value is only compared, unless there is a sign that the program has changed it."""

lock = threading.RLock()
"""Guards `_modules` and every `WatchedModule`. Their methods do not take it: the callers in `module_state.py` do."""
_modules: dict[str, WatchedModule] = {}


class _Fingerprinter(FingerprintPickler):
    """A lock or an open file in a settings object must not hide changes to the rest."""

    def reducer_override(self, value: object) -> Any:
        return (int, (id(value),)) if belongs_to_process(value) else super().reducer_override(value)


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
    if value.__code__.co_freevars not in ((), ("__class__",)):
        return True
    defaults = value.__defaults__ or ()
    keyword_defaults = value.__kwdefaults__ or {}
    return any(map(is_data, (*defaults, *keyword_defaults.values())))


class WatchedModule:
    """One import of a module, with the state of its variables as of the latest `update_modules`."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.origin = identify_import(name)
        variables = read_variables(name)
        source, self.imported = read_imported(variables["__spec__"], variables)
        self.source = source
        is_plain = type(variables["__spec__"].loader) is SourceFileLoader
        self.has_moved_lines = is_plain and self.imported is None
        """Whether its functions' line numbers are not those of the file, as after IPython's autoreload."""
        self.imports = find_words(b" ".join([name.encode(), *IMPORT_LINE.findall(source)]))
        """The words in its import statements, and in its own name."""
        nodes: list[ast.stmt] = []
        with suppress(SyntaxError, ValueError):  # it was edited after its import
            nodes = ast.parse(source).body
        self.statements = list(list_statements(nodes))
        self._unseeded = find_derived(self.statements, [UNSEEDED])
        self.comparisons: dict[Variable, Comparison] = {}
        self.version = 0
        """Grows with each change to `comparisons`."""
        self.large: dict[Variable, object] = {}
        """The fingerprint of each large value, once a look has found it unchanged. None if it cannot be pickled."""
        self._namespaces = dict(list_namespaces(name))
        self._baseline: ModuleSummary = {}
        self.unrecorded: dict[Variable, int] = {}
        """The variables whose baselines may include the program's changes, with the size up to which to offer each."""
        self._read_record(nodes if self.imported else [])
        self._values = dict.fromkeys(self._baseline, object())
        self._changes: dict[Variable, object] = {}
        """Each stays until it has been compared, because Ctrl-C may interrupt that."""
        self._fingerprints: dict[Variable, object] = {}
        """Of the values that can be modified. For a large one this is only its length."""
        self._pickler = _Fingerprinter(())

    def _read_record(self, nodes: list[ast.stmt]) -> None:
        record = import_records.find(self.name)
        if record is None:
            record = {variable: AS_IT_IS for variable, _ in list_variables(self.name)}
        self._baseline = {name: summary for name, summary in record.items() if name[1] in self._namespaces}
        if not import_records.has_seen_end(self.name):
            self.unrecorded = dict.fromkeys(record, OFFERED_BYTES_MAX)
            for name, was_none in list_assigned(nodes):
                if name not in self._namespaces[""]:  # it was deleted
                    self._baseline[self.name, "", name] = AS_IT_IS
                elif was_none:
                    self.unrecorded[self.name, "", name] = sys.maxsize
        for variable, summary in self._baseline.items():
            if summary.kind == TOO_LARGE:
                self._baseline[variable] = AS_IT_IS
                if not summary.digest:
                    self.unrecorded.setdefault(variable, OFFERED_BYTES_MAX)
                elif summary.digest != digest_quickly(read_variable(variable)):
                    self.unrecorded[variable] = sys.maxsize

    def compare(self, values: Mapping[Variable, object], homes: Homes) -> None:
        for variable, value in values.items():
            known = self.comparisons.get(variable)
            is_assigned = known and (known.value is not value or is_generator(value))
            if (is_assigned and id(value) not in homes) or value is UNDEFINED:
                self._baseline.pop(variable, None)  # so workers get it, even if it is as before
            is_recorded = variable not in self.unrecorded
            is_unseeded = variable[2] in self._unseeded
            known = Comparison(variable, value, self._baseline.get(variable), homes, is_recorded, is_unseeded)
            self.comparisons[variable] = known
            if known.baseline:
                self._baseline[variable] = known.baseline
            self.version += 1
            self._changes.pop(variable, None)

    def find_changes(self) -> dict[Variable, object]:
        """Return the variables that were assigned, modified or deleted since the last time."""
        values = {
            (self.name, owner, name): value
            for owner, members in self._namespaces.items()
            for name, value in list(members.items())
        }
        for variable in values | self._values | self._changes:
            value = values.get(variable, UNDEFINED)
            is_same = value is self._values.get(variable, UNDEFINED) and variable not in self._changes
            if is_same and self._has_same_fingerprint(variable):
                continue
            self._fingerprints.pop(variable, None)
            self.large.pop(variable, None)
            if is_variable(variable, value):
                self._changes[variable] = value
                self._remember(variable, value)
        self._values = values
        return self._changes

    def _remember(self, variable: Variable, value: object) -> None:
        if is_data(value) or _has_state(value, self.name):
            fingerprint = self._take_fingerprint(value)
            if fingerprint is None or self._pickler.size > MODIFIABLE_BYTES_MAX:
                self.large[variable] = fingerprint
                fingerprint = _count_items(value)
            self._fingerprints[variable] = fingerprint

    def _take_fingerprint(self, value: object) -> object:
        return self._pickler.fingerprint(read_function_state(value) if type(value) is FunctionType else value)

    def _has_same_fingerprint(self, variable: Variable) -> bool:
        if variable not in self._fingerprints:
            return True
        measure = _count_items if variable in self.large else self._take_fingerprint
        return measure(self._values[variable]) == self._fingerprints[variable]

    def look_at_large(self) -> None:
        for variable in list(filter(self._is_large_modified, list(self.large))):
            self.compare({variable: self._values[variable]}, _find_all_homes())

    def _is_large_modified(self, variable: Variable) -> bool:
        """The fingerprint is much faster than the summary, but may also differ for equal contents."""
        known = self.comparisons[variable]
        earlier = self.large[variable]
        fingerprint = earlier and self._take_fingerprint(known.value)
        if fingerprint and fingerprint == earlier:
            return False
        is_modified = VariableEncoder(variable, _find_all_homes()).summarize(known.value) != known.summary
        self.large[variable] = UNDEFINED if is_modified else fingerprint
        return is_modified

    def add_to(self, graph: ObjectGraph) -> list[Callable[[], bool]]:
        """Return tests that, together with the graph's, pass as long as `find_changes` would find nothing."""
        checks: list[Callable[[], bool]] = []
        for members in self._namespaces.values():
            if isinstance(members, ContextView):
                checks.append(partial(members.holds, dict(members)))
            else:
                graph.add_namespace(members)
        rest = [variable for variable in self._fingerprints if not graph.add_value(self._values[variable])]
        return checks + [partial(self._has_same_fingerprint, variable) for variable in rest]


def _count_items(value: Any) -> object:
    return len(value) if issubclass(type(value), list | dict | set) else None


def watch_module(name: str) -> WatchedModule:
    if name not in _modules or _modules[name].origin is not identify_import(name):
        _modules[name] = WatchedModule(name)
    return _modules[name]


def _list_current() -> list[WatchedModule]:
    """Return them in the order in which their imports finished, and forget those that were reloaded or removed."""
    for name in [name for name, module in _modules.items() if module.origin is not identify_import(name)]:
        del _modules[name]
    return [_modules[name] for name in filter(_modules.__contains__, list(sys.modules))]


def _find_all_homes() -> Homes:
    return find_homes(module.name for module in _list_current())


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
