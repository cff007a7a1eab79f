"""Gives the program's own modules the variables that the submitter has sent. See `submitter/module_state.py`.

A module gets its changes once a call has imported it, so no module runs here just because it has changed. While a
module is being imported, all changes are switched off: one that copies a variable sees what it saw in the program,
which usually imports first and changes afterwards.
"""

from __future__ import annotations

import pickle
import sys
import threading
from collections.abc import Container, Iterator
from contextlib import contextmanager

from zlb.calls.program.common.module_variables import (
    IN_PLACE,
    OFFERED,
    Binding,
    Change,
    Variable,
    name_variables,
    shared_objects,
)
from zlb.calls.program.common.outlines import Outline, is_change_lost, outline_variable
from zlb.calls.program.common.snapshots import UNDEFINED
from zlb.workspace.directory.running_call import running
from zlb.workspace.notices import DISCARDED_TOPIC, Notices, notices

REPLACED = (
    "your program has changed {}, which replaces what calls had changed in it. If calls fill it only once, their "
    "entries are now missing: change it before the first call, or keep their entries in another variable"
)


class ModuleVariables:
    """The submitter's changes to module variables, as this worker has applied them."""

    def __init__(self, warnings: Notices = notices) -> None:
        self._warnings = warnings
        self._changes: tuple[Change, ...] = ()
        self._applied: dict[Change, Binding | None] = {}
        """In the order in which they were made. None stands for a change that could not be loaded."""
        self._given: dict[Variable, Outline] = {}
        """What calls have started from, for the objects that were changed in place."""
        self._lock = threading.RLock()
        self._is_loading = False
        self._thread = threading.local()
        """Its attribute `is_importing` is true during the outermost import of a watched module."""

    def apply(self, changes: tuple[Change, ...], used_modules: Container[str] = sys.modules) -> None:
        """Undo the changes of earlier calls, and make these.

        A variable that the initializer or a call has assigned here stays so until the submitter changes it again.
        If that discards what calls have put into an object of the `used_modules`, a warning names it.
        """
        shared_objects.use([])
        left = self._outline_replaced(changes, used_modules)
        earlier, self._applied, self._changes = self._applied, {}, changes
        remaining = set(changes)
        for change, binding in reversed(earlier.items()):
            if binding:
                binding.switch_off(keeps_assigned=change in remaining)
        self._make_pending(earlier)
        for variable, (given, changed) in left.items():
            if is_change_lost(given, changed, self._given.get(variable) or outline_variable(variable)):
                text = REPLACED.format(name_variables([variable]))
                self._warnings.add(text, f"{DISCARDED_TOPIC}: {text}")

    def _outline_replaced(
        self, changes: tuple[Change, ...], used_modules: Container[str]
    ) -> dict[Variable, tuple[Outline, Outline]]:
        """Return each object that is about to get other contents: as calls were given it, and as it is now."""
        if changes == self._changes:
            return {}
        from zlb.calls.program.common.import_records import import_records  # most scripts have no modules

        differing = set(changes).symmetric_difference(self._changes)
        replaced = {variables[0] for variables, packed in differing if packed.endswith(IN_PLACE)}
        outlines = {}
        for variable in replaced:
            given = self._given.pop(variable, None) or import_records.outlines.get(variable)
            if given and variable[0] in used_modules:
                outlines[variable] = given, outline_variable(variable)
        return outlines

    def switch_off(self) -> None:
        """Let other code of this process see its own values, until `switch_on`."""
        for binding in reversed(self._list_bindings()):
            binding.switch_off(keeps_assigned=True)

    def switch_on(self) -> None:
        for binding in self._list_bindings():
            binding.switch_on()

    def _list_bindings(self) -> list[Binding]:
        return list(filter(None, list(self._applied.values())))

    def list_values(self) -> dict[Variable, object]:
        """Return the submitter's values that have been loaded here."""
        bindings = self._list_bindings()
        return {variable: binding.value for binding in bindings for variable in binding.place[0]}

    @contextmanager
    def importing(self) -> Iterator[None]:
        """Surrounds the code of a watched module."""
        if getattr(self._thread, "is_importing", False):
            yield
            return
        # Another thread must not take the changes away from the call.
        hides_changes = threading.current_thread() is threading.main_thread()
        own = self._list_bindings() if hides_changes else []
        shared = list(shared_objects.active) if hides_changes and not self._is_loading else []
        for binding in reversed([*own, *shared]):
            binding.switch_off(keeps_assigned=True)
        self._thread.is_importing = True
        try:
            yield
        finally:
            self._thread.is_importing = False
            for binding in own:
                binding.switch_on()
            self._make_pending({})
            for binding in shared:
                binding.switch_on()

    def _make_pending(self, earlier: dict[Change, Binding | None]) -> None:
        """Make the changes whose modules have been imported. Loading one may import further modules."""
        with self._lock:
            if self._is_loading:
                return
            self._is_loading = True
            try:
                count = -1
                while count != len(sys.modules):
                    count = len(sys.modules)
                    for change in self._changes:
                        if change not in self._applied:
                            self._make(change, earlier.get(change))
            finally:
                self._is_loading = False

    def _make(self, change: Change, earlier: Binding | None) -> None:
        try:
            binding = earlier or _load(change, sys.modules)
        except Exception as error:  # noqa: BLE001 - most calls will not need it
            name = name_variables(change[0][:1])
            self._warnings.add(
                f"{name} keeps its value from the import, as yours cannot be loaded: {error!r}", name
            )
            self._applied[change] = None
            return
        if binding:
            self._applied[change] = binding
            binding.switch_on()
            if not earlier:
                shared_objects.restore_initialized(binding.value)
                variables, packed = change
                if packed.endswith(IN_PLACE):
                    self._given[variables[0]] = outline_variable(variables[0])


def _load(change: Change, imported: Container[str]) -> Binding | None:
    """Return None if no module that has been imported needs the change."""
    variables, packed = change
    present = [variable for variable in variables if variable[0] in imported]
    if not present:
        return None
    place = tuple(dict.fromkeys((*present, *variables))), ()
    if not packed.removesuffix(IN_PLACE).endswith(OFFERED):
        value = pickle.loads(running.localize(packed)) if packed else UNDEFINED
        return Binding(place, value, is_in_place=packed.endswith(IN_PLACE))
    from zlb.calls.program.common.offers import Offer  # most scripts have no modules

    offer = Offer.unpack(packed)
    if not any(map(offer.is_needed, present)):
        return None
    value = pickle.loads(running.localize(packed))
    offer.keep_equal_fields(present[0], value)
    return Binding(place, value, offer.is_in_place(present[0]))
