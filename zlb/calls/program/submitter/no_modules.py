"""Saves a script without modules of its own the import of `module_state.py`, and of all that it needs."""

from collections.abc import Mapping

from zlb.calls.program.common.module_variables import ModuleChanges, Place
from zlb.calls.program.submitter.worker_reports import ExpectedVariable

_NO_CHANGES: ModuleChanges = {}, ()


class NoModules:
    """The stand-in for a `ModuleWatcher` until the program has imported a module of its own."""

    modules: Mapping[str, object] = {}
    places: Mapping[int, Place] = {}
    releases = 0
    unused_environment: frozenset[str] = frozenset()
    watches_all = True

    def list_sources(self) -> list[bytes]:
        return []

    def take_change(self) -> str:
        return ""

    def may_be_named(self, pickled: bytes) -> bool:
        return False

    def note_pickle(self, start: bytes) -> None:
        pass

    def capture(self) -> ModuleChanges:
        return _NO_CHANGES

    def extend(self, earlier: ModuleChanges) -> ModuleChanges:
        return earlier

    def list_expected(self) -> dict[str, ExpectedVariable]:
        return {}

    def list_early_settings(self) -> dict[str, ExpectedVariable]:
        return {}
