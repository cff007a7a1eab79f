"""Lets calls see the variables of the program's own modules as the program has them.

Pickle sends a module, and each function in it, by name. A worker then imports the module afresh, and so loses whatever
the program has done to it:

    # config.py                        # main.py
    RATE = 1                           import zlb, config
    STARTED = time.time()
    TOKEN = secrets.token_hex()        config.RATE = 2
    HOST = socket.gethostname()        grid.submit(config.describe)

    def describe():
        return RATE, STARTED, HOST

In plain Python, `describe` returns the rate 2. After a worker's import it would return 1, without any error. Sending
all of `vars(config)` is no cure: some values are huge, some are secret, and some are meant to be each machine's own.
So zlb records each variable at the end of its import, and compares it with that record at each `submit`. For a peer:

* `RATE` is *changed*: it differs from the record. It is sent, and the worker assigns it after its own import.
* `STARTED` is unchanged, but the source shows that a second import may compute something else. To be sure, zlb would
  have to run the module again. Instead it is *offered*: it is sent with a digest, and the worker takes it only if its
  own value differs.
* `TOKEN` would be offered too. But it is not *reached*: no submitted function names it, directly or through others. So
  its offer is *withheld*, and is *released* if a later call reaches it.
* `HOST` is *kept*: the worker uses its own value, and reports a digest. If that is not ours, there is a *doubt*, which
  becomes a warning because `describe` reaches `HOST`.

Comparing costs time at every `submit`, so a module is *watched* only if calls may import it: a pickle names it, or a
watched module imports it. `ModuleWatcher.watch` finds those modules, and `capture` takes these steps:

1. `watched_modules.py` makes a `Comparison` (`variable_changes.py`) for each variable that is new or has changed.
2. `variable_reports.py` notes what workers should report, and later compares their reports.
3. `variable_offers.py` chooses the offers, and withholds or releases them.
4. `change_packing.py` pickles the changes and the released offers.
"""

import marshal
import operator
import sys
from collections.abc import Callable, Iterable, Mapping

from zlb.calls.packing.own_modules import find_words, identify_import, list_own_imported, see_program
from zlb.calls.packing.package_files import zip_files
from zlb.calls.program.common.imports import IMPORTED
from zlb.calls.program.common.module_variables import Change, ModuleChanges, Place, Variable
from zlb.calls.program.submitter import watched_modules
from zlb.calls.program.submitter.change_packing import ChangePacker
from zlb.calls.program.submitter.doubts import Doubts
from zlb.calls.program.submitter.environment import NamedVariables
from zlb.calls.program.submitter.object_graph import ObjectGraph
from zlb.calls.program.submitter.unused_environment import UnusedEnvironment
from zlb.calls.program.submitter.variable_changes import (
    Comparison,
    format_variable,
)
from zlb.calls.program.submitter.variable_offers import Offers, Recipients
from zlb.calls.program.submitter.variable_reports import VariableReports
from zlb.calls.program.submitter.watched_modules import WatchedModule, is_data
from zlb.calls.program.submitter.worker_reports import ExpectedVariable, WorkerReports


class ModuleWatcher:
    """The modules that the calls of one grid can reach. It must be replaced when a module is reloaded."""

    def __init__(self, reports: WorkerReports, is_local: bool = False, stays_here: bool = False) -> None:
        """`stays_here` is for a map that is packed as for peers, but runs on this machine's own cores."""
        if is_local:
            recipients = Recipients.LOCAL
        elif stays_here:
            recipients = Recipients.LOCAL_AS_PEERS
        elif reports.env.has_volunteers:
            recipients = Recipients.VOLUNTEERS
        else:
            recipients = Recipients.PEERS

        self.modules: dict[str, WatchedModule] = {}
        """The watched ones, by name. Other grids share these objects, under `watched_modules.lock`."""
        self._unwatched: list[bytes] = []
        """The top-level names of the program's other modules, as of the latest `watch`."""

        self._doubts = Doubts(self.modules.keys, reports)
        self._offers = Offers(self.modules, recipients, reports.env, self._doubts)
        self._packer = ChangePacker(self._doubts, withholds=recipients is Recipients.VOLUNTEERS)
        self._reports = VariableReports(self.modules, self._offers, self._doubts)
        reports.subscribe(self._reports)
        self._unused = None if is_local else UnusedEnvironment(self.modules, self._doubts)

        self._comparisons: dict[Variable, Comparison] = {}
        """All variables of the watched modules, in the order of `sys.modules`."""
        self.places: dict[int, Place] = {}
        """Where they hold mutable objects, by id. It is replaced when that changes."""
        self._captured: ModuleChanges = {}, ()
        """The latest result of `capture`."""
        self._change = ""
        """See `take_change`."""
        self._versions: list[int] = []
        """The versions of the modules when that was made. Emptying it makes `capture` take all its steps."""
        self._checks: list[Callable[[], bool]] = []
        """While all pass, no small value has changed. This is the usual case, and has to be fast."""

    # -- which modules are watched

    def watch(self, pickled: bytes) -> bool:
        """Add the modules that a pickle can reach. Return whether there are any new ones."""
        count = len(self.modules)
        self._update_unwatched()
        if self._find_named(pickled):  # searching for a few names is much faster than finding all the words
            self._watch_named(find_words(pickled))
        if len(self.modules) > count:
            self._update_unwatched()
        if self.modules:
            self.note_pickle(pickled)
        return len(self.modules) > count

    def _watch_named(self, words: Iterable[str]) -> None:
        """Watch the modules that these words name, and those that they import in turn."""
        pending = [words]
        with watched_modules.lock:
            while pending:
                encoded = {word.encode() for word in pending.pop()}
                for name in self._find_named(encoded):
                    module = watched_modules.watch_module(name)
                    self.modules[name] = module
                    pending.append(module.imports)

    def _find_named(self, words: set[bytes] | bytes) -> list[str]:
        """Return the other imported modules whose first and last names are among the words, or within a pickle."""
        groups = list_own_imported()
        named = []
        for top in filter(words.__contains__, self._unwatched):
            for last, name in groups.get(top, ()):
                if name in self.modules:
                    continue
                if last in words and identify_import(name):
                    named.append(name)
        return named

    def _update_unwatched(self) -> None:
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

    def list_sources(self) -> list[bytes]:
        return [module.source for module in self.modules.values()]

    def pack_imported(self) -> bytes:
        """Return the archive from which workers take the code of the watched modules.

        It leaves a module whose code was rewritten, as by IPython's autoreload, to its file.
        """
        imported = {}
        for name, module in self.modules.items():
            if code := module.imported:
                imported[name] = code
        return zip_files({IMPORTED: marshal.dumps(imported)})

    # -- what calls can reach

    def note_pickle(self, start: bytes) -> None:
        """Calls can reach the variables that this pickle names."""
        self._doubts.note_pickle(start)
        if self._unused:
            self._unused.update()
        if any([self._offers.follow_reach(), self._packer.follow_reach()]):
            self._versions = []

    @property
    def releases(self) -> int:
        """It grows when calls reach something withheld. An earlier result of `capture` then needs `extend`."""
        return self._offers.releases + self._packer.releases + (self._unused.changes if self._unused else 0)

    @property
    def unused_environment(self) -> frozenset[str]:
        """See `unused_environment.py`."""
        return self._unused.names if self._unused else frozenset()

    def list_expected(self) -> dict[str, ExpectedVariable]:
        return self._reports.list_expected()

    def list_early_settings(self) -> dict[str, ExpectedVariable]:
        return self._reports.list_early_settings()

    # -- what workers get

    def capture(self) -> ModuleChanges:
        """Return the changes as they are now."""
        if not self.modules:
            return self._captured
        with watched_modules.lock:
            modules = self.modules.values()
            is_current = self._list_versions() == self._versions and all(map(operator.call, self._checks))
            if not is_current:
                self._checks = [lambda: False]  # in case Ctrl-C interrupts the update
                watched_modules.update_modules(modules)
                self._checks = self._list_checks()
            for module in modules:
                if module.large:  # the checks do not look into large values
                    module.look_at_large()
            if self._list_versions() != self._versions:
                earlier = self._comparisons
                self._review()
                self._note_changes(earlier)
                self._offers.choose(self._comparisons.values())
                if self._offers.recipients is Recipients.VOLUNTEERS:
                    self._reports.refuse_added_settings(self._comparisons.values())
                self._pack()
                self._versions = self._list_versions()
            elif self._packer.has_code:
                self._pack()
        return self._captured

    def extend(self, earlier: ModuleChanges) -> ModuleChanges:
        """Add to an earlier result of `capture` the changes of the modules that it did not watch, and later offers.

        The calls of a map see the variables as they were when it began, but its later items may reach further ones.
        """
        earlier_modules, earlier_changes = earlier
        modules, changes = self.capture()
        late_offers = self._offers.list_unchanged()
        for variables, _ in earlier_changes:
            late_offers.difference_update(variables)

        def is_new(variable: Variable) -> bool:
            module, _, _ = variable
            return module not in earlier_modules or variable in late_offers

        extended = [self._release(change, changes) for change in earlier_changes]
        for variables, packed in changes:
            if new := tuple(filter(is_new, variables)):
                extended.append((new, packed))
        affected = {name: modules[name] or earlier_modules.get(name, False) for name in modules}
        return affected, tuple(extended)

    def _release(self, earlier: Change, changes: Iterable[Change]) -> Change:
        """Return the present change in place of a withheld one, unless its variable has changed meanwhile."""
        variables, packed = earlier
        withheld = self._packer.withheld.get(variables[0])
        if packed or withheld is None or withheld is not self._comparisons.get(variables[0]):
            return earlier
        return next((change for change in changes if variables[0] in change[0]), earlier)

    def take_change(self) -> str:
        """Name a variable that calls can reach and that has changed since the last time, if any."""
        change, self._change = self._change, ""
        return change

    def _note_changes(self, earlier: Mapping[Variable, Comparison]) -> None:
        modules = self._captured[0]  # no worker has had the others
        changed = []
        for variable, known in self._comparisons.items():
            before = earlier.get(variable)
            if variable[0] in modules and (before is None or before.summary != known.summary):
                changed.append(variable)
        if reached := self._doubts.follow_changes(changed, added=set(changed) - earlier.keys()):
            self._change = format_variable(reached[0])
            if self._unused:
                self._unused.update()

    def _list_versions(self) -> list[int]:
        return [module.version for module in self.modules.values()]

    def _list_checks(self) -> list[Callable[[], bool]]:
        graph = ObjectGraph()
        others = [check for module in self.modules.values() for check in module.add_to(graph)]
        graph.remember()
        return [graph.is_unchanged, *others]

    def _review(self) -> None:
        """Collect the modules' comparisons, and update what follows from them alone."""
        comparisons: dict[Variable, Comparison] = {}
        for name in list(sys.modules):
            if name in self.modules:
                comparisons.update(self.modules[name].comparisons)
        self._comparisons = comparisons
        self._reports.review(comparisons.values())
        places = _find_places(comparisons.values())
        if places != self.places:  # a new dictionary makes the grid pickle its functions again
            self.places = places

    def _pack(self) -> None:
        changes = self._packer.pack(self._comparisons, self._offers.list_released())
        last_names = set()
        for variables, _ in changes:
            for module_name, _, _ in variables:
                last_names.add(module_name.rpartition(".")[2])
        # A module that imports a changed one may have copied its variables.
        affected = {name: not last_names.isdisjoint(module.imports) for name, module in self.modules.items()}
        self._captured = affected, changes


def _find_places(comparisons: Iterable[Comparison]) -> dict[int, Place]:
    """Return the mutable objects that a script's function may share with a module, as after `from config import CACHE`.

    An object is known by all the variables that hold it, or else by the first field that does.
    """
    places: dict[int, Place] = {}
    for known in comparisons:
        value = known.value
        is_hashed_by_value = type(value).__hash__ not in (None, object.__hash__)
        if is_data(value) and not is_hashed_by_value:
            aliases, keys = places.get(id(value), ((), ()))
            if keys:  # so far it was known only as a field
                aliases = ()
            places[id(value)] = (*aliases, known.variable), ()
        for keys, field in known.objects:
            places.setdefault(id(field), ((known.variable,), keys))
    return places


def list_changed_variables(name: str) -> set[str]:
    """Return the dotted names of the variables and classes that this process has changed in a module."""
    see_program()
    if not identify_import(name):
        return set()
    watcher = ModuleWatcher(WorkerReports(NamedVariables()))
    watcher.watch(name.encode())
    with watched_modules.lock:
        watched_modules.update_modules(watcher.modules.values())
        watcher.modules[name].look_at_large()
    changed = (variable for variable, known in watcher.modules[name].comparisons.items() if known.is_changed)
    return {f"{name}.{owner.partition('.')[0] or attribute}" for _, owner, attribute in changed}
