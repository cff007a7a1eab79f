"""Names the variables whose changes get lost in an engine's worker, because a program has set them too.

Such a variable has two values there: one for the calls of that run, and the worker's own for everything else. A change
to either does not reach the other. Merging them would be wrong for other programs: a second run would find the first
one's entries in a set of seen items. So the user is told instead.
"""

from __future__ import annotations

from collections.abc import Container, Iterable

from zlb.calls.program.common.module_variables import ModuleChanges, Variable, name_variables, read_variable
from zlb.calls.program.common.outlines import Outline, is_change_lost, outline_variable
from zlb.workspace.notices import DISCARDED_TOPIC

Outlines = dict[Variable, Outline]
Warnings = list[tuple[str, str]]
"""Topics and texts, for `relay_notices`."""

_TO_SHARE = "set it only on the workers, as with Client.run, and not in your program"
MISSED = (
    "another task has changed {} in an engine's worker, but calls get your program's value instead. "
    f"To give them the worker's, {_TO_SHARE}"
)
PRIVATE = (
    "calls have changed {} in an engine's worker. Your program has set it too, so other tasks and later runs do not "
    f"see that change. If they should, {_TO_SHARE}. Later calls of this Grid may see it, even if your program sets "
    "the same value again: to reset it, use a new Grid"
)
RESET = (
    "an engine's worker has reset {}, which earlier calls had changed. If calls fill it only once, their entries are "
    f"now missing: restart the workers, or pass project=True to Grid. To keep such changes, {_TO_SHARE}"
)


class HiddenChanges:
    """What has happened to the variables that programs have set in this process. Its caller holds a lock."""

    def __init__(self) -> None:
        self._own: Outlines = {}
        """The worker's own values, when they last came back."""
        self._changed_by_calls: dict[Variable, tuple[Outline, Outline, object]] = {}
        """The latest change that calls have made to each: the outlines before and after it, and its module's spec."""

    def outline_own(self, changes: ModuleChanges) -> Outlines:
        """Call this just before a program's values are switched on."""
        sent = {variable for variables, _ in changes[1] for variable in variables}
        return outline_all(sent & self._own.keys())

    def explain_missed(self, own: Outlines, given: Outlines) -> Warnings:
        """`own` is from `outline_own`, and `given` has the values that have replaced those."""
        replaced = own.keys() & given.keys()
        missed = [one for one in replaced if is_change_lost(self._own[one], own[one], given[one])]
        return _explain(MISSED, missed)

    def explain_reset(self, modules: Container[str]) -> Warnings:
        """Call this when a run has got its values afresh. A cache's guard stays set, so each later run is told."""
        return _explain(RESET, self.list_reset(modules))

    def list_reset(self, modules: Container[str]) -> list[Variable]:
        """Return the variables of these modules that now lack a change by earlier calls."""
        reset = []
        for variable, (before, after, spec) in self._changed_by_calls.items():
            is_same_import = spec is _find_spec(variable)
            is_reached = is_same_import and variable[0] in modules
            if is_reached and is_change_lost(before, after, outline_variable(variable)):
                reset.append(variable)
        return reset

    def note_switched_off(self, given: Outlines, left: Outlines) -> Warnings:
        """Take what calls were given, and what they have left of it."""
        self._own |= outline_all(given)
        changed = [variable for variable in given if left[variable] != given[variable]]
        for variable in changed:
            self._changed_by_calls[variable] = given[variable], left[variable], _find_spec(variable)
        private = [one for one in changed if is_change_lost(given[one], left[one], self._own[one])]
        return _explain(PRIVATE, private)


def outline_all(variables: Iterable[Variable]) -> Outlines:
    return {variable: outline_variable(variable) for variable in variables}


def _find_spec(variable: Variable) -> object:
    return read_variable((variable[0], "", "__spec__"))


def _explain(template: str, variables: list[Variable]) -> Warnings:
    texts = [template.format(name_variables([variable])) for variable in sorted(variables)]
    return [(f"{DISCARDED_TOPIC}: {text}", text) for text in texts]
