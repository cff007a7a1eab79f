"""Which objects of libraries may have state that zlb cannot see.

A library's code is not read. So any use of its object counts as a store and a read, as `next` does for an iterator,
unless the object is known. Taking a constant for state costs cores, whereas the opposite would cost hits.
"""

import linecache
import random
import re
import sys
from collections.abc import Callable
from functools import cached_property
from types import ModuleType

from zlb.kernels.state.inspection import read_fields
from zlb.kernels.state.reach import Reach
from zlb.kernels.state.values import Existing

KNOWN_MODULES = (
    *("abc", "array", "builtins", "collections", "decimal", "enum", "functools", "json", "logging"),
    *("operator", "string", "_struct", "_thread", "types", "typing", "weakref"),
    *("_blake2", "_hashlib", "_hmac", "hmac", "_md5", "_sha1", "_sha2", "_sha3"),
    *("Crypto.Hash", "Cryptodome.Hash"),
    *(
        "networkx",
        "numpy",
        "pandas",
        "scipy.interpolate",
        "scipy.sparse",
        "scipy.spatial",
        "sortedcontainers",
    ),
    *("coincurve", "cryptography.hazmat.primitives.asymmetric", "ecdsa"),
)
"""Their objects change only by `library_effects.MUTATORS`, or by a method whose result is discarded."""
SEEDING = re.compile("seed|set_?state")


class LibraryObjects:
    """Tells which existing objects change when they are used."""

    def __init__(self, reach: Reach, is_own: Callable[[str], bool]) -> None:
        self._reach = reach
        self._is_own = is_own
        self._variables: dict[str, set[int]] = {}
        """By package: the ids of what its modules hold."""

    def list_kinds(self, owner: Existing) -> set[type]:
        """Return the classes of libraries of which it may be an instance."""
        kinds = {type(owner.value)}
        if owner.is_deep:
            kinds |= self._reach.list_kinds(owner)
        return set(map(self._find_library_base, kinds))

    def is_iterator(self, owner: Existing) -> bool:
        return any(hasattr(kind, "__next__") for kind in self.list_kinds(owner))

    def has_position(self, owner: Existing, method: str = "") -> bool:
        """Return whether it is an iterator, a stream or a generator of random numbers that has such a method."""
        if name_shared_generator(owner.value) and not self._may_be_seeded:
            return False  # any sequence is as good as that of a plain loop
        return any(map(has_position, self._list_kinds_with(owner, method)))

    def is_unknown(self, owner: Existing, method: str = "") -> bool:
        """Return whether zlb cannot tell what such a method does to it."""
        if all(map(is_known, self._list_kinds_with(owner, method))):
            return False
        return not self._belongs_to_library(owner.value)

    def _list_kinds_with(self, owner: Existing, method: str) -> list[type]:
        kinds = self.list_kinds(owner)
        if not (method and owner.is_deep):
            return list(kinds)
        return [kind for kind in kinds if any(method in vars(base) for base in kind.__mro__)]

    def _find_library_base(self, kind: type) -> type:
        bases = (base for base in kind.__mro__ if not self._is_own(base.__module__))
        return next(base for base in bases if base.__module__ not in ("abc", "typing"))

    def _belongs_to_library(self, value: object) -> bool:
        """A variable of a library's module, such as `mpmath.mp`, holds its settings and caches."""
        package = str(type(value).__module__).partition(".")[0]
        if self._is_own(package):
            return False
        if package not in self._variables:
            modules = (one for name, one in list(sys.modules.items()) if name.partition(".")[0] == package)
            namespaces = filter(None, map(read_fields, modules))
            self._variables[package] = {id(one) for names in namespaces for one in list(names.values())}
        return id(value) in self._variables[package]

    @cached_property
    def _may_be_seeded(self) -> bool:
        """Whether the program can rely on the sequence of `random`. To do so, its source must name a seed."""
        own = (module for name, module in list(sys.modules.items()) if self._is_own(name))
        return any(map(_may_seed, own))


def _may_seed(module: ModuleType) -> bool:
    variables = read_fields(module) or {}
    if path := variables.get("__file__"):
        return any(map(SEEDING.search, linecache.getlines(path, variables)))
    if variables.get("__name__") != "__main__":
        return False
    cells = variables.get("_ih")  # of IPython
    return type(cells) is not list or any(map(SEEDING.search, cells))


def name_shared_generator(value: object) -> str:
    """Return the module whose functions draw from this generator; empty if there is none."""
    if value is getattr(random.seed, "__self__", None):
        return "random"
    module = sys.modules.get("numpy.random")
    return "numpy.random" if module and value is module.rand.__self__ else ""


def find_receiver(function: object) -> object | None:
    """Return the object whose method a library's function is; None for a module or a class."""
    module = sys.modules.get("numpy.random")
    if module and any(function is one for one in (module.seed, module.ranf, module.sample)):
        function = module.rand  # these three only wrap a method
    if type(function).__name__ not in ("method", "builtin_function_or_method", "method-wrapper"):
        return None
    receiver: object = getattr(function, "__self__", None)
    return None if issubclass(type(receiver), ModuleType | type) else receiver


def has_position(kind: type) -> bool:
    if issubclass(kind, random.Random):
        return not issubclass(kind, random.SystemRandom)
    return str(kind.__module__).startswith("numpy.random") or hasattr(kind, "__next__")


def is_immutable(kind: type) -> bool:
    """Python asks that of a class whose objects are hashed by their value."""
    hashers: tuple[object, ...] = None, object.__hash__
    return kind.__hash__ not in hashers


def is_known(kind: type) -> bool:
    if has_position(kind) or issubclass(kind, random.Random) or is_immutable(kind):
        return True
    module = f"{kind.__module__}."
    return module.startswith(("zlb.", *(f"{known}." for known in KNOWN_MODULES)))
