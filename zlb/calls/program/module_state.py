"""Follows the variables and class attributes of the program's own modules, such as `config.RATE`.

Pickle refers to an importable module by name, so a worker would see only the values from its own import. A variable is
therefore sent along with the program's settings once it is *changed*: it differs from its source when it is first seen
(`imported_source.py`, `assignments.py`), or it is assigned or modified later. Checking costs time at every `submit`, so
only modules that calls can reach are watched: those that their pickles name, and those that these import.
"""

from __future__ import annotations

import ast
import marshal
import operator
import os
import pickle
import sys
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from enum import EnumType
from functools import partial
from types import FunctionType, ModuleType
from typing import Any

from zlb.calls.packing.own_modules import IMPORT_LINE, identify_import, list_own_imported
from zlb.calls.packing.package_files import zip_files
from zlb.calls.packing.pickled_calls import pack_value, warn_once
from zlb.calls.program.assignments import find_assigned
from zlb.calls.program.imported_source import Definitions, read_imported
from zlb.calls.program.object_graph import ObjectGraph
from zlb.calls.worker.imports import IMPORTED
from zlb.calls.worker.module_variables import Change, ModuleChanges, Variable, find_owner
from zlb.calls.worker.snapshots import IMMUTABLE, UNDEFINED, FingerprintPickler

MODIFIABLE_BYTES_MAX = 64 * 1024
"""Larger values are compared at each `submit` only by their identity and length."""
SECRET_LENGTH_MIN = 8
"""Shorter values of environment variables occur in pickles by chance."""


class _Namespace:
    """The variables of a module, or the attributes of one of its classes."""

    def __init__(
        self, module: str, owner: str, variables: Mapping[str, Any], source: Definitions | None
    ) -> None:
        self._prefix, self.variables = (module, owner), variables
        self._pickler = FingerprintPickler(())
        self._large: dict[str, int] = {}
        """The ids of values that are too large for fingerprints, or cannot be pickled."""
        self._remember()
        self.changed = {
            name
            for name, value in self._values.items()
            if source
            and _is_variable(name, value)
            and source.may_be_changed(name, value)
            and not (source.is_own_object(name) and self._is_tied_to_machine(name))
        }
        if source and not owner:  # a class decorator may have removed attributes
            self.changed |= source.list_constants() - variables.keys()
        assigned = find_assigned(find_owner(module, owner))
        self.changed |= {name for name in assigned & variables.keys() if _is_variable(name, variables[name])}

    def list_changed(self) -> Iterator[tuple[Variable, object]]:
        return (((*self._prefix, name), self._values.get(name, UNDEFINED)) for name in sorted(self.changed))

    def update(self) -> bool:
        """Return whether anything has changed since the last time."""
        values, fingerprints = self._values, self._fingerprints
        if (
            len(values) == len(self.variables)
            and all(map(operator.is_, values.values(), self.variables.values()))
            and all(map(self._has_fingerprint, fingerprints, fingerprints.values()))
        ):
            return False
        self._remember()
        changed = {
            name
            for name in values.keys() | self._values.keys()
            if _is_variable(name, value := self._values.get(name, UNDEFINED))
            and (
                values.get(name, UNDEFINED) is not value
                or fingerprints.get(name) != self._fingerprints.get(name)
            )
        }
        self.changed |= changed
        return bool(changed)

    def add_to(self, graph: ObjectGraph) -> list[Callable[[], bool]]:
        """Return a test for each value that the graph cannot watch, of whether it is unchanged."""
        graph.add_namespace(self.variables)
        rest = [name for name in self._fingerprints if not graph.add_value(self._values[name])]
        return [partial(self._has_fingerprint, name, self._fingerprints[name]) for name in rest]

    def _has_fingerprint(self, name: str, known: object) -> bool:
        return self._take_fingerprint(name) == known

    def _remember(self) -> None:
        self._values = dict(self.variables)
        self._fingerprints = {
            name: self._take_fingerprint(name)
            for name, value in self._values.items()
            if _is_variable(name, value) and type(value) not in IMMUTABLE and not _is_code(value)
        }

    def _take_fingerprint(self, name: str) -> object:
        value = self._values[name]
        if self._large.get(name) != id(value):
            fingerprint = self._pickler.fingerprint(value)
            if fingerprint is not None and self._pickler.size <= MODIFIABLE_BYTES_MAX:
                return fingerprint
            self._large[name] = id(value)
        return len(value) if issubclass(type(value), list | dict | set) else None

    def _is_tied_to_machine(self, name: str) -> bool:
        """An object that the module has made may be a model or a connection, or hold paths or secrets."""
        if name in self._large:
            return True
        folder = os.path.dirname(sys.modules[self._prefix[0]].__file__ or "")
        try:
            packed = pickle.dumps(self._values[name], 5)
        except Exception:  # noqa: BLE001 - it has a lambda, for instance
            return True
        secrets = (os.fsencode(value) for value in os.environ.values() if len(value) >= SECRET_LENGTH_MIN)
        parts = map(os.fsencode, folder.split(os.sep))  # a `Path` is pickled in parts
        return any(map(packed.__contains__, secrets)) or all(map(packed.__contains__, parts))


def _is_variable(name: str, value: object) -> bool:
    """Imports and Python's own bookkeeping add the other entries, here as in a worker."""
    is_special = name == "_abc_impl" or (name.startswith("__") and name.endswith("__"))
    return not is_special and not issubclass(type(value), ModuleType)


def _is_own_class(value: object, module: str) -> bool:
    return issubclass(type(value), type) and value.__module__ == module and not isinstance(value, EnumType)


def _is_code(value: object) -> bool:
    kind = type(value)
    return kind is FunctionType or issubclass(kind, type) or hasattr(kind, "__get__")


class _Module:
    def __init__(self, name: str) -> None:
        self.origin = identify_import(name)
        variables = object.__getattribute__(sys.modules[name], "__dict__")  # a lazy module stays unloaded
        source, self.imported = read_imported(variables["__spec__"], variables)
        self.imports = b" ".join([name.encode(), *IMPORT_LINE.findall(source)])
        definitions = None
        with suppress(SyntaxError, ValueError):  # it was edited
            definitions = Definitions(ast.parse(source).body, variables) if source else None
        self.namespaces = [_Namespace(name, "", variables, definitions)]
        scopes: list[tuple[str, Mapping[str, Any], Definitions | None]] = [("", variables, definitions)]
        for prefix, members, scope in scopes:  # which grows by each class, for the classes nested in it
            for member, kind in list(members.items()):
                owner = prefix + member
                if _is_own_class(kind, name) and (not prefix or kind.__qualname__ == owner):
                    node = scope and scope.classes.get(member)
                    body = Definitions(node.body, variables, definitions) if node else None
                    self.namespaces.append(_Namespace(name, owner, vars(kind), body))
                    scopes.append((f"{owner}.", vars(kind), body))
        self.version = 0

    def update(self) -> int:
        """Return a number that grows with each change."""
        self.version += sum(map(_Namespace.update, self.namespaces))
        return self.version


_modules: dict[str, _Module] = {}
"""Shared by all grids, as a change is known only to those that have seen the value before."""


class ModuleWatcher:
    """The modules that the calls of one grid can reach. It must be replaced when a module is reloaded."""

    def __init__(self) -> None:
        self.modules: dict[str, _Module] = {}
        self._versions: list[int] = []
        self._captured: ModuleChanges = {}, ()
        self._checks: list[Callable[[], bool]] = []
        """If there are any and all pass, `_captured` still holds. This is the usual case, and has to be fast."""
        self._unwatched: list[bytes] = []
        """The top-level names of the other modules, as of the latest `watch`."""

    def watch(self, pickled: bytes) -> bool:
        """Add the modules that a pickle can reach. Return whether there are any new ones."""
        pending, count = [pickled], len(self.modules)
        while pending:
            for name in _find_named(pending.pop(), self.modules):
                if name not in _modules or _modules[name].origin is not identify_import(name):
                    _modules[name] = _Module(name)
                self.modules[name], self._checks = _modules[name], []
                pending.append(self.modules[name].imports)
        groups = list_own_imported().items()
        self._unwatched = [
            top for top, members in groups if any(name not in self.modules for _, name in members)
        ]
        return len(self.modules) > count

    @property
    def watches_all(self) -> bool:
        return not self._unwatched

    def may_be_named(self, pickled: bytes) -> bool:
        """A quick test for whether `watch` could add anything."""
        return any(map(pickled.__contains__, self._unwatched))

    def pack_imported(self) -> bytes:
        """Return the archive from which workers take the code of the watched modules."""
        imported = {name: module.imported for name, module in self.modules.items() if module.imported}
        return zip_files({IMPORTED: marshal.dumps(imported)})

    def extend(self, earlier: ModuleChanges) -> ModuleChanges:
        """Add to an earlier result of `capture` the changes of the modules that it did not watch."""
        (known, changes), (modules, present) = earlier, self.capture()
        added = ((tuple(name for name in names if name[0] not in known), value) for names, value in present)
        return (
            {name: is_needed or known.get(name, False) for name, is_needed in modules.items()},
            (*changes, *(change for change in added if change[0])),
        )

    def capture(self) -> ModuleChanges:
        """Return the changes as they are now."""
        if not self.modules or (self._checks and all(map(operator.call, self._checks))):
            return self._captured
        if (versions := list(map(_Module.update, self.modules.values()))) != self._versions:
            changes = tuple(filter(None, (_pack(*group) for group in self._group_changes())))
            # Functions and classes that travel by value bring the script's globals, which are not watched.
            self._versions = [] if any(b"cloudpickle" in packed for _, packed in changes) else versions
            changed = {variable[0] for variables, _ in changes for variable in variables}
            # A module that copies a variable at its import must do so before the change, as it did here.
            names = [name.rpartition(".")[2].encode() for name in changed]
            users = {
                name: any(map(module.imports.__contains__, names)) for name, module in self.modules.items()
            }
            self._captured = users, changes
        self._checks = self._list_checks() if self._versions else []
        return self._captured

    def _list_checks(self) -> list[Callable[[], bool]]:
        graph = ObjectGraph()
        namespaces = (namespace for module in self.modules.values() for namespace in module.namespaces)
        others = [check for namespace in namespaces for check in namespace.add_to(graph)]
        graph.remember()
        return [graph.is_unchanged, *others]

    def _group_changes(self) -> Iterable[tuple[object, list[Variable]]]:
        """Yield each changed value with its variables, including those that `from ... import` has bound to it."""
        groups: dict[int, tuple[object, list[Variable]]] = {}
        for module in self.modules.values():
            for namespace in module.namespaces:
                for variable, value in namespace.list_changed():
                    key = hash(variable) if type(value) in IMMUTABLE else id(value)
                    groups.setdefault(key, (value, []))[1].append(variable)
        for value, variables in groups.values():
            attribute = variables[0][2]
            for name, module in self.modules.items():
                is_alias = module.namespaces[0].variables.get(attribute, groups) is value
                if (
                    is_alias
                    and attribute.encode() in module.imports
                    and (name, "", attribute) not in variables
                ):
                    variables.append((name, "", attribute))
        return groups.values()


def _find_named(text: bytes, known: Collection[str]) -> list[str]:
    """Return the program's imported modules whose first and last names occur in the text."""
    return [
        name
        for top, members in list_own_imported().items()
        if top in text
        for last, name in members
        if name not in known and last in text and identify_import(name)
    ]


def _pack(value: object, variables: list[Variable]) -> Change | None:
    try:
        return tuple(variables), b"" if value is UNDEFINED else pack_value(value, [], sys.maxsize)
    except TypeError as error:
        name = ".".join(filter(None, variables[0]))
        warn_once(
            name, f"calls see {name} as it is after its import: {error}. Set it up in Grid(initializer=...)."
        )
        return None
