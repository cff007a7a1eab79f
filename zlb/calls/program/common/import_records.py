"""What the program's own modules were like when their imports ended, before other code could change them.

The submitter finds its changes by comparing with these records, and a worker finds where its own import differs.
"""

import sys
import traceback
import weakref
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from types import ModuleType
from typing import Any

from zlb.calls.program.common.module_digests import (
    ModuleSummary,
    Summary,
    TooLarge,
    VariableEncoder,
    find_homes,
    list_variables,
    read_variables,
)
from zlb.calls.program.common.module_variables import Variable, read_variable
from zlb.calls.program.common.snapshots import UNDEFINED, take_fingerprint
from zlb.private_interfaces import require

TOO_LARGE = "too large"
"""The kind of a summary that would have delayed the import. Its digest is a fingerprint, or empty."""


class _LiveHomes(dict[int, Variable]):
    """Homes that keep no object alive. An entry counts only while its variable holds an object with that id."""

    def __contains__(self, number: Any) -> bool:
        return super().__contains__(number) and id(read_variable(self[number])) == number

    def get(self, number: int, default: Any = None) -> Any:
        return super().get(number) if number in self else default

    def add(self, modules: list[str]) -> None:
        for number, variable in find_homes(modules).items():
            if number not in self:
                self[number] = variable


class _Initializing:
    """A stand-in for the True in a spec's `_initializing`. Python drops it when the module's code has ended."""


class ImportRecords:
    """The records of this process."""

    def __init__(self) -> None:
        self._records: dict[str, tuple[object, ModuleSummary]] = {}
        """By name: the spec of a module's latest import, and its summary."""
        self._identities: dict[Variable, int] = {}
        """The id of each recorded variable's value."""
        self._recorded_late: set[str] = set()
        self._homes = _LiveHomes()
        self.earlier_modules: list[str] = []
        """Those whose imports began before zlb's."""
        self.script_line = sys.maxsize
        """How far the script had run by then."""

    @contextmanager
    def recording(self, module: ModuleType, is_limited: bool = False) -> Iterator[None]:
        """Surrounds a module's code. `is_limited` saves a program the time for large values that no call needs."""
        leftovers = dict(object.__getattribute__(module, "__dict__"))
        name = leftovers.get("__name__", "")
        yield
        self._record(name, module, leftovers, is_limited)

    def record_earlier(self, modules: dict[str, ModuleType]) -> None:
        """Record modules whose imports began before zlb's: at once if they have ended, and otherwise when they end."""
        require(sys.modules[__name__].__spec__, "_initializing")  # it stays after an import, as False
        running = {
            frame.f_globals.get("__name__"): line
            for frame, line in traceback.walk_stack(sys._getframe())
            if frame.f_code.co_name == "<module>"
        }
        self.earlier_modules = list(modules)
        self.script_line = running.get("__main__", sys.maxsize)
        for name, module in modules.items():
            spec: Any = module.__spec__
            if getattr(spec, "_initializing", False):
                spec._initializing = _Initializing()
                weakref.finalize(spec._initializing, self._record, name, module, {}, True)
            elif name not in running:  # as in a reload; a partial record would make the rest look changed
                self._record(name, module, {}, is_limited=True)
                self._recorded_late.add(name)

    def has_seen_end(self, module: str) -> bool:
        """Return whether a module has a record from the end of its import, before the program could change it."""
        return self.find(module) is not None and module not in self._recorded_late

    def _record(self, name: str, module: ModuleType, leftovers: dict[str, Any], is_limited: bool) -> None:
        if sys.modules.get(name) is not module:
            return
        self._recorded_late.discard(name)
        with suppress(Exception):  # the import must not fail; without a record, all variables are offered
            self._homes.add([name])
            summary = {
                variable: self._summarize(variable, value, is_limited)
                for variable, value in list_variables(name)
                if variable[1] or leftovers.get(variable[2], UNDEFINED) is not value  # a reload keeps those
            }
            self._records[name] = read_variables(name).get("__spec__"), summary
            self._identities |= {variable: id(read_variable(variable)) for variable in summary}

    def is_rebound(self, variable: Variable, value: object) -> bool:
        """Return whether a variable is known to hold another object than at its record."""
        return self._identities.get(variable, id(value)) != id(value)

    def _summarize(self, variable: Variable, value: object, is_limited: bool) -> Summary:
        try:
            return VariableEncoder(variable, self._homes, is_limited).summarize(value)
        except TooLarge as error:
            return Summary(digest_quickly(value) if error.is_worth_pickling else b"", TOO_LARGE)

    def find(self, module: str) -> ModuleSummary | None:
        """Return None if the module's latest import was not recorded."""
        spec, summary = self._records.get(module, (UNDEFINED, None))
        return summary if module in sys.modules and read_variables(module).get("__spec__") is spec else None

    def find_variable(self, variable: Variable) -> Summary | None:
        """Without a record of its module, return the variable as it is now."""
        if (record := self.find(variable[0])) is not None:
            return record.get(variable)
        if (value := read_variable(variable)) is UNDEFINED:
            return None
        self._homes.add([variable[0]])
        return self._summarize(variable, value, is_limited=False)


def digest_quickly(value: object) -> bytes:
    """Return a digest that is valid only in this process, or nothing if the value cannot be pickled."""
    fingerprint = take_fingerprint(value)
    return ascii(fingerprint).encode() if fingerprint else b""


import_records = ImportRecords()
