"""Gives the program's own modules the variables that the submitter has sent. See `submitter/module_state.py`.

A module gets its changes once a call has imported it, so no module runs here just because it has changed. While a
module is being imported, all changes are switched off: one that copies a variable sees what it saw in the program,
which usually imports first and changes afterwards.
"""

import pickle
import sys
import threading
from collections.abc import Container, Iterator
from contextlib import contextmanager

from zlb.calls.exchange.unsent import Unsent
from zlb.calls.program.common.module_variables import (
    IN_PLACE,
    OFFERED,
    Binding,
    Change,
    Variable,
    name_variables,
    shared_objects,
)
from zlb.calls.program.common.snapshots import UNDEFINED
from zlb.workspace.directory.running_call import running


class ModuleVariables:
    """The submitter's changes to module variables, as this worker has applied them."""

    def __init__(self) -> None:
        self._changes: tuple[Change, ...] = ()
        self._applied: dict[Change, Binding] = {}
        """In the order in which they were made."""
        self._lock = threading.RLock()
        self._is_loading = False
        self._thread = threading.local()
        """Its attribute `is_importing` is true during the outermost import of a watched module."""

    def apply(self, changes: tuple[Change, ...]) -> None:
        """Undo the changes of earlier calls, and make these.

        A variable that the initializer or a call has assigned here stays so until the submitter changes it again.
        """
        shared_objects.use([])
        earlier, self._applied, self._changes = self._applied, {}, changes
        remaining = set(changes)
        for change, binding in reversed(earlier.items()):
            binding.switch_off(keeps_assigned=change in remaining)
        self._make_pending(earlier)

    def _list_bindings(self) -> list[Binding]:
        return list(self._applied.values())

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

    def _make_pending(self, earlier: dict[Change, Binding]) -> None:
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
            why = f"a call uses {name}, but your value cannot be loaded in its worker: {error!r}"
            binding = Binding((change[0], ()), Unsent(why), is_in_place=False)
        if binding:
            self._applied[change] = binding
            binding.switch_on()
            if not earlier:
                shared_objects.restore_initialized(binding.value)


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
