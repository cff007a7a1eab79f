"""What the program's own modules were like when their imports ended, before other code could change them.

The submitter finds its changes by comparing with these records, and a worker finds where its own import differs.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from types import ModuleType
from typing import Any

from zlb.calls.worker.installed import is_installed
from zlb.calls.worker.module_digests import (
    ModuleSummary,
    Summary,
    TooLarge,
    VariableEncoder,
    find_homes,
    list_variables,
    read_variables,
)
from zlb.calls.worker.module_variables import Variable, read_variable
from zlb.calls.worker.snapshots import UNDEFINED, take_fingerprint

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


class ImportRecords:
    def __init__(self) -> None:
        self._records: dict[str, tuple[object, ModuleSummary]] = {}
        """By name: the spec of a module's latest import, and its summary."""
        self._homes = _LiveHomes()
        self._has_begun = False

    @contextmanager
    def recording(self, module: ModuleType, is_limited: bool = False) -> Iterator[None]:
        """Surrounds a module's code. `is_limited` spares a program the time for large values that no call needs."""
        variables = object.__getattribute__(module, "__dict__")
        name, leftovers = variables.get("__name__"), dict(variables)
        if is_limited and not self._has_begun:
            self._has_begun = True
            self._homes.add(list(filter(_is_own, list(sys.modules))))
        yield
        if sys.modules.get(name) is not module:
            return
        with suppress(Exception):  # the import must not fail; the module then counts as imported before zlb
            self._homes.add([name])
            summary = {
                variable: self._summarize(variable, value, is_limited)
                for variable, value in list_variables(name)
                if variable[1] or leftovers.get(variable[2], UNDEFINED) is not value  # a reload keeps those
            }
            self._records[name] = variables.get("__spec__"), summary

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


def _is_own(module: str) -> bool:
    if module.partition(".")[0] in ("zlb", "__main__") or not issubclass(
        type(sys.modules.get(module)), ModuleType
    ):
        return False
    path = read_variables(module).get("__file__")
    return isinstance(path, str) and not is_installed(path)


def digest_quickly(value: object) -> bytes:
    """Return a digest that is valid only in this process, or nothing if the value cannot be pickled."""
    fingerprint = take_fingerprint(value)
    return ascii(fingerprint).encode() if fingerprint else b""


import_records = ImportRecords()
