"""What the workers of one grid must know about the program's own modules.

Three values of each variable are compared: the program's, that of a fresh import on this machine, and a worker's.

* If the first two differ, the program has changed the variable, and it is sent.
* If only the worker's differs, its import has computed something else, such as a device or a password of that machine.
  The worker keeps that value, and a warning names the variable if calls can reach it.

Checking costs time at every `submit`, so only modules that calls may import are watched: those that their pickles
name, and those that these import.
"""

from __future__ import annotations

import marshal
import operator
import sys
from collections.abc import Callable, Collection, Iterator
from hashlib import sha256

from zlb.calls.packing.own_modules import find_words, identify_import, list_own_imported, see_program
from zlb.calls.packing.package_files import zip_files
from zlb.calls.packing.pickled_calls import pack_value
from zlb.calls.program import watched_modules
from zlb.calls.program.baseline import import_afresh
from zlb.calls.program.doubts import Doubts
from zlb.calls.program.environment import NamedVariables
from zlb.calls.program.object_graph import ObjectGraph
from zlb.calls.program.variable_changes import SET_UP, Comparison, Keys, format_variable
from zlb.calls.program.watched_modules import WatchedModule, is_data
from zlb.calls.program.worker_reports import ExpectedVariable, WorkerReports, explain_variable
from zlb.calls.worker.imports import IMPORTED
from zlb.calls.worker.module_digests import list_entries
from zlb.calls.worker.module_variables import IN_PLACE, Change, ModuleChanges, Place, Variable
from zlb.calls.worker.snapshots import IMMUTABLE, UNDEFINED

LATE_CHANGE = (
    "calls that were submitted soon afterwards may have seen its earlier contents, because it is too large to compare "
    "at every submit. Assign a changed copy to the variable, or pass it as an argument."
)


class ModuleWatcher:
    """The modules that the calls of one grid can reach. It must be replaced when a module is reloaded."""

    def __init__(self, reports: WorkerReports) -> None:
        self.modules: dict[str, WatchedModule] = {}
        self.places: dict[int, Place] = {}
        """Where they hold mutable objects, by id. It is replaced when that changes."""
        self.doubts = Doubts(self.modules.keys, reports.differing.__setitem__)
        self._reports = reports
        reports.on_variable = self._compare_worker
        self._expected: dict[str, tuple[Variable, Keys, str]] = {}
        self._with_env: dict[str, dict[str, str]] = {}
        """By module: the entries of a fresh import with the values of `env`, which are meant to differ."""
        self._versions: list[int] = []
        self._late_counts: dict[str, int] = {}
        """By module: how much of `LargeValues.late` is from before this grid, or has been reported."""
        self._changed: list[Comparison] = []
        self._has_code = False
        """Whether functions or classes travel by value. They bring the script's globals, which are not watched."""
        self._captured: ModuleChanges = {}, ()
        self._checks: list[Callable[[], bool]] = []
        """If there are any and all pass, `_captured` still holds. This is the usual case, and has to be fast."""
        self._unwatched: list[bytes] = []
        """The top-level names of the other modules, as of the latest `watch`."""

    def watch(self, pickled: bytes) -> bool:
        """Add the modules that a pickle can reach. Return whether there are any new ones."""
        count = len(self.modules)
        self._list_unwatched()
        pending = [find_words(pickled)] if self._may_name_new_module(pickled) else []
        with watched_modules.lock:
            while pending:
                for name in _find_named(pending.pop(), self.modules):
                    self.modules[name], self._checks = watched_modules.watch_module(name), []
                    self._late_counts[name] = len(self.modules[name].large.late)
                    pending.append(self.modules[name].imports)
        if len(self.modules) > count:
            self._list_unwatched()
        if self.modules:
            self.doubts.note_pickle(pickled)
        return len(self.modules) > count

    def _may_name_new_module(self, pickled: bytes) -> bool:
        """Searching for a few names is much faster than finding all the words."""
        groups = list_own_imported()
        members = (
            member for top in filter(pickled.__contains__, self._unwatched) for member in groups.get(top, ())
        )
        return any(name not in self.modules and last in pickled for last, name in members)

    def _list_unwatched(self) -> None:
        groups = list_own_imported().items()
        self._unwatched = [
            top for top, members in groups if any(name not in self.modules for _, name in members)
        ]

    @property
    def watches_all(self) -> bool:
        return not self._unwatched

    def may_be_named(self, pickled: bytes) -> bool:
        """A quick test for whether `watch` could add anything."""
        return any(map(pickled.__contains__, self._unwatched))

    def pack_imported(self) -> bytes:
        """Return the archive from which workers take the code of the watched modules."""
        imported = {name: module.imported for name, module in self.modules.items() if module.imported}
        return zip_files({IMPORTED: marshal.dumps(imported)})

    def extend(self, earlier: ModuleChanges) -> ModuleChanges:
        """Add to an earlier result of `capture` the changes of the modules that it did not watch."""
        (known, changes), (modules, present) = earlier, self.capture()
        added = ((tuple(name for name in names if name[0] not in known), value) for names, value in present)
        return (
            {name: is_needed or known.get(name, False) for name, is_needed in modules.items()},
            (*changes, *(change for change in added if change[0])),
        )

    def capture(self) -> ModuleChanges:
        """Return the changes as they are now."""
        if not self.modules or (self._checks and all(map(operator.call, self._checks))):
            return self._captured
        with watched_modules.lock:
            modules = self.modules.values()
            if not all(module.version for module in modules):
                watched_modules.compare_new(modules)
            watched_modules.update_modules(modules)
            versions = [module.version for module in modules]
            if versions != self._versions:
                self._versions = versions
                comparisons = {
                    name: known for module in modules for name, known in module.comparisons.items()
                }
                self._changed = _order_changes(comparisons)
                self._review(comparisons.values())
                self._report_late()
                self._pack()
            elif self._has_code:
                self._pack()
            self._checks = [] if self._has_code else self._list_checks()
        return self._captured

    def finish(self) -> None:
        """Look once more at large values whose latest look was skipped, as the last calls may have missed a change."""
        with watched_modules.lock:
            skipped = [
                module
                for name, module in self.modules.items()
                if module.large.has_skipped and module.origin is identify_import(name)
            ]
            for module in skipped:
                module.large.is_forced = True
            watched_modules.update_modules(skipped)
            self._report_late()

    def _report_late(self) -> None:
        for name, module in self.modules.items():
            for variable in module.large.late[self._late_counts[name] :]:
                text = format_variable(variable)
                self.doubts.add(variable, text, f"you have changed {text} in place, and {LATE_CHANGE}")
            self._late_counts[name] = len(module.large.late)

    def _pack(self) -> None:
        changes = tuple(self._pack_changes())
        self._has_code = any(
            b"_make_function" in packed or b"_make_skeleton" in packed for _, packed in changes
        )
        # A module that copies a variable at its import must do so before the change, as it did here.
        names = {variable[0].rpartition(".")[2] for variables, _ in changes for variable in variables}
        self._captured = (
            {name: not names.isdisjoint(module.imports) for name, module in self.modules.items()},
            changes,
        )

    def _list_checks(self) -> list[Callable[[], bool]]:
        graph = ObjectGraph()
        others = [check for module in self.modules.values() for check in module.add_to(graph)]
        graph.remember()
        return [graph.is_unchanged, *others]

    def _pack_changes(self) -> Iterator[Change]:
        """Yield the changed variables, and after them those that refer to them."""
        groups: dict[object, list[Comparison]] = {}
        for known in self._changed:
            is_copied = type(known.value) not in IMMUTABLE and not (known.summary.kind or known.summary.home)
            groups.setdefault(id(known.value) if is_copied else known.variable, []).append(known)
        changed: set[Variable] = set()
        earlier = sha256()
        for first, *others in groups.values():
            change = first.make_change(changed)
            try:
                packed = b"" if change is UNDEFINED else pack_value(change, [], sys.maxsize)
            except TypeError as error:
                self._doubt(first.variable, f"as it is after its import: {error}. {SET_UP}")
                continue
            changed.update(known.variable for known in (first, *others))
            if first.targets:  # bytes after a pickle are ignored, but make workers load it again
                packed += earlier.digest()
            if len(groups) > 1:
                earlier.update(packed)
            variables = tuple(known.variable for known in (first, *others))
            yield variables, packed + IN_PLACE if first.is_in_place else packed

    def _review(self, comparisons: Collection[Comparison]) -> None:
        """Note the doubts, what workers should report, and the objects that a function may share."""
        places: dict[int, Place] = {}
        expected: dict[str, tuple[Variable, Keys, str]] = {}
        for known in comparisons:
            variable, kind = known.variable, type(known.value)
            if known.doubt:
                self._doubt(variable, known.doubt)
            elif (failure := self.modules[variable[0]].failure) and not callable(known.value):
                self._doubt(
                    variable, f"without your earlier changes, if any, as a fresh import failed: {failure}"
                )
            if self._reports.compares_modules:
                expected |= known.expected
            if is_data(known.value) and kind.__hash__ in (None, object.__hash__):
                earlier = places.get(id(known.value))
                aliases = earlier[0] if earlier and not earlier[1] else ()
                places[id(known.value)] = (*aliases, variable), ()
            for keys, field in known.objects:
                places.setdefault(id(field), ((variable,), keys))
        self._expected = expected
        if places != self.places:
            self.places = places

    def _doubt(self, variable: Variable, how: str) -> None:
        name = format_variable(variable)
        self.doubts.add(variable, name, f"calls see {name} {how}")

    def _compare_worker(self, entry: str, digest: str, where: str) -> None:
        variable, keys, expected = self._expected.get(entry, (None, (), digest))
        if variable is None or digest == expected or digest == self._expect_with_env(variable[0]).get(entry):
            return
        name = format_variable(variable, keys)
        self.doubts.add(variable, name, explain_variable(name, where))

    def list_expected(self) -> dict[str, ExpectedVariable]:
        """Return what workers should report for the variables that calls can reach."""
        variables = {variable for variable, _, _ in self._expected.values()}
        reached = set(self.doubts.select_reached(variables)) if variables else set()
        return {
            entry: ExpectedVariable(
                format_variable(variable, keys), digest, self._expect_with_env(variable[0]).get(entry, digest)
            )
            for entry, (variable, keys, digest) in self._expected.items()
            if variable in reached
        }

    def _expect_with_env(self, module: str) -> dict[str, str]:
        if module not in self._with_env and (env := self._reports.env.read_differing()):
            names = list(self.modules)
            for name, found in import_afresh(names, watched_modules.list_sources(), env).items():
                summaries = {} if isinstance(found, str) else found
                self._with_env[name] = dict(
                    entry for pair in summaries.items() for entry in list_entries(*pair)
                )
        return self._with_env.get(module, {})


def list_changed_variables(name: str) -> set[str]:
    """Return the dotted names of the variables and classes that this process has changed in a module."""
    see_program()
    if not identify_import(name):
        return set()
    watcher = ModuleWatcher(WorkerReports(NamedVariables()))
    watcher.watch(name.encode())
    with watched_modules.lock:
        watched_modules.compare_new(watcher.modules.values())
        watched_modules.update_modules(watcher.modules.values())
    changed = (variable for variable, known in watcher.modules[name].comparisons.items() if known.is_changed)
    return {f"{name}.{owner.partition('.')[0] or attribute}" for _, owner, attribute in changed}


def _order_changes(comparisons: dict[Variable, Comparison]) -> list[Comparison]:
    """Return the changed variables and those that refer to them, each after the homes that it refers to."""
    is_needed: dict[Variable, bool] = {}
    ordered = []

    def visit(variable: Variable) -> bool:
        if variable not in is_needed and (known := comparisons.get(variable)):
            is_needed[variable] = False  # for cycles
            needed_targets = [target for target in sorted(known.targets) if visit(target)]
            if known.is_changed or needed_targets:
                is_needed[variable] = True
                ordered.append(known)
        return is_needed.get(variable, False)

    for variable, known in comparisons.items():
        if known.is_changed or known.targets:
            visit(variable)
    return ordered


def _find_named(words: set[str], known: Collection[str]) -> list[str]:
    """Return the program's imported modules whose first and last names are among the words."""
    return [
        name
        for top, members in list_own_imported().items()
        if top.decode() in words
        for last, name in members
        if name not in known and last.decode() in words and identify_import(name)
    ]
