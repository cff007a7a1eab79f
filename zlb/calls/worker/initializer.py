"""The variables that an initializer has set. They belong to the worker process, and hide the submitter's values.

Each function from a script brings its own copy of the globals, so these variables are copied into it before its calls,
and back afterwards. Variables that the initializer only reads are not among them: they follow the submitter.
"""

from collections.abc import Iterable, Mapping
from functools import partial
from types import CodeType, FunctionType
from typing import Any, NamedTuple

from zlb.calls.program.common.snapshots import UNDEFINED, inspect_code, take_fingerprint


class _Variables(NamedTuple):
    """Some of the variables in a namespace."""

    namespace: dict[str, Any]
    names: set[str]


class InitializedState:
    """The globals, and the attributes of classes and functions, that the initializer has set."""

    def __init__(self) -> None:
        self._globals: dict[str, _Variables] = {}
        """By the name of the module."""
        self.class_attributes: dict[type, set[str]] = {}
        self._function_attributes: dict[CodeType, _Variables] = {}
        self._lent: dict[int, tuple[dict[str, Any], _Variables, dict[str, object]]] = {}

    def run(
        self, initializer: partial[object], functions: list[FunctionType], classes: Iterable[type]
    ) -> None:
        """Call the initializer and note what it sets. `functions` and `classes` came with it by value."""
        import inspect  # it would add a tenth to the start of every worker

        main = inspect.unwrap(initializer.func)
        main = getattr(main, "__func__", main)
        if isinstance(main, FunctionType):
            functions = [main, *functions]
        namespaces = {id(function.__globals__): function.__globals__ for function in functions}.values()
        modules = [(namespace, _read(namespace)) for namespace in namespaces]
        attributes = {kind: _read(vars(kind)) for kind in classes}
        # Closures are left out, because their code does not identify them.
        named = {one: _read(vars(one)) for one in functions if "<" not in one.__code__.co_qualname}
        initializer()
        for function, before in named.items():
            if names := _list_changes(vars(function), before):
                self._function_attributes[function.__code__] = _Variables(vars(function), names)
        for namespace, before in modules:
            names = _list_changes(namespace, before)
            if getattr(main, "__globals__", None) is namespace:
                # it may have assigned the value that was there
                names |= inspect_code(main.__code__)[1] & namespace.keys()
            if names:
                self._globals.setdefault(namespace.get("__name__", ""), _Variables(namespace, names))
        self.class_attributes = {
            kind: _list_changes(vars(kind), before) for kind, before in attributes.items()
        }

    @property
    def has_globals(self) -> bool:
        return bool(self._globals)

    def lend(self, namespace: dict[str, Any]) -> None:
        """Copy the variables into a function's globals."""
        if self._globals and (variables := self._globals.get(namespace.get("__name__", ""))):
            values = {
                name: variables.namespace[name] for name in variables.names & variables.namespace.keys()
            }
            namespace.update(values)
            self._lent[id(namespace)] = namespace, variables, values

    def share_attributes(self, function: FunctionType) -> None:
        """Give a new copy of a function the attributes that the initializer has set, as in `work.model = load()`."""
        if self._function_attributes and (variables := self._function_attributes.get(function.__code__)):
            for name in vars(function).keys() - variables.names:
                variables.namespace[name] = vars(function)[name]
            function.__dict__ = variables.namespace

    def take_back(self) -> None:
        """Keep what calls have assigned to the variables since `lend`."""
        while self._lent:
            namespace, variables, values = self._lent.popitem()[1]
            for name, value in values.items():
                if namespace.get(name, value) is not value:
                    variables.namespace[name] = namespace[name]

    def list_names(self) -> set[str]:
        owners = [*self._globals.values(), *self._function_attributes.values()]
        return set().union(*(names for _, names in owners), *self.class_attributes.values())

    def read_values(self) -> dict[int, object]:
        """Return the objects that the variables hold now, by id."""
        owners = [
            *self._globals.values(),
            *self._function_attributes.values(),
            *((vars(kind), names) for kind, names in self.class_attributes.items()),
        ]
        values = (namespace.get(name) for namespace, names in owners for name in names)
        return {id(value): value for value in values}


def _read(namespace: Mapping[str, object]) -> dict[str, tuple[object, object]]:
    return {
        name: (value, take_fingerprint(value))
        for name, value in list(namespace.items())
        if not (name.startswith("__") and name.endswith("__"))
    }


def _list_changes(namespace: Mapping[str, object], before: dict[str, tuple[object, object]]) -> set[str]:
    changed = set()
    for name, value in list(namespace.items()):
        old, fingerprint = before.get(name, (UNDEFINED, None))
        is_special = name.startswith("__") and name.endswith("__")
        if not is_special and (value is not old or take_fingerprint(value) != fingerprint):
            changed.add(name)
    return changed
