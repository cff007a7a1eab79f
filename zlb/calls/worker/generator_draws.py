"""Observes which copies of the program's random generators calls draw from. See `exchange/repeated_draws.py`.

Holding a copy is harmless: a fitted model has a generator that its predictions never use. So is drawing from it after
seeding it, as in `rng.seed(item)`. A generator does not tell whether it was seeded or advanced, so `sys.monitoring`
shows which functions are called. Each place in the code that calls another function is switched off at its first call.
"""

import dis
import os
import pickle
import sys
from functools import lru_cache
from types import BuiltinMethodType, CodeType, MethodType
from typing import Any, Literal

from zlb import version
from zlb.calls.exchange.installed import is_installed
from zlb.calls.exchange.repeated_draws import explain_repeated_draws, format_draw
from zlb.workspace.notices import notices

GLOBAL_GENERATORS = {"random": "_inst", "numpy.random.mtrand": "_rand"}
"""By module: the object whose methods it exports as functions."""
_SEEDING_METHODS = "seed", "setstate", "set_state"
_ZLB = os.path.dirname(version.__file__) + os.sep
_TOOL = 4
"""An id of `sys.monitoring` that Python has not reserved for debuggers, coverage or profilers."""

Users = Literal["batch", "map", "worker"]
"""Who uses a copy: the calls of one batch; one call of a map, whose other calls get copies too; or all calls here."""


def read_generator(generator: Any) -> bytes:
    """Return all that decides which numbers it gives next."""
    if bits := getattr(generator, "bit_generator", None):
        spawned = getattr(getattr(bits, "seed_seq", None), "n_children_spawned", 0)
        return pickle.dumps((bits.state, spawned))
    if hasattr(generator, "get_state"):
        return pickle.dumps(generator.get_state(legacy=False))
    try:
        return pickle.dumps(generator.getstate())
    except NotImplementedError:  # `SystemRandom` has no state
        return b""


def _read_name(called: object) -> object:
    """An ordinary attribute access could run the `__getattr__` of a proxy."""
    function = called.__func__ if type(called) is MethodType else called
    try:
        return object.__getattribute__(function, "__name__")
    except AttributeError:
        return ""


@lru_cache(maxsize=1024)
def _assigns_state(code: CodeType) -> bool:
    """A NumPy `Generator` is seeded by `rng.bit_generator.state = …`, which is no call."""
    return any((step.opname, step.argval) == ("STORE_ATTR", "state") for step in dis.get_instructions(code))


class _Copy:
    """A generator in this worker. It is no dataclass, because importing those would delay each worker's start."""

    def __init__(self, generator: object, name: str, origin: str, users: Users) -> None:
        self.generator = generator
        self.name = name
        """For messages."""
        self.origin = origin
        """Together with the name, it is equal for all copies of one generator of the program."""
        self.users = users
        self.state = read_generator(generator)
        """As of the latest look."""
        self.first_state = b""
        """The state from which calls have begun to draw. Empty until they have."""
        self.identity = os.urandom(4).hex()
        self.is_seeded = False
        """Whether that has happened since the latest look."""


class GeneratorDraws:
    """The generators of one worker process."""

    def __init__(self) -> None:
        self.copies: dict[int, _Copy] = {}
        """By the id of the generator."""
        self._library_ids: set[int] = set()
        self._uses_library = False
        """Whether the program's own code has used a global generator. What only libraries draw from one is harmless."""

    def watch(self, generator: object, name: str, origin: str, users: Users) -> None:
        if id(generator) not in self.copies and id(generator) not in self._find_libraries():
            self._add(_Copy(generator, name, origin, users))

    def _add(self, copy: _Copy) -> None:
        self.copies[id(copy.generator)] = copy
        if sys.monitoring.get_tool(_TOOL) is None:
            sys.monitoring.use_tool_id(_TOOL, "zlb")
            sys.monitoring.register_callback(_TOOL, sys.monitoring.events.CALL, self._on_call)
            sys.monitoring.set_events(_TOOL, sys.monitoring.events.CALL)

    def _on_call(self, code: CodeType, _offset: int, called: Any, first_argument: object) -> object:
        receiver = called.__self__ if type(called) in (MethodType, BuiltinMethodType) else first_argument
        if "random" in code.co_names or id(receiver) in self._library_ids:
            self._uses_library |= not (is_installed(code.co_filename) or code.co_filename.startswith(_ZLB))
        assigns_state = "bit_generator" in code.co_names and _assigns_state(code)
        name = _read_name(called)
        is_jump = name == "advance" and type(receiver).__module__.startswith("numpy.random")
        is_seeding = is_jump or name in _SEEDING_METHODS
        if not (is_seeding or assigns_state):
            return sys.monitoring.DISABLE
        of_numpy = getattr(sys.modules.get("numpy.random.mtrand"), "__dict__", {})
        if is_seeding and called is of_numpy.get(name):  # `numpy.random.seed` is no method
            receiver = of_numpy["_rand"]
        for copy in list(self.copies.values()):
            bits = getattr(copy.generator, "bit_generator", copy.generator)
            copy.is_seeded |= is_seeding and (receiver is copy.generator or receiver is bits)
            copy.is_seeded |= assigns_state and bits is not copy.generator
        return None

    def _find_libraries(self) -> dict[int, object]:
        """Return the global generators that exist by now, by id."""
        found = (getattr(sys.modules.get(module), name, None) for module, name in GLOBAL_GENERATORS.items())
        return {id(generator): generator for generator in found if generator}

    def read_library_states(self) -> dict[int, bytes]:
        return {number: read_generator(generator) for number, generator in self._find_libraries().items()}

    def watch_libraries(self, module: str, earlier_states: dict[int, bytes]) -> None:
        """Watch the global generators that the import of a module may have seeded."""
        for number, generator in self._find_libraries().items():
            if read_generator(generator) != earlier_states.get(number):
                self._library_ids.add(number)
                self._add(_Copy(generator, f"the global generator that {module} seeds", "", "worker"))
                self._uses_library = False  # an import is no call
                sys.monitoring.restart_events()

    def skip_changes(self) -> None:
        """What has happened since the last look, as in an initializer, is no call's draw."""
        for copy in self.copies.values():
            copy.state = read_generator(copy.generator)
            copy.is_seeded = False

    def report(self) -> str:
        """After a batch, report its draws. Return why its calls fail, if that is known here already."""
        for copy in self._take_drawn():
            if id(copy.generator) in self._library_ids and not self._uses_library:
                continue
            if copy.users == "map":
                return explain_repeated_draws(copy.name)
            notices.add_report(format_draw(copy.name, copy.origin, copy.first_state, copy.identity))
        return ""

    def _take_drawn(self) -> list[_Copy]:
        drawn = []
        for number, copy in list(self.copies.items()):
            if copy.users != "worker":
                del self.copies[number]
            state = read_generator(copy.generator)
            if copy.is_seeded:
                copy.first_state = b""
            elif state != copy.state:
                copy.first_state = copy.first_state or copy.state
                drawn.append(copy)
            copy.state = state
            copy.is_seeded = False
        return drawn


generator_draws = GeneratorDraws()
