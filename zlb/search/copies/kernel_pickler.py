"""Makes a `KernelCopy`: a pickle of a kernel in which the user's functions, classes and modules are new objects.

cloudpickle would name those of importable modules, and give each function its own cells and each view its own memory.
A kernel that stores through one route and reads through another would then never see its store.
"""

import copyreg
import gc
import io
import operator
import pickle
import sys
from abc import ABCMeta
from array import array
from collections import Counter
from collections.abc import Callable
from enum import Enum, EnumType
from functools import cached_property, partial
from itertools import compress
from operator import itemgetter
from types import (
    BuiltinFunctionType,
    CellType,
    CodeType,
    FunctionType,
    GetSetDescriptorType,
    MappingProxyType,
    MemberDescriptorType,
    MethodType,
    MethodWrapperType,
    ModuleType,
    NoneType,
)
from typing import Any

from zlb.calls.exchange.installed import is_installed
from zlb.calls.exchange.pickling import CallOnLoad, reduce_faithfully
from zlb.calls.packing.deferred_values import read_annotations
from zlb.calls.packing.process_state import reduce_singleton, refer
from zlb.calls.program.common.snapshots import CachedFunction
from zlb.kernels.copies import rebuilding
from zlb.kernels.copies.buffers import group_buffers, is_buffer
from zlb.kernels.copies.bulk_selection import Objects
from zlb.kernels.copies.change_watch import MUTATORS
from zlb.kernels.copies.filled_caches import fill_caches, make_fillable, read_entries
from zlb.kernels.copies.kernel_copy import KernelCopy, Slot, make_id
from zlb.kernels.copies.plain_tables import find_constructor, find_plain_table
from zlb.kernels.copies.process_ties import read_names
from zlb.kernels.copies.stand_ins import keep_reprs, make_set
from zlb.kernels.copies.variable_digests import accept_any_module, read_slots
from zlb.kernels.functions.user_function import UserFunction
from zlb.kernels.interface import Kernel

SCALARS = frozenset((NoneType, bool, int, float, complex, str, bytes))
LONG = 32
"""So many plain items are copied at once instead of being pickled one by one."""
LONG_BYTES = 4096
DICT_VIEWS = {type(getattr({}, name)()): getattr(dict, name) for name in ("keys", "values", "items")}
MODULE_ATTRIBUTES = "__name__", "__file__", "__package__", "__doc__"
FUNCTION_ATTRIBUTES = "__name__", "__qualname__", "__module__", "__doc__", "__defaults__", "__kwdefaults__"
CLASS_HEAD = "__module__", "__qualname__", "__doc__", "__slots__", "__orig_bases__"
"""What a class needs when it is made."""
CLASS_MACHINERY = "_abc_impl", "__annotate__", "__annotate_func__", "__annotations_cache__", "__slotnames__"
ANY_ATTRIBUTE = frozenset({"getattr", "hasattr", "vars", "dir", "attrgetter", "__dict__"})
"""Code with one of these may read variables of a module that it does not name."""
PLACEHOLDER = tuple, ()


class _Namespace:
    """The globals of some of the user's functions. It is pickled as a new module, which gets its variables later."""

    def __init__(self, variables: dict[str, Any]) -> None:
        self.variables = variables
        self.wanted: set[str] = set()
        self.sent: set[str] = set()
        self.is_held = False
        """Whether code holds the module itself, so that its attributes count."""

    def __reduce__(self) -> tuple[Any, ...]:
        attributes = {name: self.variables[name] for name in MODULE_ATTRIBUTES if name in self.variables}
        return rebuilding.make_module, (attributes,)


class _Set:
    """Is pickled as a set in its present order. A pickler has no hook for the set itself."""

    def __init__(self, original: set[Any] | frozenset[Any]) -> None:
        self._original = original

    def __reduce__(self) -> tuple[Any, ...]:
        return make_set, (type(self._original), list(self._original))


class _BarePickler(pickle.Pickler):
    """What a `KernelPickler` becomes while its hooks are off. It keeps its memo."""


class KernelPickler(_BarePickler):
    """Copies one kernel, and notes what it meets. It goes on after an obstacle, so that the notes are complete."""

    def __init__(self, is_own: Callable[[str], bool]) -> None:
        self._file = io.BytesIO()
        super().__init__(self._file, 5)
        self._is_own = accept_any_module(is_own)
        self.functions: list[FunctionType] = []
        """The user's."""
        self.anonymous: list[object] = []
        """The user's objects that are written with their address."""
        self.is_hashed_by_address = False
        """Whether one of the user's objects is."""
        self.libraries: set[str] = set()
        """The packages whose modules and functions it has met."""
        self.obstacle = ""
        """The first thing that cannot be copied."""
        self.has_links = False
        """Whether a store can be seen by a route that an ordinary pickle would cut."""
        self.shared: dict[str, object] = {}
        """The buffers that are too large to copy, by their variables."""
        self.written: list[object] = []
        """What the kernel may change by another name: buffers that overlap, and the owners of bound methods."""
        self._variable = "the kernel"
        self._kept: list[Any] = []
        self._buffers: list[tuple[str, Any]] = []
        self._filled_caches: list[Any] = []
        self._other_arrays: list[Any] = []
        """Those of objects or of a subclass, each of which NumPy pickles with its own memory."""
        self._stand_ins: dict[int, tuple[object, object]] = {}
        """By id: a value, and its persistent id."""
        self._in_tables: list[Any] = []
        """The lists, tuples and dicts that were pickled without hooks, and may be met again."""
        self._long_in_tables: set[int] = set()
        """The ids of those that would otherwise get a stand-in."""
        self._namespaces: dict[int, _Namespace] = {}
        self._modules: list[ModuleType] = []
        """Those of libraries."""
        self._sightings = Counter[int]()
        """Of each dict and cell, by id."""
        self._stored_cells: set[int] = set()
        self._own_fields: list[dict[str, Any]] = []
        self._library_fields: list[dict[str, Any]] = []
        """These two have the `__dict__` of each object."""

    def copy(self, kernel: Kernel) -> KernelCopy:
        """The result is useless if there is an `obstacle`. Raise any exception of a library's `__reduce__`."""
        self.dump(kernel)
        while variables := self._list_waiting():
            for namespace, name in variables:
                self._dump_variable(namespace, name)
        self._dump_reprs()
        if self._filled_caches:
            self.dump(CallOnLoad(fill_caches, self._filled_caches))
        self._keep_submodules()
        groups = group_buffers([buffer for _, buffer in self._buffers])
        for group in groups:
            if len(group.members) > 1:
                self.has_links = True
                self.written += [self._buffers[index][1] for index in group.members]
            if group.is_shared:
                self.shared[self._buffers[min(group.members)][0]] = group.memory
        self._review_sightings()
        self._review_other_arrays()
        return KernelCopy(kernel.name, self._file.getvalue(), self._kept, groups)

    # Globals

    def _list_waiting(self) -> list[tuple[_Namespace, str]]:
        """Return the variables that are named but not pickled. Data is last, as loading it may call a `__hash__`."""
        names = [read_names(function.__code__) for function in self.functions]
        attributes = {"__getattr__"}.union(*(one.attributes for one in names))
        takes_any = any(ANY_ATTRIBUTE & (one.variables | one.attributes) for one in names)
        waiting = []
        for namespace in self._namespaces.values():
            if namespace.is_held:
                public = {name for name in namespace.variables if takes_any and not name.startswith("__")}
                namespace.wanted |= public | (attributes & namespace.variables.keys())
            waiting += [(namespace, name) for name in sorted(namespace.wanted - namespace.sent)]
        simple = [
            (namespace, name) for namespace, name in waiting if _is_simple(namespace.variables.get(name))
        ]
        return simple or waiting

    def _dump_variable(self, namespace: _Namespace, name: str) -> None:
        namespace.sent.add(name)
        self._variable = name
        if name in namespace.variables:
            value = namespace.variables[name]
            is_installed_kernel = is_installed(namespace.variables.get("__file__") or "")
            if not is_installed_kernel and not _is_simple(value):
                value = refer(value, name)
            self._dump_if_table(value)
            self.dump(CallOnLoad(setattr, namespace, name, value))
        elif name == "hash":
            self.dump(CallOnLoad(setattr, namespace, name, hash))

    def _dump_if_table(self, value: object) -> None:
        """Hooks take longer than the pickling of a small object. Later pickles find the table in the memo."""
        table = find_plain_table(value, self._is_plain_data)
        if table is None or not self._stand_ins.keys().isdisjoint(map(id, table.shared)):
            return
        kinds = sorted(table.instances.kinds, key=operator.attrgetter("__module__", "__qualname__"))
        self.dump(tuple(kinds))
        for constructor in filter(None, map(find_constructor, kinds)):  # loading the table calls it
            for name in sorted(read_names(constructor.__code__).variables):
                self._dump_variable(self._find_namespace(constructor.__globals__), name)
        if not self._stand_ins.keys().isdisjoint(map(id, table.shared)):  # a class holds one of them
            return
        self._dump_without_hooks(value)
        self._in_tables += table.shared
        self._long_in_tables.update(map(id, compress(table.shared, map(LONG.__le__, map(len, table.shared)))))
        self.anonymous += table.instances.select(_has_default_repr).values
        self.is_hashed_by_address |= any(map(_has_default_hash, kinds))

    def _is_plain_data(self, kind: type) -> bool:
        is_data = self._is_own(kind.__module__) and not hasattr(kind, "checker")
        is_plain = self._is_plain(kind) or find_constructor(kind) is not None
        return is_data and is_plain and kind not in copyreg.dispatch_table

    def _dump_without_hooks(self, value: object) -> None:
        self.__class__ = _BarePickler  # type: ignore[assignment]
        try:
            self.dump(value)
        finally:
            self.__class__ = KernelPickler

    def _dump_reprs(self) -> None:
        """An address is much smaller than its text, which is made only if the kernel asks for one."""
        kinds = dict.fromkeys(map(type, self.anonymous))
        anonymous = Objects(self.anonymous, set(kinds))
        for kind in kinds:
            instances = anonymous.select(partial(operator.is_, kind)).values
            first = object.__repr__(instances[0])
            template = first.replace("%", "%%").replace(hex(id(instances[0])), "%#x")
            texts: object
            if template.endswith("%#x>"):
                texts = CallOnLoad(
                    map, template.__mod__, CallOnLoad(array, "Q", array("Q", map(id, instances)).tobytes())
                )
            else:  # Windows pads them
                texts = list(map(object.__repr__, instances))
            self._dump_without_hooks(instances)
            self.dump(CallOnLoad(keep_reprs, instances, texts))

    def _find_namespace(self, variables: dict[str, Any]) -> _Namespace:
        return self._namespaces.setdefault(id(variables), _Namespace(variables))

    def _keep_submodules(self) -> None:
        """After `import a.b`, code holds only `a`. Another process must import `a.b` too."""
        attributes = set[str]().union(
            *(read_names(function.__code__).attributes for function in self.functions)
        )
        for module in self._modules:  # which grows
            for name in sorted(attributes):
                if submodule := sys.modules.get(f"{module.__name__}.{name}"):
                    self.persistent_id(submodule)

    def _review_sightings(self) -> None:
        repeated = {key for key, count in self._sightings.items() if count > 1}
        repeated.update(self._sightings.keys() & map(id, self._in_tables))
        self.has_links |= not repeated.isdisjoint([*self._stored_cells, *map(id, self._own_fields)])
        if not repeated.isdisjoint(map(id, self._library_fields)):
            self.has_links = True
            self.obstacle = self.obstacle or "the __dict__ of a library's object"

    def _review_other_arrays(self) -> None:
        for at, values in enumerate(self._other_arrays):
            others = [*self._other_arrays[:at], *(buffer for _, buffer in self._buffers)]
            if any(sys.modules["numpy"].may_share_memory(values, other) for other in others):
                self.has_links = True
                self.obstacle = self.obstacle or f"a view of a {type(values).__name__} of {values.dtype}"

    def _refuse(self, value: object) -> tuple[Any, ...]:
        self.obstacle = self.obstacle or f"the {type(value).__name__} in {self._variable}"
        return PLACEHOLDER

    # What stays out of the pickle

    def persistent_id(self, value: Any) -> object:
        kind = type(value)
        if kind in SCALARS and not (kind is bytes and len(value) > LONG_BYTES):
            return None
        if kind is dict or kind is CellType:
            self._sightings[id(value)] += 1
        if id(value) not in self._stand_ins:
            stand_in = self._choose_stand_in(value)
            if stand_in is None:
                return None
            self._stand_ins[id(value)] = value, stand_in
        return self._stand_ins[id(value)][1]

    def _choose_stand_in(self, value: Any) -> object:
        kind = type(value)
        if kind is dict and "__builtins__" in value:  # the globals of a module
            self.has_links = True
            self._refuse(value)
            return self._keep(None)
        if kind in (list, tuple, dict):
            if id(value) in self._long_in_tables or not _is_flat(value):
                return None
            return self._keep(value) if kind is tuple else self._keep(value.copy(), Slot.FLAT)
        if kind in (set, frozenset):
            return _Set(value)
        if value is hash:
            return make_id(Slot.HASH)
        if is_buffer(value):
            self._buffers.append((self._variable, value))
            return make_id(Slot.BUFFER, len(self._buffers) - 1)
        if issubclass(kind, ModuleType):
            return self._refer_to_module(value)
        return self._keep(value) if self._is_constant(value) else None

    def _keep(self, value: object, slot: Slot = Slot.KEPT) -> int:
        self._kept.append(value)
        return make_id(slot, len(self._kept) - 1)

    def _refer_to_module(self, module: ModuleType) -> object:
        if not self._is_own(module.__name__):
            self._modules.append(module)
            self.libraries.add(module.__name__.partition(".")[0])
            return self._keep(module)
        if type(module) is not ModuleType:
            self._refuse(module)
        namespace = self._find_namespace(vars(module))
        namespace.is_held = True
        return namespace

    def _is_constant(self, value: Any) -> bool:
        """Return whether it is the same object in the copy. To other processes it travels as in any call."""
        kind = type(value)
        if kind is FunctionType and (
            self._is_own_function(value) or (value.__closure__ and not _has_name(value))
        ):
            return False
        if kind is FunctionType or (
            kind is BuiltinFunctionType and isinstance(value.__self__, ModuleType | NoneType)
        ):
            self.libraries.add(str(value.__module__).partition(".")[0])
            return True
        if issubclass(kind, Enum | EnumType):
            return self._review_enum(value if issubclass(kind, EnumType) else kind)
        if issubclass(kind, type):
            return not self._is_own(value.__module__)
        if kind is CachedFunction:
            return not self._is_own(value.__module__)
        if kind in (bytes, CodeType, object) or kind.__module__ == "typing":
            return True
        if kind.__module__ == "dataclasses":
            return kind.__name__ != "Field"
        if kind.__name__ == "memmap" and kind.__module__ == "numpy":
            return not value.flags.writeable
        return False

    def _is_own_function(self, function: FunctionType) -> bool:
        """A library's decorator gives its wrapper the module of the user's function."""
        return self._is_own(str(function.__globals__.get("__name__"))) or self._is_own(
            str(function.__module__)
        )

    def _review_enum(self, kind: type) -> bool:
        """An enum cannot be made again, so the user's methods of one would keep the program's globals."""
        members = [
            member for base in kind.__mro__ if self._is_own(base.__module__) for member in vars(base).values()
        ]
        functions = [getattr(member, "fget", getattr(member, "__func__", member)) for member in members]
        own = [one for one in functions if type(one) is FunctionType and self._is_own_function(one)]
        if any(read_names(one.__code__).variables & one.__globals__.keys() for one in own):
            self._refuse(kind)
        return True

    # How the rest is pickled

    def reducer_override(self, value: Any) -> Any:
        kind = type(value)
        if kind in (CallOnLoad, _Namespace, _Set):
            return value.__reduce__()
        if kind is FunctionType:
            return self._reduce_function(value)
        if issubclass(kind, type):
            return self._reduce_class(value)
        if kind in DICT_VIEWS or kind is MappingProxyType:
            (mapping,) = gc.get_referents(value)
            # Each field of a dataclass has an empty proxy.
            self.has_links |= kind in DICT_VIEWS or len(mapping) > 0
            return DICT_VIEWS.get(kind, rebuilding.make_proxy), (mapping,)
        if kind is CachedFunction and value.cache_info().currsize:
            self._filled_caches.append(value)
            arguments = value.__wrapped__, value.cache_parameters()
            entries = {"zlb_entries": read_entries(value)}
            return make_fillable, arguments, entries, None, None, rebuilding.set_attributes
        if reduced := _reduce_callable(value):
            return reduced
        if (reduced := reduce_singleton(value)) is not NotImplemented:
            return reduced
        if issubclass(kind, tuple) and self._is_own(kind.__module__):  # its `__new__` would need its globals
            fields = {"__dict__": vars(value)} if kind.__dictoffset__ else {}
            arguments = kind, list(tuple.__iter__(value))
            return rebuilding.make_tuple, arguments, fields, None, None, rebuilding.fill_instance
        if kind in (BuiltinFunctionType, MethodWrapperType) and value.__name__ in MUTATORS:
            self.written.append(value.__self__)
        if self._is_plain(kind):
            return self._reduce_instance(value)
        return self._reduce_library_object(value)

    def _reduce_function(self, function: FunctionType) -> tuple[Any, ...]:
        code, variables = function.__code__, function.__globals__
        names = read_names(code)
        home: object = sys.modules.get(variables.get("__name__", ""))
        if self._is_own(str(variables.get("__name__"))) or getattr(home, "__dict__", None) is not variables:
            self.functions.append(function)
            home = namespace = self._find_namespace(variables)
            namespace.wanted |= names.variables
        for name, cell in zip(code.co_freevars, function.__closure__ or (), strict=True):
            if name in names.stored_cells:
                self._stored_cells.add(id(cell))
        attributes = {name: getattr(function, name) for name in FUNCTION_ATTRIBUTES}
        attributes |= {"__annotations__": read_annotations(function), "__dict__": vars(function)}
        arguments = code, home, function.__closure__
        return rebuilding.make_function, arguments, attributes, None, None, rebuilding.set_attributes

    def _reduce_class(self, kind: type) -> tuple[Any, ...]:
        has_hook = any(
            "__init_subclass__" in vars(base) for base in kind.__mro__[1:] if self._is_own(base.__module__)
        )
        if has_hook or type(kind) not in (type, ABCMeta):  # making it again would run the user's code
            self._refuse(kind)
        head = {name: value for name, value in vars(kind).items() if name in CLASS_HEAD}
        head["__qualname__"] = kind.__qualname__
        attributes = {
            name: value
            for name, value in vars(kind).items()
            if name not in (*CLASS_HEAD, *CLASS_MACHINERY)
            and type(value) not in (GetSetDescriptorType, MemberDescriptorType)
        }
        arguments = type(kind), kind.__name__, kind.__bases__, head
        return rebuilding.make_class, arguments, attributes, None, None, rebuilding.set_attributes

    def _is_plain(self, kind: type) -> bool:
        """Return whether an object is nothing but its attributes, whatever its class says about pickling."""
        bases = [base for base in kind.__mro__[:-1] if base.__module__ not in ("abc", "typing")]
        return all(self._is_own(base.__module__) or issubclass(base, UserFunction) for base in bases)

    def _reduce_instance(self, instance: object) -> tuple[Any, ...]:
        kind = type(instance)
        if hasattr(kind, "__del__"):  # the copy's would release what the original holds
            self._refuse(instance)
        attributes = read_slots(instance)
        if kind.__dictoffset__:
            attributes["__dict__"] = fields = object.__getattribute__(instance, "__dict__")
            self._own_fields.append(fields)
        is_data = self._is_own(kind.__module__) and not hasattr(kind, "checker")
        if is_data and _has_default_repr(kind):
            self.anonymous.append(instance)
        self.is_hashed_by_address |= is_data and _has_default_hash(kind)
        return object.__new__, (kind,), attributes, None, None, rebuilding.fill_instance

    def _reduce_library_object(self, value: Any) -> Any:
        kind = type(value)
        if kind is memoryview:  # one that `buffers.py` does not take
            self.has_links = True
            return self._refuse(value)
        if issubclass(kind, getattr(sys.modules.get("numpy"), "ndarray", ())):
            self._other_arrays.append(value)
            if kind.__name__ == "memmap":  # it may be larger than the memory
                return self._refuse(value)
        if (
            hasattr(kind, "__del__")
            or str(kind.__module__).startswith("zlb.")
            or issubclass(kind, set | frozenset)
        ):
            return self._refuse(value)
        try:
            reduced = reduce_faithfully(value)
            if reduced is NotImplemented:
                reducer: Any = copyreg.dispatch_table.get(kind)
                reduced = reducer(value) if reducer else value.__reduce_ex__(4)
        except Exception:  # noqa: BLE001 - such as a lock, which is named as the obstacle
            return self._refuse(value)
        if isinstance(reduced, str):  # it is looked up by name
            if self._is_own(str(getattr(value, "__module__", "builtins"))):
                return self._refuse(value)
            self._stand_ins[id(value)] = value, self._keep(value)
            return itemgetter(0), ([value],)
        if type(fields := getattr(value, "__dict__", None)) is dict:
            self._library_fields.append(fields)
            has_state = len(reduced) > 2 and reduced[2] is fields
            self._sightings[id(fields)] += not has_state
        return reduced


def _reduce_callable(value: Any) -> tuple[Any, ...] | None:
    """Return how to make the parts of functions and classes that the standard pickler refuses or only names."""
    kind = type(value)
    if kind is CellType:
        held = gc.get_referents(value)
        contents = {"cell_contents": held[0]} if held else {}
        return rebuilding.make_cell, (), contents, None, None, rebuilding.set_attributes
    if kind is MethodType:
        return rebuilding.make_method, (value.__func__, value.__self__)
    if kind is CachedFunction:
        return rebuilding.make_cached, (value.__wrapped__, value.cache_parameters())
    if kind is property:
        return property, (value.fget, value.fset, value.fdel, value.__doc__)
    if kind in (staticmethod, classmethod):
        return kind, (value.__func__,)
    if kind is cached_property:
        return kind, (value.func,), {"attrname": value.attrname}
    return None


def _has_default_repr(kind: Any) -> bool:
    return kind.__repr__ is object.__repr__


def _has_default_hash(kind: Any) -> bool:
    return kind.__hash__ is object.__hash__


def _has_name(function: FunctionType) -> bool:
    """Return whether a library's function is part of its module. Others were made for the program."""
    found: object = sys.modules.get(function.__module__)
    for name in function.__qualname__.split("."):
        found = getattr(found, name, None)
    return found is function


def _is_simple(value: object) -> bool:
    return type(value) in SCALARS or issubclass(type(value), FunctionType | type | ModuleType)


def _is_flat(values: Any) -> bool:
    if len(values) < LONG or not SCALARS.issuperset(map(type, values)):
        return False
    return type(values) is not dict or SCALARS.issuperset(map(type, values.values()))
