"""Captures the state of the submitter's program that its workers need. `worker/program.py` applies it."""

import os
import pickle
import sys
import threading
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress
from functools import cached_property
from operator import call, getitem, methodcaller
from pkgutil import resolve_name
from typing import TYPE_CHECKING, Any, NamedTuple, cast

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
from zlb.calls.packing.resources import read_hash_seed
from zlb.calls.program.common.imports import IMPORTED, list_packages
from zlb.calls.program.common.module_digests import find_homes, read_variables
from zlb.calls.program.common.module_variables import ModuleChanges, Place
from zlb.calls.program.common.numeric_settings import affects_results, capture_settings
from zlb.calls.program.common.plot_settings import PlotSettingsReader
from zlb.calls.program.common.process_settings import Settings
from zlb.calls.program.common.warning_filters import capture_filters
from zlb.calls.program.submitter.environment import NamedVariables, ProgramEnvironment, Values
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
    from zlb.calls.program.submitter.named_inputs import NamedInputs
    from zlb.workspace.project.project_files import ProjectFiles

SCANNED_MAX = 1024


class _Reach(NamedTuple):
    """Where the workers of one generation are."""

    is_remote: bool = False
    """Whether they need copies of the program's modules."""
    uses_engine: bool = False
    stays_here: bool = False
    """See `ProgramTracker` for these two."""


class _ModuleTracker:
    """The program's own modules that calls can reach: which are watched, and which are sent.

    It finds them by the names in pickles. Within a generation, they only become more. The tracker's lock guards it.
    """

    def __init__(self, reports: WorkerReports, project: ProjectFiles | None) -> None:
        self._reports = reports
        self._project = project
        self._reach = _Reach()
        self.watcher: ModuleWatcher | NoModules = NoModules()
        """Follows their variables."""
        self.packer = ModulePacker()
        """Makes their archives, and remembers the files that it has read."""
        self.archives: dict[str, Blob] = {}
        """What workers get, by top-level name. `IMPORTED` has the code of those that this process has imported."""
        self.has_news = False
        """Whether `archives` has changed since the tracker has last made a program."""
        self.places = self.watcher.places
        """See `ProgramTracker.places`."""
        self._followed: ModuleChanges | None = None
        """The latest changes whose values were searched for further modules."""
        self._scanned: set[tuple[int, int]] = set()
        """The key of each function that was searched, with the length of `sys.modules` at that time."""

    def start_generation(self, reach: _Reach) -> None:
        self._reach = reach
        self._reports.uses_engine = reach.uses_engine
        self.watcher = NoModules()
        self.archives.clear()
        in_project = self._project.has_file if self._project else None
        self.packer = ModulePacker(in_project, self._reports.env.has_volunteers)
        self._scanned.clear()
        self._reports.current_sources.clear()
        self._reports.refusal = ""

    def capture(
        self, function: PackedFunction, arguments: PackedArguments | None, initializer: tuple[Blob, ...]
    ) -> ModuleChanges:
        """Add the modules that a call can reach, and return the changes to the variables of all."""
        if (scan := (function.key, len(sys.modules))) not in self._scanned:
            self._scan_function(scan, (function.blobs[0], *initializer[:1]))
        # A pickle without this opcode names no module.
        if arguments and (arguments.head or pickle.STACK_GLOBAL in arguments.tail):
            self.add_argument_modules(arguments)
        variables = self.watcher.capture()
        if variables is self._followed:
            return variables
        return self.follow_variables(variables)

    def _scan_function(self, scan: tuple[int, int], pickles: tuple[Blob, ...]) -> None:
        if len(self._scanned) >= SCANNED_MAX:
            self._scanned.clear()
        self._scanned.add(scan)
        self._add_modules(_join_starts(*pickles), has_code=True)
        self._add_data_modules(blob.view() for blob in pickles if blob.size > CODE_BYTES)

    def add_argument_modules(self, arguments: PackedArguments) -> None:
        start = _join_starts(arguments.head[0]) if arguments.head else arguments.tail
        if (has_code := FUNCTION_MARK in start) or self.watcher.may_be_named(start):
            self._add_modules(start, has_code)
        elif self.watcher.modules:
            self.watcher.note_pickle(start)
        if arguments.head and not self.watcher.watches_all:
            self._add_data_modules([arguments.join()])

    def follow_variables(self, variables: ModuleChanges) -> ModuleChanges:
        """A changed variable may hold objects of further modules. Return the changes, including theirs."""
        while not self.watcher.watches_all and self._add_data_modules(
            [b"".join(pickled for _, pickled in variables[1])]
        ):
            variables = self.watcher.capture()
        self._followed = variables
        if self.watcher.places or self.places:
            self.places = self.watcher.places
        return variables

    def _add_data_modules(self, pickles: Iterable[bytes | memoryview]) -> bool:
        """Watch the modules of all objects in these pickles. Return whether any is new."""
        return not self.watcher.watches_all and self.add_unwatched(
            [name for pickled in pickles for name in find_own_modules(pickled)]
        )

    def add_unwatched(self, names: Iterable[str]) -> bool:
        count = len(self.watcher.modules)
        if unwatched := [name.encode() for name in names if name not in self.watcher.modules]:
            self._add_modules(b" ".join(unwatched), has_code=False)
            for module in filter(sys.modules.__contains__, map(bytes.decode, unwatched)):
                # Any of its classes may be in use.
                classes = (
                    name for name, value in read_variables(module).items() if issubclass(type(value), type)
                )
                self.watcher.note_pickle(" ".join(classes).encode())
        return len(self.watcher.modules) > count

    def _add_modules(self, pickled: bytes, has_code: bool) -> None:
        """Watch and pack the modules that a pickle may import. Those that this process has imported always travel."""
        before = dict(self.archives)
        if self._reach.is_remote and has_code:
            self.archives |= {name: intern(archive) for name, archive in self.packer.pack(pickled).items()}
        if isinstance(self.watcher, NoModules) and list_own_imported():
            from zlb.calls.program.submitter.module_state import ModuleWatcher

            self.watcher = ModuleWatcher(self._reports, not self._reach.is_remote, self._reach.stays_here)
        if not isinstance(self.watcher, NoModules) and self.watcher.watch(pickled):
            self.archives[IMPORTED] = intern(self.watcher.pack_imported())
        if self.archives != before:
            self.has_news = True


class _SettingsTracker:
    """The state of this process that workers take over, and whether it has changed. The tracker's lock guards it."""

    def __init__(
        self, env: NamedVariables, project: ProjectFiles | None, packages: RunPackages | None
    ) -> None:
        self._env = env
        self._project = project
        self._activation: dict[str, object] = {}
        """How workers enter the environment with the run's packages. It never changes."""
        if packages and packages.activation:
            self._activation = packages.activation._asdict()
        self._search_paths = {}
        """See `list_search_paths`. They are read once, and only for a project."""
        if project:
            from zlb.calls.exchange.search_paths import list_search_paths

            self._search_paths = list_search_paths(*project.parts.paths)

        # These change only with the generation.
        self._reach = _Reach()
        self._path: tuple[str, ...] = ()
        """The entries of `sys.path` that workers get."""
        self._own_modules: frozenset[str] = frozenset()
        self._versions: dict[str, str] = {}
        """Of the installed packages, if remote workers are to compare theirs."""

        # These may change at any time.
        self._env_values: Values = {}
        """The latest values of the environment variables that are sent."""
        self._directory = DirectoryReader()
        self._plots = PlotSettingsReader()
        self._state: tuple[Any, ...] = ()
        """What `read_state` has found. Emptying it makes the next call report a change."""
        self._inputs: dict[str, object] = {}
        """The part of that from which calls may compute something, as of the latest `take_change`."""

    def start_generation(self, reach: _Reach, has_packages: bool) -> None:
        """`has_packages` says whether workers get the run's packages, instead of using those installed here."""
        self._reach = reach
        own_only = reach.is_remote or has_packages
        self._path = tuple(path for path in map(str, sys.path) if not (own_only and is_installed(path)))
        self.invalidate()
        if reach.is_remote:
            self._own_modules = list_own_names()
            if reach.uses_engine or not has_packages:
                self._versions = {name: version for name, (version, _) in list_packages().items()}

    def invalidate(self) -> None:
        self._state = ()

    def read_environment(self) -> bool:
        """Return whether a variable that is sent has changed."""
        values = self._env.read()
        if values == self._env_values:
            return False
        self._env_values = values
        self.invalidate()
        return True

    def read_state(self, variables: ModuleChanges) -> bool:
        """Return whether anything has changed. This runs for each `submit`, so it only reads and compares."""
        state = (
            identify_machine(),
            self._directory.read(),
            tuple(sys.argv),
            sys.getrecursionlimit(),
            capture_settings(),
            variables,
            capture_levels(),
            self._plots.read(),
            capture_filters() if self._env.has_user_objects else (),
        )
        if state == self._state:
            return False
        self._state = state
        return True

    def take_change(self) -> str:
        """After `read_state`: name a setting that has changed since the last time and may affect results, if any."""
        _, directory, argv, _, numeric, *_ = self._state
        earlier = self._inputs
        self._inputs = {
            "the working directory": directory,
            "sys.argv": argv,
            "a numeric setting": numeric if affects_results(numeric) else b"",
        }
        return next((name for name, value in earlier.items() if self._inputs[name] != value), "")

    def describe(self, is_remote: bool) -> Settings:
        """Return the settings as of the latest `read_state`."""
        machine, directory, argv, limit, numeric, variables, log_levels, plots, filters = self._state
        settings = Settings(machine, directory, self._path, argv, limit, numeric, BATCH_NS_MAX)
        if self._env.has_volunteers and self._env.has_user_objects and is_remote:
            settings = settings._replace(regional_variables=self._env.offer_regional())
        return settings._replace(
            numeric=_prepend_variables(self._env_values, self._env.sets_zone, numeric),
            variables=variables,
            reports_modules=True,
            refuses_discarding=True,
            own_modules=self._own_modules,
            versions=self._versions,
            log_levels=log_levels,
            plots=plots,
            warning_filters=filters,
            search_paths=self._search_paths,
            own_directories=self._identify_directories(directory),
            activation=self._activation,
            is_on_engine=self._reach.uses_engine,
        )

    def _identify_directories(self, directory: str) -> dict[str, int]:
        """Return the working directory and the script's, if calls may write to their namesakes on a peer."""
        if not self._reach.is_remote or not self._env.has_user_objects or self._project:
            return {}
        script = getattr(sys.modules["__main__"], "__file__", None) or ""
        paths = filter(os.path.isabs, (directory, os.path.dirname(script)))
        inodes = {}
        for path in paths:
            with suppress(OSError):  # it was deleted
                if not is_installed(path):
                    inodes[path] = os.stat(path).st_ino
        return inodes


class ProgramTracker:
    """The state of the program that workers need. Any thread that submits may call the methods.

    A *generation* of workers serves the program until something changes that a process cannot take over, such as the
    code of a module. Smaller changes travel as new settings to the same workers. Those that may affect results begin a
    new *revision*, which a worker takes over only if calls have left nothing in it: see `worker/left_state.py`.
    """

    def __init__(
        self,
        setup: RunSetup,
        initializer: Callable[[], object] | None,
        files: CommonFiles | None,
        env: NamedVariables,
        packages: RunPackages | None = None,
    ) -> None:
        if packages:
            setup = replace(setup, requirements=packages.requirements, package_origin=packages.origin)
        # These are never replaced, so they are read without the lock.
        self.setup = setup
        """What stays the same for the whole run."""
        self.packages = packages
        """The software that workers get, if any."""
        self.files = files
        """The files that all calls get."""
        self.project = cast("ProjectFiles", files) if files and files.is_project else None
        """The same object as `files`, if those are a project."""
        self.env = env
        """The environment variables that are sent."""
        self.reports = WorkerReports(env)
        """What workers have reported. The threads that unpack results change it."""
        self._settings = _SettingsTracker(env, self.project, packages)
        self._modules = _ModuleTracker(self.reports, self.project)
        self._staying = _list_staying(self.project, packages, env)
        """The software that other machines do not get, as a warning names it."""
        self._paths_address = ""
        """Where the Python calls of a project report the outside paths that they use."""
        if self.project:
            self._compare_paths(self.project)
        self.initializer = initializer
        self._initializer = _pack_initializer(initializer) if initializer else ()
        """Its pickle, as it was when the grid was made."""

        # The owner sets these before the first `capture`.
        self.away_notice = ""
        """See `Settings`. `GridQueues` sets it before the first call."""
        self.stays_here = False
        """See `ModuleWatcher`. `Submission` sets it for a detached job."""

        self._lock = threading.RLock()
        """Guards the fields below, `_settings` and `_modules`."""
        self._generation = 0
        self._uses_engine = False
        self._reports_reads = self._reports_opens = False
        self._environment = ProgramEnvironment()
        self._revision = 0
        self._home_revision = 0
        self._revised = ""
        """See `Settings` for these three."""
        self._code: object = None
        """What `see_program` returned when the modules were last found. None makes `capture` start a generation."""
        self._late_imports = LateImports()
        """Notices when workers have imported a file that has changed since."""
        self._file_blobs: tuple[Blob, ...] = ()
        """`files`, as of the latest `capture`."""
        self._program = NO_PROGRAM
        """The result of the latest `capture`."""

    @property
    def places(self) -> Mapping[int, Place]:
        """See `ModuleWatcher.places`. A function must be pickled again if `capture` has replaced it."""
        return self._modules.places

    def note_runner(self, is_engine: bool, home_folder: str) -> None:
        """A runner has just started. Its workers on this machine inherit the environment as it is now."""
        with self._lock:
            self._uses_engine = is_engine
            self._environment = ProgramEnvironment(home_folder)
            self._settings.invalidate()

    def observe_reads(self, in_python: bool, in_project: bool) -> None:
        """Have all further calls report the files that they read. Volunteers have none of the user's."""
        with self._lock:
            wanted = self._reports_reads or in_python, self._reports_opens or in_project
            if wanted != (self._reports_reads, self._reports_opens) and not self.env.has_volunteers:
                self._reports_reads, self._reports_opens = wanted
                self._settings.invalidate()

    @cached_property
    def _named_inputs(self) -> NamedInputs:
        from zlb.calls.program.submitter.named_inputs import NamedInputs

        return NamedInputs()

    def _compare_paths(self, project: ProjectFiles) -> None:
        from zlb.workspace.project.path_comparison import PathComparison

        if self.env.has_user_objects:
            self._paths_address = self.reports.address + ADDRESS_SUFFIX
        self._path_comparison = PathComparison(
            project.parts, project.included, self.reports.path_effects, not self.env.has_user_objects
        )
        """Receives those reports, and exists only with a project."""
        address = self._paths_address or COMMANDS_ADDRESS
        report_receivers[address] = self._path_comparison  # which does not keep it alive

    def capture(
        self, is_remote: bool, function: PackedFunction, arguments: PackedArguments | None
    ) -> Program:
        """Return the program as it is now: the same object as before, unless something has changed."""
        with self._lock:
            code = see_program()
            if self.files and (blobs := self.files.pack()) != self._file_blobs:
                self._replace_files(blobs, function)
            if len(sys.modules) != self._late_imports.module_count:
                self.check_late_imports(checks_all=False)
            if code != self._code:
                self._code = code
                self._start_generation(is_remote)
            if self.env.names and self._settings.read_environment():
                self._generation += 1  # modules and libraries may have read the old values
                self.env.warn_if_too_late(is_remote)
            if self.env.has_user_objects and (name := self._environment.find_change()):
                self._home_revision += 1
                self._revised = f"the environment variable {name}"
                self._settings.invalidate()
            variables = self._modules.capture(function, arguments, self._initializer)
            if self._modules.has_news or self._modules.watcher.releases != self._program.releases:
                self._modules.has_news = False
                self._settings.invalidate()
            if self._settings.read_state(variables):
                self._revise(self._settings.take_change())
                self._revise(self._modules.watcher.take_change())
                self._program = self._complete(self._begin_program(is_remote), self._describe(is_remote))
            return self._program

    def _revise(self, changed: str) -> None:
        if changed:
            self._revision += 1
            self._home_revision += 1
            self._revised = changed

    def _describe(self, is_remote: bool) -> Settings:
        settings = self._settings.describe(is_remote)._replace(
            report_to=self.reports.address,
            report_paths_to=self._paths_address,
            away_notice=self.away_notice,
            revision=self._revision,
            home_revision=self._home_revision,
            revised=self._revised,
            reports_reads=self._reports_reads,
            reports_opens=self._reports_opens,
        )
        if not self.env.has_user_objects:  # a command brings its own variables
            return settings
        if not is_remote:
            return settings._replace(environment=self._environment.list_changes(self.env))
        return settings._replace(
            home_folder=self._environment.home_folder,
            home_changes=self._environment.store_changes(self.env),
            unsent_variables=self._list_unsent(),
            reports_lookups=not self.project,
            zone=None if self.env.has_volunteers else (os.environ | self.env.read()).get("TZ"),
        )

    def _list_unsent(self) -> frozenset[str]:
        unused = self._modules.watcher.unused_environment
        return self._environment.list_unsent(self.env, unused, self.reports.address)

    def _start_generation(self, is_remote: bool) -> None:
        """Start afresh with new workers, because a module was reloaded or `sys.path` has changed."""
        reach = _Reach(is_remote, self._uses_engine, self.stays_here)
        self._generation += 1
        self._modules.start_generation(reach)
        if is_remote and self._staying and not self.stays_here:
            text = f"other machines do not get {', '.join(self._staying)}"
            warn_once(text, text)
        has_packages = self.setup.requirements or (self.packages and self.packages.providers)
        self._settings.start_generation(reach, bool(has_packages))

    def _replace_files(self, blobs: tuple[Blob, ...], function: PackedFunction) -> None:
        """Workers update their copy of a project in place, and are replaced only if they have imported older code."""
        self._file_blobs = blobs
        self._settings.invalidate()
        if self.project:
            self.check_late_imports(checks_all=True)
            if self.env.has_user_objects:
                code = [_join_starts(function.blobs[0]), *self._modules.watcher.list_sources()]
                self._revise(self._named_inputs.find_change(self.project.list_sent(), code))
        else:
            self._generation += 1

    def check_late_imports(self, checks_all: bool) -> None:
        """Have the next `capture` replace workers whose modules are outdated. See `LateImports`."""
        with self._lock:
            signatures = self._modules.packer.signatures
            if self._late_imports.check(self.reports.current_sources, signatures, checks_all):
                self._code = None
                self.reports.sources.clear()  # a checkpoint must record what the new workers import

    def _begin_program(self, is_remote: bool) -> Program:
        """Return the program without its settings and modules."""
        setup = replace(
            self.setup,
            generation=self._generation,
            revision=self._home_revision,
            hash_seed=read_hash_seed(),
            initializer=tuple(blob.id for blob in self._initializer),
            files=tuple(blob.id for blob in self._file_blobs),
        )
        blobs_by_id = {blob.id: blob for blob in (*self._initializer, *self._file_blobs)}
        return Program(setup, blobs_by_id, variables=self.env.pack_others() if is_remote else b"")

    def freeze_expectations(self) -> Expectations:
        with self._lock:
            return Expectations.freeze(self.reports, self._modules.watcher.list_expected())

    def list_early_settings(self) -> dict[str, ExpectedVariable]:
        with self._lock:
            return self._modules.watcher.list_early_settings()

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
                self._modules.add_argument_modules(arguments)
            self._modules.add_unwatched(modules)
            has_all_offers = program.releases == self._modules.watcher.releases
            archive_ids = tuple(blob.id for blob in self._modules.archives.values())
            if has_all_offers and program.setup.modules == archive_ids:
                return program
            settings = Settings(**pickle.loads(program.blobs[program.setup.settings].view()))
            self._modules.follow_variables(self._modules.watcher.capture())
            variables = self._modules.watcher.extend(settings.variables)
            if settings.unsent_variables:
                settings = settings._replace(unsent_variables=self._list_unsent())
            dropped = {program.setup.settings, *program.setup.modules}
            kept = {number: blob for number, blob in program.blobs.items() if number not in dropped}
            return self._complete(program._replace(blobs=kept), settings._replace(variables=variables))

    def _complete(self, program: Program, settings: Settings) -> Program:
        pickled = intern(pickle.dumps(settings._asdict()))
        modules = self._modules.archives.values()
        setup = replace(program.setup, settings=pickled.id, modules=tuple(blob.id for blob in modules))
        blobs = program.blobs | {blob.id: blob for blob in (pickled, *modules)}
        return Program(setup, blobs, self._modules.watcher.releases, program.variables)


def _list_staying(
    project: ProjectFiles | None, packages: RunPackages | None, env: NamedVariables
) -> list[str]:
    if not packages:
        return []
    staying = list(packages.staying)
    # Python calls take outside modules along as the program's own.
    if project and not env.has_user_objects and "PYTHONPATH" not in env.names:
        from zlb.calls.exchange.search_paths import explain_outside_modules

        staying += explain_outside_modules([*project.parts.paths, *packages.sites])
    return staying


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
