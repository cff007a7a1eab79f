"""Captures the state of the submitter's program that its workers need. `worker/program.py` applies it."""

from __future__ import annotations

import os
import pickle
import sys
import threading
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from operator import call, getitem, methodcaller
from pkgutil import resolve_name
from typing import TYPE_CHECKING, cast

from msgspec.structs import replace

from zlb.calls.exchange.installed import is_installed
from zlb.calls.exchange.log_records import capture_levels
from zlb.calls.exchange.pickling import CallOnLoad
from zlb.calls.packing.call_batch import NO_PROGRAM, Program
from zlb.calls.packing.own_modules import (
    CODE_BYTES,
    ModulePacker,
    find_own_modules,
    list_own_imported,
    list_own_names,
    see_program,
)
from zlb.calls.packing.pickled_calls import PackedArguments, PackedFunction, pack_function, report_receivers
from zlb.calls.program.common.imports import IMPORTED, list_packages
from zlb.calls.program.common.module_digests import find_homes, read_variables
from zlb.calls.program.common.module_variables import ModuleChanges, Place
from zlb.calls.program.common.numeric_settings import capture_settings
from zlb.calls.program.common.plot_settings import PlotSettingsReader
from zlb.calls.program.common.process_settings import Settings
from zlb.calls.program.submitter.environment import NamedVariables, Values
from zlb.calls.program.submitter.late_imports import LateImports
from zlb.calls.program.submitter.no_modules import NoModules
from zlb.calls.program.submitter.worker_reports import Expectations, ExpectedVariable, WorkerReports
from zlb.core.limits import BATCH_NS_MAX
from zlb.drivers.system.this_process import DirectoryReader
from zlb.drivers.system.workers.child import identify_machine
from zlb.private_interfaces import FUNCTION_MARK
from zlb.store.blobs import Blob, intern
from zlb.wire.call_batches import RunSetup
from zlb.workspace.inputs.input_files import CommonFiles, collect_files
from zlb.workspace.path_facts import ADDRESS_SUFFIX, COMMANDS_ADDRESS
from zlb.workspace.warned import warn_once

if TYPE_CHECKING:
    from zlb.calls.packing.run_packages import RunPackages
    from zlb.calls.program.submitter.module_state import ModuleWatcher
    from zlb.workspace.project.project_files import ProjectFiles

SCANNED_MAX = 1024


class ProgramTracker:
    """The state of the program that workers need. `setup` holds what stays the same for the whole run."""

    def __init__(
        self,
        setup: RunSetup,
        initializer: Callable[[], object] | None,
        files: CommonFiles | None,
        env: NamedVariables,
        packages: RunPackages | None = None,
    ) -> None:
        self._activation: dict[str, object] = {}
        self.packages = packages
        if packages:
            setup = replace(setup, requirements=packages.requirements, package_origin=packages.origin)
            self._activation = packages.activation._asdict() if packages.activation else {}
        self.setup = setup
        self.initializer = initializer
        self.files = files
        self.project = cast("ProjectFiles", files) if files and files.is_project else None
        self._search_paths = {}
        self._staying = list(packages.staying) if packages else []
        if self.project:
            from zlb.calls.exchange.search_paths import explain_outside_modules, list_search_paths

            self._search_paths = list_search_paths(*self.project.parts.paths)
            # Python calls take such modules along as the program's own.
            if packages and not env.has_user_objects and "PYTHONPATH" not in env.names:
                self._staying += explain_outside_modules([*self.project.parts.paths, *packages.sites])
        self.env = env
        self._env_values: Values = {}
        self.reports = WorkerReports(env)
        self._paths_address = ""
        if self.project:
            self._compare_paths(self.project)
        self._initializer = _pack_initializer(initializer) if initializer else ()
        self._file_blobs: tuple[Blob, ...] = ()
        self._program = NO_PROGRAM
        self._code: object = None
        self._path: tuple[str, ...] = ()
        self._state: tuple[object, ...] | None = None
        """The parts of the settings that may change at any time, as they are in `_program`."""
        self._is_remote = False
        self._own: frozenset[str] = frozenset()
        self._versions: dict[str, str] = {}
        self._watcher: ModuleWatcher | NoModules = NoModules()
        self.places = self._watcher.places
        """See `ModuleWatcher.places`. A function must be pickled again if `capture` has replaced it."""
        self._followed: ModuleChanges | None = None
        """The latest changes whose values were searched for further modules."""
        self._lock = threading.RLock()
        self._generation = 0
        self._directory = DirectoryReader()
        self._plots = PlotSettingsReader()
        self._modules: dict[str, Blob] = {}
        self._packer = ModulePacker()
        self._late_imports = LateImports()
        self.uses_engine = False
        """Its workers may be on other machines, even if they are not remote in the sense of `capture`."""
        self.away_notice = ""
        """See `Settings`."""
        self.stays_here = False
        """See `ModuleWatcher`."""
        self._scanned: set[tuple[int, int]] = set()

    def _compare_paths(self, project: ProjectFiles) -> None:
        from zlb.workspace.project.path_comparison import PathComparison

        if self.env.has_user_objects:
            self._paths_address = self.reports.address + ADDRESS_SUFFIX
        self._path_comparison = PathComparison(
            project.parts, project.included, self.reports.path_effects, not self.env.has_user_objects
        )
        address = self._paths_address or COMMANDS_ADDRESS
        report_receivers[address] = self._path_comparison  # which does not keep it alive

    def capture(
        self, is_remote: bool, function: PackedFunction, arguments: PackedArguments | None
    ) -> Program:
        """Return the program as it is now: the same object as before, unless something has changed."""
        with self._lock:
            code = see_program()
            if self.files and (blobs := self.files.pack()) != self._file_blobs:
                self._replace_files(blobs)
            if len(sys.modules) != self._late_imports.module_count:
                self.check_late_imports(checks_all=False)
            if code != self._code:
                self._code = code
                self._is_remote = is_remote
                self._start_generation()
            if self.env.names and (values := self.env.read()) != self._env_values:
                self._env_values, self._state = values, None
                self._generation += 1  # modules and libraries may have read the old values
                self.env.warn_if_too_late(is_remote)
            if self.reports.agreeing:
                self.reports.check_environment()
            if (scan := (function.key, len(sys.modules))) not in self._scanned:
                self._scan_function(scan, function)
            # A pickle without this opcode names no module.
            if arguments and (arguments.head or pickle.STACK_GLOBAL in arguments.tail):
                self._add_argument_modules(arguments)
            if (variables := self._watcher.capture()) is not self._followed:
                variables = self._follow_variables(variables)
            state = (
                identify_machine(),
                self._directory.read(),
                tuple(sys.argv),
                sys.getrecursionlimit(),
                capture_settings(),
                variables,
                capture_levels(),
                self._plots.read(),
            )
            if state != self._state:
                self._state = machine, directory, argv, limit, numeric, variables, log_levels, plots = state
                settings = Settings(machine, directory, self._path, argv, limit, numeric, BATCH_NS_MAX)
                if self.env.has_volunteers and self.env.has_user_objects and is_remote:
                    settings = settings._replace(regional_variables=self.env.offer_regional())
                settings = settings._replace(
                    numeric=_prepend_variables(self._env_values, self.env.sets_zone, numeric),
                    variables=variables,
                    report_to=self.reports.address,
                    report_paths_to=self._paths_address,
                    reports_modules=True,
                    own_modules=self._own,
                    versions=self._versions,
                    log_levels=log_levels,
                    plots=plots,
                    search_paths=self._search_paths,
                    own_directories=self._identify_directories(directory),
                    away_notice=self.away_notice,
                    activation=self._activation,
                    is_on_engine=self.uses_engine,
                )
                self._program = self._complete(self._begin_program(), settings)
            return self._program

    def _replace_files(self, blobs: tuple[Blob, ...]) -> None:
        """Workers update their copy of a project in place, and are replaced only if they have imported older code."""
        self._file_blobs = blobs
        self._state = None
        if self.project:
            self.check_late_imports(checks_all=True)
        else:
            self._generation += 1

    def _scan_function(self, scan: tuple[int, int], function: PackedFunction) -> None:
        if len(self._scanned) >= SCANNED_MAX:
            self._scanned.clear()
        self._scanned.add(scan)
        pickles = function.blobs[0], *self._initializer[:1]
        self._add_modules(_join_starts(*pickles), has_code=True)
        self._add_data_modules(blob.view() for blob in pickles if blob.size > CODE_BYTES)

    def _identify_directories(self, directory: str) -> dict[str, int]:
        """Return the working directory and the script's, if calls may write to their namesakes on a peer."""
        if not self._is_remote or not self.env.has_user_objects or self.project:
            return {}
        script = getattr(sys.modules["__main__"], "__file__", None) or ""
        paths = filter(os.path.isabs, (directory, os.path.dirname(script)))
        inodes = {}
        for path in paths:
            with suppress(OSError):  # it was deleted
                if not is_installed(path):
                    inodes[path] = os.stat(path).st_ino
        return inodes

    def check_late_imports(self, checks_all: bool) -> None:
        """Have the next `capture` replace workers whose modules are outdated. See `LateImports`."""
        with self._lock:
            if self._late_imports.check(self.reports.current_sources, self._packer.signatures, checks_all):
                self._code = None
                self.reports.sources.clear()  # a checkpoint must record what the new workers import

    def _begin_program(self) -> Program:
        """Return the program without its settings and modules."""
        setup = replace(
            self.setup,
            generation=self._generation,
            initializer=tuple(blob.id for blob in self._initializer),
            files=tuple(blob.id for blob in self._file_blobs),
        )
        blobs_by_id = {blob.id: blob for blob in (*self._initializer, *self._file_blobs)}
        return Program(setup, blobs_by_id)

    def finish(self) -> None:
        """No more calls will be submitted."""
        with self._lock:
            self._watcher.finish()

    def freeze_expectations(self) -> Expectations:
        with self._lock:
            return Expectations.freeze(self.reports, self._watcher.list_expected())

    def list_early_settings(self) -> dict[str, ExpectedVariable]:
        with self._lock:
            return self._watcher.list_early_settings()

    def extend(
        self, program: Program, arguments: PackedArguments | None = None, modules: Collection[str] = ()
    ) -> Program:
        """Add what `capture` did not see: the modules of items of a `map`, or of the results of futures.

        The rest stays as it was.
        """
        with self._lock:
            if program.setup.generation != self._generation:
                return program
            if arguments:
                self._add_argument_modules(arguments)
            self._add_unwatched(modules)
            has_all_offers = program.releases == self._watcher.releases
            if has_all_offers and program.setup.modules == tuple(blob.id for blob in self._modules.values()):
                return program
            settings = Settings(**pickle.loads(program.blobs[program.setup.settings].view()))
            self._follow_variables(self._watcher.capture())
            variables = self._watcher.extend(settings.variables)
            dropped = {program.setup.settings, *program.setup.modules}
            kept = {number: blob for number, blob in program.blobs.items() if number not in dropped}
            return self._complete(program._replace(blobs=kept), settings._replace(variables=variables))

    def _complete(self, program: Program, settings: Settings) -> Program:
        pickled = intern(pickle.dumps(settings._asdict()))
        modules = self._modules.values()
        setup = replace(program.setup, settings=pickled.id, modules=tuple(blob.id for blob in modules))
        blobs = program.blobs | {blob.id: blob for blob in (pickled, *modules)}
        return Program(setup, blobs, self._watcher.releases)

    def _start_generation(self) -> None:
        """Start afresh with new workers, because a module was reloaded or `sys.path` has changed."""
        has_packages = self.setup.requirements or (self.packages and self.packages.providers)
        own_only = self._is_remote or has_packages
        self._path = tuple(path for path in map(str, sys.path) if not (own_only and is_installed(path)))
        self._generation += 1
        self._watcher.finish()
        self._state = None
        self._watcher = NoModules()
        self._modules.clear()
        self._packer = ModulePacker(self.project.has_file if self.project else None)
        self._scanned.clear()
        self.reports.current_sources.clear()
        if self._is_remote:
            if self._staying and not self.stays_here:
                text = f"other machines do not get {', '.join(self._staying)}"
                warn_once(text, text)
            self._own = list_own_names()
            if self.uses_engine or not has_packages:
                self._versions = {name: version for name, (version, _) in list_packages().items()}

    def _add_argument_modules(self, arguments: PackedArguments) -> None:
        start = _join_starts(arguments.head[0]) if arguments.head else arguments.tail
        if (has_code := FUNCTION_MARK in start) or self._watcher.may_be_named(start):
            self._add_modules(start, has_code)
        elif self._watcher.modules:
            self._watcher.note_pickle(start)
        if arguments.head and not self._watcher.watches_all:
            self._add_data_modules([arguments.join()])

    def _follow_variables(self, variables: ModuleChanges) -> ModuleChanges:
        """A changed variable may hold objects of further modules. Return the changes, including theirs."""
        while not self._watcher.watches_all and self._add_data_modules(
            [b"".join(pickled for _, pickled in variables[1])]
        ):
            variables = self._watcher.capture()
        self._followed = variables
        if self._watcher.places or self.places:
            self.places = self._watcher.places
        return variables

    def _add_data_modules(self, pickles: Iterable[bytes | memoryview]) -> bool:
        """Watch the modules of all objects in these pickles. Return whether any is new."""
        return not self._watcher.watches_all and self._add_unwatched(
            [name for pickled in pickles for name in find_own_modules(pickled)]
        )

    def _add_unwatched(self, names: Iterable[str]) -> bool:
        count = len(self._watcher.modules)
        if unwatched := [name.encode() for name in names if name not in self._watcher.modules]:
            self._add_modules(b" ".join(unwatched), has_code=False)
            for module in filter(sys.modules.__contains__, map(bytes.decode, unwatched)):
                # Any of its classes may be in use.
                classes = (
                    name for name, value in read_variables(module).items() if issubclass(type(value), type)
                )
                self._watcher.note_pickle(" ".join(classes).encode())
        return len(self._watcher.modules) > count

    def _add_modules(self, pickled: bytes, has_code: bool) -> None:
        """Watch and pack the modules that a pickle may import. Those that this process has imported always travel."""
        before = dict(self._modules)
        if self._is_remote and has_code:
            self._modules |= {name: intern(archive) for name, archive in self._packer.pack(pickled).items()}
        if isinstance(self._watcher, NoModules) and list_own_imported():
            from zlb.calls.program.submitter.module_state import ModuleWatcher

            self.reports.has_lasting_workers = self.uses_engine and not self.project
            self._watcher = ModuleWatcher(
                self.reports, not (self._is_remote or self.uses_engine), self.stays_here
            )
        if not isinstance(self._watcher, NoModules) and self._watcher.watch(pickled):
            self._modules[IMPORTED] = intern(self._watcher.pack_imported(self.uses_engine))
        if self._modules != before:
            self._state = None


def _pack_initializer(initializer: Callable[[], object]) -> tuple[Blob, ...]:
    packed, has_files = collect_files(pack_function, initializer, _find_all_places())
    if has_files:
        raise TypeError("an initializer cannot take a zlb.File: list the file in Grid(files=[...])")
    return packed.blobs


def _find_all_places() -> dict[int, Place]:
    """For the initializer, which is pickled before any module is watched."""
    names = [name for members in list_own_imported().values() for _, name in members if name in sys.modules]
    return {number: ((variable,), ()) for number, variable in find_homes(names).items()}


def _join_starts(*pickles: Blob) -> bytes:
    return b" ".join(blob.view()[:CODE_BYTES] for blob in pickles)


def _prepend_variables(values: Values, sets_zone: bool, numeric: bytes) -> bytes:
    """Return pickled numeric settings that set these variables when they are loaded.

    Workers of every release load those settings before they import anything of the program. Older ones would
    silently ignore a new field.
    """
    if not values:
        return numeric
    environ = CallOnLoad(resolve_name, "os:environ")
    steps = [
        CallOnLoad(
            methodcaller("pop", name, None) if value is None else methodcaller("update", {name: value}),
            environ,
        )
        for name, value in values.items()
    ]
    if sets_zone:  # Windows has no such function
        steps.append(CallOnLoad(call, CallOnLoad(getattr, CallOnLoad(resolve_name, "time"), "tzset", int)))
    return pickle.dumps(CallOnLoad(getitem, (steps, pickle.loads(numeric) if numeric else {}), 1), 5)
