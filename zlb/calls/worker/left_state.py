"""Tells whether calls have left anything in the program's modules, such as a filled cache.

    # model.py                         # main.py
    ALPHA = 1                          for model.ALPHA in 1, 2, 3:
    CACHE = {}                             model.CACHE.clear()
                                           print(sum(grid.map(model.score, keys)))

The program's own `CACHE` is always empty, so zlb cannot see that it is cleared, and a worker's stays full. Which
entries stem from `ALPHA` is unknown too. So a worker in which calls have left anything serves only one state of the
program: see `WorkerProgram.is_spent`. Any other worker takes the next state in place, which saves starting a process.
"""

import sys
from collections.abc import Iterable
from struct import Struct
from types import FunctionType, MappingProxyType
from typing import Any, NamedTuple

from zlb.calls.program.common.library_values import is_stateless
from zlb.calls.program.common.module_digests import is_generator, list_namespaces, read_function_state
from zlb.calls.program.common.module_variables import Variable, name_variables
from zlb.calls.program.common.snapshots import IMMUTABLE, CachedFunction, FingerprintPickler
from zlb.calls.program.common.value_encoder import take_descriptor_apart
from zlb.calls.worker.generator_draws import generator_draws


class _State(NamedTuple):
    """A variable at one moment."""

    identity: int
    contents: object
    """The value itself if it is immutable, which keeps its id from being used again. Otherwise its fingerprint."""


class _StatePickler(FingerprintPickler):
    """A fingerprinter that also looks into caches, and into the closures of the functions of `modules`."""

    def __init__(self, modules: Iterable[str]) -> None:
        super().__init__(())
        self._modules = set(modules)
        self._opened: set[int] = set()
        """The functions that it has looked into. One may occur in its own closure."""
        self.generators: list[object] = []

    def reducer_override(self, value: Any) -> Any:
        kind = type(value)
        if kind is CachedFunction:
            return tuple, ((value.cache_info().misses, value.__wrapped__),)
        if kind is FunctionType and value.__module__ in self._modules and id(value) not in self._opened:
            self._opened.add(id(value))
            return tuple, ((id(value), vars(value), *read_function_state(value)),)
        if is_generator(value):  # its position depends on no variable
            self.generators.append(value)
            return int, (id(value),)
        if kind is MappingProxyType:
            return dict, (dict(value),)
        if kind is Struct or is_stateless(kind):
            return int, (id(value),)
        if (parts := take_descriptor_apart(value)) is not None:
            return tuple, (tuple(parts),)
        return super().reducer_override(value)

    def describe(self, value: object) -> _State:
        if type(value) in IMMUTABLE:
            return _State(id(value), value)
        self._opened.clear()
        fingerprint = self.fingerprint(value)
        return _State(id(value), fingerprint or object())  # what cannot be compared always differs


class LeftState:
    """The variables of the watched modules, as they were before calls used them."""

    def __init__(self) -> None:
        self._given: dict[str, dict[Variable, _State]] = {}

    def note(self, modules: Iterable[str]) -> None:
        """Remember those of the modules that have been imported and are new."""
        pickler = _StatePickler(modules)
        for module in filter(sys.modules.__contains__, modules):
            if module not in self._given:
                self._given[module] = _describe(module, pickler)

    def forget(self) -> None:
        self._given.clear()

    def exists(self) -> bool:
        pickler = _StatePickler(self._given)
        for module, given in self._given.items():
            if module not in sys.modules or _describe(module, pickler) != given:
                return True
        return False


def _describe(module: str, pickler: _StatePickler) -> dict[Variable, _State]:
    """The random generators that turn up are watched from now on."""
    states = {}
    for owner, members in list_namespaces(module):
        for name, value in list(members.items()):
            is_special = name.startswith("__") and name.endswith("__")
            is_submodule = sys.modules.get(f"{module}.{name}") is value
            if is_submodule or (is_special and type(value) is not CachedFunction):
                continue
            variable = module, owner, name
            states[variable] = pickler.describe(value)
            for index, generator in enumerate(pickler.generators):
                generator_draws.watch(generator, name_variables([variable]), str(index), "worker")
            pickler.generators.clear()
    return states
