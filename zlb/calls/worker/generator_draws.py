"""Observes which copies of the program's random generators calls draw from. See `exchange/repeated_draws.py`.

Holding a copy is harmless: a fitted model has a generator that its predictions never use. So is drawing from it after
seeding it, as in `rng.seed(item)`. A generator does not tell whether it was seeded or advanced, so that is read from
the code of the call.
"""

import os
import pickle
import sys
from typing import Any, Literal

from zlb.calls.exchange.repeated_draws import explain_repeated_draws, format_draw
from zlb.workspace.notices import notices

GLOBAL_GENERATORS = {"random": "_inst", "numpy.random.mtrand": "_rand"}
"""By module: the object whose methods it exports as functions."""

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


class GeneratorDraws:
    """The generators of one worker process."""

    def __init__(self) -> None:
        self.copies: dict[int, _Copy] = {}
        """By the id of the generator."""
        self._library_ids: set[int] = set()

    def watch(self, generator: object, name: str, origin: str, users: Users) -> None:
        if id(generator) not in self.copies and id(generator) not in self._find_libraries():
            self.copies[id(generator)] = _Copy(generator, name, origin, users)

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
                self.copies[number] = _Copy(
                    generator, f"the global generator that {module} seeds", "", "worker"
                )

    def skip_changes(self) -> None:
        """What has happened since the last look, as in an initializer, is no call's draw."""
        for copy in self.copies.values():
            copy.state = read_generator(copy.generator)

    def report(self, call: object) -> str:
        """After a batch, report its draws. Return why its calls fail, if that is known here already.

        `call` holds their function, and some of their arguments.
        """
        drawn = self._take_drawn()
        if not drawn:
            return ""
        from zlb.calls.worker.seeding_code import read_seeding  # most calls draw from no copy

        seeding = read_seeding(call)
        for copy in drawn:
            if id(copy.generator) in self._library_ids:
                is_excused = seeding.seeds_library or not seeding.uses_library
            else:
                is_excused = seeding.seeds_object
            if is_excused:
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
            if state != copy.state:
                copy.first_state = copy.first_state or copy.state
                copy.state = state
                drawn.append(copy)
        return drawn


generator_draws = GeneratorDraws()
