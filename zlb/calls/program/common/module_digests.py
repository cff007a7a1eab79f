"""Summarises the variables of the program's own modules, so that two processes can compare them.

A dict or object that a module's variable holds has that variable as its *home*; of several, the one in the module
whose import finished first. Wherever else the object occurs it counts only as a reference to its home. So a change
shows in one place, and equal summaries also mean that the same objects are shared.
"""

import os
import random
import sys
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from enum import EnumType
from hashlib import sha256
from pickle import PickleBuffer
from types import BuiltinMethodType, CodeType, FunctionType, MethodType, ModuleType
from typing import Any, NamedTuple

from zlb.calls.exchange.installed import is_installed
from zlb.calls.program.common.context_values import ContextView, is_context
from zlb.calls.program.common.module_variables import Keys, Variable, can_change_in_place, find_owner
from zlb.calls.program.common.snapshots import cache_by_type
from zlb.calls.program.common.value_encoder import SCALARS, ValueEncoder, describe_constant, join
from zlb.workspace.directory.running_call import running
from zlb.workspace.notices import restore_text

FIELDS_MAX = 256
"""A variable is compared field by field up to this many, so that only those that have changed need to travel."""
RECORDED_ITEMS_MAX, RECORDED_BYTES_MAX = 200_000, 256 << 20
"""Summarising more of a variable would delay an import by over half a second. Arrays in memory have no limit."""
ITEM_BYTES = 8
_DESCRIPTORS = (staticmethod, classmethod, property)
_METHODS = (FunctionType, *_DESCRIPTORS)

Homes = dict[int, Variable]
"""By the id of the object."""


class Summary(NamedTuple):
    """The digest of a value, and those of its fields."""

    digest: bytes
    kind: str = ""
    """The type, if the value can be changed in place."""
    fields: dict[str, Summary] | None = None
    home: Variable | None = None
    """Set if the value counts as a reference."""
    line: int = 0
    """Where a function is defined, which tells the branches of an `if` apart. Only workers' reports include it."""
    size: int = 0
    """Roughly that of its pickle, if it has no `fields`. The following flags are set only then, too."""
    has_generator: bool = False
    has_own_path: bool = False
    """Whether it has a path into the program's code, which is another one on a peer."""


ModuleSummary = dict[Variable, Summary]


class TooLarge(Exception):
    """A variable exceeds the limits for recording an import."""

    def __init__(self, is_worth_pickling: bool) -> None:
        self.is_worth_pickling = is_worth_pickling
        """True for many small objects, which pickle reads much faster. A buffer may be a huge mapped file."""


def read_variables(module: str) -> dict[str, Any]:
    """A lazy module stays unloaded."""
    return object.__getattribute__(sys.modules[module], "__dict__")  # type: ignore[no-any-return]


def list_namespaces(module: str) -> list[tuple[str, Mapping[str, Any]]]:
    """Return the module's variables, and the attributes of its classes and functions under their dotted names.

    A context counts as a namespace too: see `context_values.py`.
    """
    found: list[tuple[str, Mapping[str, Any]]] = [("", read_variables(module))]
    for owner, members in found:  # which grows by each class, for the classes nested in it
        for name, member in list(members.items()):
            dotted = f"{owner}.{name}".lstrip(".")
            kind = type(member)
            is_class = issubclass(kind, type) and not issubclass(kind, EnumType)
            has_attributes = kind is FunctionType and vars(member).keys() - {"__wrapped__"}
            is_defined_here = (is_class or has_attributes) and member.__module__ == module
            if is_defined_here and (not owner or member.__qualname__ == dotted):
                found.append((dotted, vars(member)))
    return found + [context for owner, members in found for context in _list_contexts(owner, members)]


def _list_contexts(owner: str, members: Mapping[str, Any]) -> Iterator[tuple[str, ContextView]]:
    """Yield the contexts among the members, and among the attributes of those that are plain objects."""
    for name, member in list(members.items()):
        dotted = f"{owner}.{name}".lstrip(".")
        if is_context(member):
            yield dotted, ContextView(member)
        elif can_change_in_place(type(member)) and type(member).__dictoffset__ and not _is_library(member):
            for attribute, part in list(vars(member).items()):
                if is_context(part):
                    yield f"{dotted}.{attribute}", ContextView(part)


def is_own_module(name: str) -> bool:
    path = getattr(sys.modules.get(name), "__file__", None)
    return name == "__main__" or not (path is None or is_installed(path))


def _is_library(value: object) -> bool:
    return not is_own_module(type(value).__module__)


def is_variable(variable: Variable, value: object) -> bool:
    """Python, imports and the metaclasses of libraries add the other entries, in every process."""
    module, owner, name = variable
    kind = type(value)
    is_special = name.startswith("__") and name.endswith("__")
    if is_special or name == "_abc_impl" or not name.isidentifier():
        return False
    if kind.__name__ == "lazy_import":  # an import that has not run yet, since Python 3.15
        return False
    if issubclass(kind, ModuleType):
        return sys.modules.get(f"{module}.{name}") is not value
    if owner and name in ("register", "dispatch") and is_of_singledispatch(value):
        return False
    return not owner or kind in _METHODS or not hasattr(kind, "__get__")


def is_of_singledispatch(value: object) -> bool:
    """Recognise the functions that `functools.singledispatch` makes. Their `registry` attribute is all their state."""
    return type(value) is FunctionType and value.__code__.co_qualname.startswith("singledispatch.<locals>.")


def find_homes(modules: Iterable[str]) -> Homes:
    homes: Homes = {}
    for module in modules:
        for name, value in list(read_variables(module).items()):
            has_identity = can_change_in_place(type(value)) or type(value) is object  # a sentinel
            if has_identity and is_variable((module, "", name), value):
                homes.setdefault(id(value), (module, "", name))
    return homes


def list_fields(value: Any) -> Mapping[str, Any] | None:
    """Return the items of a dict or the attributes of an object, if it consists of nothing else."""
    kind: Any = type(value)
    if kind is dict:
        return value if len(value) <= FIELDS_MAX and all(type(key) is str for key in value) else None
    if not can_change_in_place(kind) or issubclass(kind, dict | list | set):
        return None
    return vars(value) if kind.__getstate__ is object.__getstate__ else None


def is_generator(value: object) -> bool:
    return is_generator_type(type(value))


@cache_by_type
def is_generator_type(kind: type) -> bool:
    is_of_numpy = str(kind.__module__).startswith("numpy.random") and kind.__name__ in (
        "Generator",
        "RandomState",
    )
    return is_of_numpy or issubclass(kind, random.Random)


def find_place(value: Any) -> tuple[str, str] | None:
    """Return the module and the name under which pickle would refer to a function or class, if it has them."""
    if not callable(value) and type(value) not in _METHODS:
        return None
    with suppress(Exception):  # a proxy may raise anything
        named: Any = value.fget if type(value) is property else value
        owner, _, name = named.__qualname__.rpartition(".")
        if vars(find_owner(named.__module__, owner))[name] is value:
            return named.__module__, named.__qualname__
    return None


class VariableEncoder(ValueEncoder):
    """An encoder that summarises one variable. With `is_limited` it may raise `TooLarge`."""

    def __init__(self, variable: Variable, homes: Homes, is_limited: bool = False) -> None:
        super().__init__()
        self._is_limited = is_limited
        self._items = self._bytes = self._own_paths = self._generators = 0
        """How many of each it has met."""
        self._costly_bytes = 0
        """Those that had to be read from a mapped file, or copied from a tensor."""
        self.references: Homes = {}
        """The homes that the summary depends on."""
        self._variable = variable
        self._homes = homes
        self._roots = _find_roots(variable[0])
        self._fields_left = FIELDS_MAX
        self._value: object = None

    def summarize(self, value: object) -> Summary:
        self._value = value
        try:
            return self._summarize(value, is_home=self._homes.get(id(value)) == self._variable)
        except TooLarge:
            raise
        except Exception:  # noqa: BLE001 - it is nested too deeply, or a proxy refuses to be read
            self.opaque.append(type(value).__name__)
            return Summary(b"unreadable")

    def _summarize(self, value: Any, is_home: bool = False) -> Summary:
        if not is_home and id(value) in self._homes:
            return Summary(self.encode(value), home=self._homes[id(value)])
        kind = type(value)
        name = f"{kind.__module__}.{kind.__qualname__}" if can_change_in_place(kind) else ""
        fields = list_fields(value)
        if fields is None or len(fields) >= self._fields_left:
            return self._summarize_whole(value, name, is_home)
        self._fields_left -= len(fields)
        parts = {key: self._summarize(part) for key, part in list(fields.items())}
        return Summary(join(name + ascii(list(parts)), (part.digest for part in parts.values())), name, parts)

    def _summarize_whole(self, value: Any, kind: str, is_home: bool) -> Summary:
        size = self._measure()
        own_paths = self._own_paths
        generators = self._generators
        if type(value) is bytes:
            self._count(0, len(value))
        digest = self._encode_contents(value) if is_home else self.encode(value)
        is_own_function = type(value) is FunctionType and value.__globals__ is read_variables(
            self._variable[0]
        )
        return Summary(
            digest,
            kind,
            line=value.__code__.co_firstlineno if is_own_function else 0,
            size=self._measure() - size,
            has_generator=self._generators > generators or is_generator(value),
            has_own_path=self._own_paths > own_paths,
        )

    def count_work(self) -> int:
        """Return about how many objects it has visited. Hashing a kilobyte takes as long as one of them."""
        return self._items + self._bytes // 1024

    def _measure(self) -> int:
        return self._items * ITEM_BYTES + self._bytes

    def _count(self, items: int, size: int) -> None:
        self._items += items
        self._bytes += size
        if self._is_limited and self._costly_bytes > RECORDED_BYTES_MAX:
            raise TooLarge(is_worth_pickling=False)
        if self._is_limited and self._items > RECORDED_ITEMS_MAX:
            raise TooLarge(is_worth_pickling=True)

    def _encode_object(self, value: Any) -> bytes:
        if home := self._homes.get(id(value)):
            self.references[id(value)] = home
            return join(ascii(home), ())
        if value is not self._value and (place := find_place(value)):
            return join(ascii(place), ())
        is_bound = type(value) in (MethodType, BuiltinMethodType)
        if is_bound and issubclass(type(self._value), type) and is_generator(value.__self__):
            return join(value.__name__, ())  # `default_factory=random.random` is meant to differ
        return self._encode_contents(value)

    def _encode_contents(self, value: Any) -> bytes:
        self._generators += is_generator(value)
        if type(value) in (list, tuple, set, frozenset):
            self._count(len(value), 0)
        elif type(value) in (bytearray, memoryview, PickleBuffer):
            view = memoryview(value)
            if not _is_in_own_memory(view):
                self._costly_bytes += view.nbytes
            self._count(0, view.nbytes)
        if type(value) is dict:  # unlike between two runs, the order counts
            return self._encode_all("dict", [list(value), list(value.values())])
        return super()._encode_object(value)

    def _see_text(self, text: str) -> str:
        """A path into the program's code is the same wherever that has been put."""
        self._bytes += len(text)
        if running.project and running.observer and text.startswith(running.project.root):
            # If a portable copy has left it untranslated, the value is the submitter's, but may lead nowhere.
            running.observer.note_mentioned([text])
            text = running.project.to_copy(text)
        for root in self._roots:
            if text.startswith(root) and text[len(root) : len(root) + 1] in ("", os.sep):
                self._own_paths += 1
                return "\0" + text[len(root) :].replace(os.sep, "/")
        return restore_text(text)

    def _is_own(self, module: str) -> bool:
        return is_own_module(module)

    def _encode_code(self, value: FunctionType | type | ModuleType | CodeType) -> bytes:
        if isinstance(value, ModuleType):
            return join(value.__name__, ())
        if isinstance(value, CodeType):
            constants = [
                one if type(one) in SCALARS else ascii(describe_constant(one, self._encode_code))
                for one in value.co_consts
            ]
            return self._encode_all(value.co_qualname, (value.co_code, value.co_names, constants))
        name = f"{value.__module__}.{value.__qualname__}"
        if isinstance(value, type):
            is_defined_here = value is self._value and value.__module__ == self._variable[0]
            return self._encode_all(name, _list_class_settings(value) if is_defined_here else ())
        place = find_place(value)
        if place and place[0] != self._variable[0]:  # it was imported, and its own module answers for it
            return join(name, ())
        # The code of a method in its place is its module's, though a loader such as pytest's may have rewritten it.
        is_method = type(self._value) in _DESCRIPTORS and find_place(self._value)
        body = None if place or is_method else (value.__code__, vars(value))
        return self._encode_all(name, (body, *read_function_state(value)))


def _is_in_own_memory(view: memoryview) -> bool:
    """Return whether a buffer belongs to `bytes`, a `bytearray` or a NumPy array, so that hashing it is quick."""
    owner: Any = view.obj
    array_type: Any = getattr(sys.modules.get("numpy"), "ndarray", ())
    while isinstance(owner, array_type):
        owner = owner.base
    return owner is None or type(owner) in (bytes, bytearray)


def read_function_state(function: FunctionType) -> tuple[object, ...]:
    """Return a function's default arguments, and the contents of its closure."""
    if is_of_singledispatch(function):
        return (function.__dict__.get("__wrapped__"),)
    cells = []
    for cell in function.__closure__ or ():
        with suppress(ValueError):  # not assigned yet
            cells.append(cell.cell_contents)
    return function.__defaults__, function.__kwdefaults__, cells


def _list_class_settings(kind: type) -> list[object]:
    """Return what a class has besides its variables: enum values, or the defaults of `__init__` and of fields."""
    if isinstance(kind, EnumType):
        members: Mapping[str, Any] = kind.__members__
        return [(name, member.value) for name, member in members.items()]
    attributes = vars(kind)
    fields = list(attributes.get("__attrs_attrs__", ()))
    for table in ("__dataclass_fields__", "__pydantic_fields__"):
        fields += attributes.get(table, {}).values()
    settings: list[object] = [(field.default, getattr(field, "default_factory", None)) for field in fields]
    if type(initialize := attributes.get("__init__")) is FunctionType:
        settings += initialize.__defaults__, initialize.__kwdefaults__
    return settings


def _find_roots(module: str) -> tuple[str, ...]:
    """Return the directory in which a module's top-level package is, with and without links resolved."""
    variables = read_variables(module)
    path = str(variables.get("__file__"))
    if path not in _roots:
        root = path
        for _ in range(module.count(".") + 1 + ("__path__" in variables)):
            root = os.path.dirname(root)
        _roots[path] = tuple(
            filter(None, (root, root and os.path.abspath(root), root and os.path.realpath(root)))
        )
    return _roots[path]


_roots: dict[str, tuple[str, ...]] = {}


def list_variables(module: str) -> list[tuple[Variable, object]]:
    return [
        (variable, value)
        for owner, members in list_namespaces(module)
        for name, value in list(members.items())
        if is_variable(variable := (module, owner, name), value)
    ]


def name_entry(variable: Variable, keys: tuple[str, ...]) -> str:
    """Return the short name under which a worker reports a variable, or one of its fields."""
    return sha256(ascii((variable, keys)).encode()).hexdigest()[:10]


def digest_entry(summary: Summary) -> str:
    """Fields are entries of their own, so only their names count here."""
    content = summary.digest if summary.fields is None else ascii(sorted(summary.fields)).encode()
    return sha256(b"%d:%b" % (summary.line, content)).hexdigest()[:12]


def walk_fields(summary: Summary) -> list[tuple[Keys, Summary]]:
    """Return a summary and those of all its fields, breadth first."""
    found: list[tuple[Keys, Summary]] = [((), summary)]
    for keys, part in found:
        found += (((*keys, key), field) for key, field in (part.fields or {}).items())
    return found


def list_entries(variable: Variable, summary: Summary) -> dict[str, str]:
    return {name_entry(variable, keys): digest_entry(part) for keys, part in walk_fields(summary)}
