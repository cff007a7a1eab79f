"""Makes a worker process resemble the submitter's program: its directory, modules and settings."""

import importlib
import io
import marshal
import os
import pickle
import stat
import sys
from collections.abc import Collection, Iterator, Mapping, Sequence, Sized
from contextlib import AbstractContextManager, chdir, contextmanager, nullcontext, suppress
from types import ModuleType
from typing import TYPE_CHECKING, Any

from zlb.calls.exchange.host_variables import is_at_home
from zlb.calls.exchange.process_identity import name_process
from zlb.calls.exchange.results import REPORT_MARK
from zlb.calls.program.common.import_hooks import baseline_finder
from zlb.calls.program.common.imports import IMPORTED, ProgramFinder, describe_platform
from zlb.calls.program.common.module_variables import ModuleChanges, shared_objects
from zlb.calls.program.common.numeric_settings import LAZY_LIBRARIES, apply_settings, apply_waiting
from zlb.calls.program.common.plot_settings import PlotSettingsWriter
from zlb.calls.program.common.process_settings import Settings
from zlb.calls.program.common.reports import ValueReporter
from zlb.calls.program.common.warning_filters import CallFilters
from zlb.calls.worker.environment import HomeEnvironment, set_zone
from zlb.calls.worker.generator_draws import generator_draws
from zlb.calls.worker.module_changes import ModuleVariables
from zlb.drivers.system.workers.child import identify_machine
from zlb.store.buffers import Source, open_source
from zlb.workspace.directory.discarded_files import DiscardedDirectory
from zlb.workspace.directory.git_ceilings import apply_ceilings, stop_search_below
from zlb.workspace.directory.running_call import running
from zlb.workspace.directory.stray_files import SHIPPED_TIMES
from zlb.workspace.notices import notices, result_format

if TYPE_CHECKING:
    from zlb.calls.exchange.log_records import LogForwarder
    from zlb.calls.program.common.read_reports import BatchReads
    from zlb.calls.worker.activation import ItemEnvironment
    from zlb.calls.worker.left_state import LeftState
    from zlb.calls.worker.lookups import Lookups
    from zlb.workspace.directory.left_files import LeftFiles
    from zlb.workspace.directory.path_observer import PathObserver
    from zlb.workspace.directory.project_copy import ProjectCopy
    from zlb.workspace.directory.work_directory import WorkDirectory
    from zlb.workspace.project_paths import ProjectPaths


REPLACEMENTS_NAMED = 5
"""The user is told once workers were replaced for this many states of the program."""
REPLACING = (
    "workers are replaced each time your program changes {}, because calls have left data in them, such as a cache. "
    "If that is slow, pass the value as an argument, or load the data in Grid(initializer=...)"
)


def _read_revision(settings: Settings | None) -> int:
    if settings is None:
        return 0
    return settings.home_revision if is_at_home() else settings.revision


def _is_valid_path(path: str) -> bool:
    """Return whether an archive's member can be stored here under its own name."""
    from zlb.drivers.file_names import check_name

    try:
        for name in path.encode().split(b"/"):
            check_name(name)
    except OSError:
        return False
    return True


class WorkerProgram:
    """A worker's copy of the program's state.

    `scratch` is the run's directory on this machine.
    """

    def __init__(self, scratch: str, generation: int, is_confined: bool) -> None:
        self._scratch = scratch
        self._is_confined = is_confined
        self._modules = os.path.join(scratch, f"modules-{generation}")
        self._directory = ""
        self._discarded: DiscardedDirectory | None = None
        """The working directory, if it is deleted after the run."""
        self.batch_ns = 0
        self._project: ProjectPaths | None = None
        """Set once the settings were applied in a project's copy."""
        names = "logging", "matplotlib", "multiprocessing", *LAZY_LIBRARIES
        libraries = dict.fromkeys(names, self._import_library)
        self._finder = ProgramFinder(self._modules, self._is_in_copy, self._import_own, libraries)
        self._variables = ModuleVariables()
        self._changes: ModuleChanges = {}, ()
        self._revision: int | None = None
        """None until the first set-up has succeeded."""
        self._left: LeftState | None = None
        """None until one of the program's modules is imported."""
        self._own_modules: list[str] = []
        """Those that were imported here, even if the submitter has not imported them."""
        self._import_depth = 0
        self._home_environment = HomeEnvironment()
        self._log_levels: Mapping[str, int] = {}
        self._forwarder: LogForwarder | None = None
        self._plots = PlotSettingsWriter()
        self._is_importing = False
        self._reports_modules = False
        baseline_finder.uninstall()
        sys.meta_path.insert(0, self._finder)
        self._reporter = ValueReporter()
        self._extracted: set[Source] = set()
        self._environment: ItemEnvironment | None = None
        self._is_activated = False
        self.observer: PathObserver | None = None
        self._report_paths_to = ""
        self.left_files: LeftFiles | None = None
        self.reads: BatchReads | None = None
        """Set once the program has a checkpoint or an initializer."""
        self._lookups: Lookups | None = None
        self.filters = CallFilters()
        stop_search_below(os.path.dirname(scratch))

    def _is_in_copy(self, path: str) -> bool:
        return self._project is not None and self._project.contains(path)

    def read(self, pickled_settings: Source) -> Settings | None:
        """Unpickle the settings, and note what a project's copy must know. Named tasks have none."""
        if not pickled_settings:
            return None
        fields = pickle.loads(open_source(pickled_settings))
        settings = Settings(**{name: fields[name] for name in Settings._fields if name in fields})
        if settings.activation and not self._environment:
            self._plan_environment(settings.activation)
        return settings

    def is_spent(self, pickled_settings: Source, has_filled_caches: bool) -> bool:
        """Return whether calls have left something here that may stem from another state than these settings."""
        if self._revision is None or self._revision == _read_revision(self.read(pickled_settings)):
            return False
        # These hold the state of the latest function, not anything that calls have left.
        shared_objects.use([])
        return has_filled_caches or bool(self._left and self._left.exists())

    def note_set_up(self, settings: Settings | None, replacements: int) -> None:
        """Call this at the end of a set-up. What the initializer has done does not count as left by calls."""
        if settings and settings.revised and self._revision is None and replacements >= REPLACEMENTS_NAMED:
            notices.add(REPLACING.format(settings.revised))
        revision = _read_revision(settings)
        if self._left and revision != self._revision:
            shared_objects.use([])
            self._left.forget()
            self._left.note([*self._finder.watched, *self._own_modules])
        self._revision = revision

    @property
    def has_settings(self) -> bool:
        """Whether it serves a program. A worker of named tasks or requests does not."""
        return bool(self._directory)

    @property
    def discards_files(self) -> bool:
        """Whether its working directory is not the submitter's."""
        return self._discarded is not None

    def explain_lacking(self) -> str:
        return self._reporter.explain_lacking()

    def apply(self, settings: Settings | None, archives: Sequence[Source]) -> None:
        """Called before the first call and whenever the submitter's state has changed. `apply_variables` follows."""
        for archive in archives:
            if archive not in self._extracted:
                self._extract(archive)
                self._extracted.add(archive)
        if settings is None:
            return
        result_format.is_data = settings.returns_data
        result_format.has_volunteers = settings.has_volunteers
        result_format.notices_max = settings.notices_max
        result_format.refuses_discarding = settings.refuses_discarding
        has_directory = self._is_same_machine(settings) and os.access(settings.directory, os.X_OK)
        if running.project:
            from zlb.calls.worker.relocation import relocate_process

            directory = self._scratch  # only between calls
            settings = relocate_process(settings, running.project, has_directory)
            if settings.search_paths and not (is_at_home() or self._is_activated):
                from zlb.calls.exchange.search_paths import add_search_paths

                add_search_paths(settings.search_paths, running.project.to_copy)
            self._project = running.project
        elif has_directory:
            directory = settings.directory
            self._discarded = None
            sys.path[:] = dict.fromkeys((*settings.path, *sys.path))
        else:
            directory = os.path.join(self._scratch, "work", str(os.getpid()))
            self._discarded = self._discarded or DiscardedDirectory(directory)
            os.makedirs(directory, exist_ok=True)
            self._note_being_away(settings)
        if directory != self._directory:  # else an initializer's chdir stays in effect
            os.chdir(directory)
            self._directory = directory
        self.batch_ns = settings.batch_ns
        sys.argv[:] = settings.argv
        sys.setrecursionlimit(settings.recursion_limit)
        if is_at_home():
            self._reporter.note_given(self._home_environment.apply(settings))
        else:
            self._reporter.unsent = settings.unsent_variables
        if settings.zone is not None:
            set_zone(settings.zone)
        apply_settings(settings.numeric)
        if settings.regional_variables is not None:
            from zlb.calls.exchange.regional_settings import choose_language, report_settings

            sent = settings.regional_variables
            report_settings(sent)
            os.environ.update(choose_language(sent.get("LANG", ""), sent))
        self._log_levels = settings.log_levels
        self._plots.wanted = settings.plots
        self._configure_libraries()
        self._reporter.start(settings.report_to)
        apply_ceilings()  # after the program's variables were set, and noted as they came
        self._finder.watched = settings.variables[0]
        self._reports_modules = settings.reports_modules
        self._finder.is_at_home = has_directory
        self._finder.own = settings.own_modules
        result_format.is_on_engine = settings.is_on_engine
        self._finder.compare_versions(settings.versions, settings.is_on_engine)
        for name in self._finder.own & sys.modules.keys():  # it may have been imported before it was sent
            self._finder.check_origin(name, getattr(sys.modules[name], "__file__", None) or self._modules)
        self._changes = settings.variables
        self.filters.wanted = settings.warning_filters

    def observe_reads(
        self, settings: Settings, directory: WorkDirectory | None, has_initializer: bool
    ) -> None:
        if settings.returns_data or not (settings.reports_reads or settings.reports_opens or has_initializer):
            return
        from zlb.calls.program.common.read_reports import BatchReads, ReadReporter

        reads = self.reads = self.reads or BatchReads()
        if settings.reports_reads and reads.audit is None:
            reads.audit = ReadReporter(self._scratch)
        if settings.reports_opens and directory:
            reads.opens = directory.watch_opens()

    @property
    def surrounds_calls(self) -> bool:
        """Whether `around_calls` does anything. Most batches save its time."""
        return bool(self.filters.wanted or (self.reads and (self.reads.audit or self.reads.opens)))

    @contextmanager
    def around_calls(self, values: Sized, failed: Collection[int]) -> Iterator[None]:
        """Surround the calls of a batch, which fill `values` and `failed`."""
        with (
            self.reads.around_calls(values, failed) if self.reads else nullcontext(),
            self.filters.applying() if self.filters.wanted else nullcontext(),
        ):
            yield

    def _is_same_machine(self, settings: Settings) -> bool:
        return not self._is_confined and (is_at_home() or settings.machine == identify_machine())

    def observe_paths(self, settings: Settings, project: ProjectCopy) -> None:
        """Begin to observe what calls use outside the project, if the submitter compares that."""
        self._report_paths_to = settings.report_paths_to
        if self._report_paths_to and self.observer is None:
            from zlb.workspace.directory.path_observer import PathObserver

            self.observer = PathObserver(project, self._scratch, self._is_same_machine(settings))
            self.observer.install()
            if project.why_portable and project.rules.spellings:  # else the advised include would not help
                self._finder.translate = project.paths.to_copy

    def report_paths(self) -> None:
        if self.observer:
            for fact in self.observer.take_facts():
                notices.add_report(f"{REPORT_MARK} {self._report_paths_to} fact={fact.encode()}")

    def _note_being_away(self, settings: Settings) -> None:
        if settings.away_notice:
            notices.add(settings.away_notice)
        if settings.own_directories and self.left_files is None:
            from zlb.workspace.directory.left_files import LeftFiles

            self.left_files = LeftFiles(settings.own_directories, self._scratch)
        if settings.reports_lookups and self._lookups is None:
            from zlb.calls.worker.lookups import Lookups

            self._lookups = Lookups()

    def _plan_environment(self, fields: Mapping[str, Any]) -> None:
        from zlb.calls.exchange.virtual_environment import Activation
        from zlb.calls.worker.activation import ItemEnvironment

        activation = Activation(**{name: fields[name] for name in Activation._fields if name in fields})
        self._environment = ItemEnvironment(activation, os.path.join(running.work_path, "venv"))
        running.kept_paths = self._environment.list_kept()
        running.project_links = self._environment.list_links()

    def apply_variables(self) -> None:
        """This may import modules, which may read the common files, so those must be in place."""
        if self._environment and not self._is_activated:
            self._environment.activate(running.project)
            self._is_activated = True
            # This suffices before the first call. `invalidate_caches` would import the slow `importlib.metadata`.
            sys.path_importer_cache.clear()
        elif running.project:  # its directories have only just appeared, or changed
            importlib.invalidate_caches()
        self._variables.apply(self._changes[1])

    def _configure_libraries(self) -> None:
        """This imports none of them, as that takes time and most calls do not need them."""
        self._plots.apply()
        name_process()
        if not (self._log_levels and hasattr(sys.modules.get("logging"), "basicConfig")):
            return
        if self._forwarder is None:
            from zlb.calls.exchange.log_records import LogForwarder

            self._forwarder = LogForwarder(lambda: self._is_importing)
        self._forwarder.apply(self._log_levels)

    @contextmanager
    def _import_library(self, module: ModuleType) -> Iterator[None]:
        yield
        apply_waiting(module)
        self._configure_libraries()

    @contextmanager
    def _import_own(self, module: ModuleType) -> Iterator[None]:
        """Once the outermost import has ended, what changes in the modules is the calls' doing."""
        from zlb.calls.worker.left_state import LeftState  # most scripts have no modules

        name = object.__getattribute__(module, "__name__")  # a lazy module may be about to load
        is_outermost = self.has_settings and not self._import_depth
        random_states = generator_draws.read_library_states() if is_outermost else {}
        self._import_depth += 1
        try:
            with self._import_watched(name, module) if name in self._finder.watched else nullcontext():
                yield
        finally:
            self._import_depth -= 1
        self._own_modules.append(name)
        if is_outermost:
            generator_draws.watch_libraries(name, random_states)
            self._left = self._left or LeftState()
            self._left.note([*self._finder.watched, *self._own_modules])

    @contextmanager
    def _import_watched(self, name: str, module: ModuleType) -> Iterator[None]:
        """The program has imported this module too."""
        from zlb.calls.program.common.import_records import import_records

        noting_files = self._discarded.importing() if self._discarded else nullcontext()
        with self._variables.importing(), noting_files:
            with self._leave_private_directory(), self._keep_settings(), import_records.recording(module):
                yield
            if self._reports_modules:
                self._reporter.note_import(name, self._variables.list_values)
        if running.batch.directory and not self._is_importing:
            running.batch.directory.note_import()

    @contextmanager
    def _keep_settings(self) -> Iterator[None]:
        """Undo a module's set-up of logging and matplotlib. The program has it, and may have changed it since."""
        if self._is_importing:
            yield
            return
        if self._forwarder:
            self._forwarder.remember()
        plots = self._plots.read()
        self._is_importing = True
        try:
            yield
        finally:
            self._is_importing = False
        if self._forwarder:
            self._forwarder.restore()
        self._plots.restore(plots)

    def _leave_private_directory(self) -> AbstractContextManager[object]:
        """On the submitter's machine, an import finds the files that it has found there, whichever call causes it."""
        if running.project:
            return nullcontext()
        with suppress(OSError):  # a call has removed its directory
            if self._finder.is_at_home and os.getcwd().startswith(os.path.realpath(self._scratch) + os.sep):
                return chdir(self._directory)
        return nullcontext()

    def accept_written(self) -> None:
        """Let no call fail for the files that are there now."""
        if self._discarded:
            self._discarded.accept()
        if self.left_files:
            self.left_files.accept()

    def report_written(self) -> None:
        """Fail the running calls if they have left files in a working directory that is not the submitter's."""
        if self._discarded:
            self._discarded.report()

    def _extract(self, source: Source) -> None:
        """Unpack a ZIP file of modules. Other workers of the run do the same concurrently.

        A package that was compiled for another platform is left out if this machine has a copy of its own.
        """
        from zipfile import ZipFile

        with ZipFile(io.BytesIO(source) if isinstance(source, bytes) else source) as archive:
            names = archive.namelist()
            if names == [IMPORTED]:
                self._finder.imported |= marshal.loads(archive.read(IMPORTED))
                return
            modules = {
                name.partition("/")[0].partition(".")[0] for name in names if ".dist-info/" not in name
            }
            if archive.comment not in (b"", describe_platform().encode()) and any(
                map(self._finder.find_elsewhere, modules)
            ):
                self._finder.foreign |= modules
                return
            self._finder.sent |= modules
            for member in archive.infolist():
                target = os.path.join(self._modules, member.filename)
                if member.is_dir() or not _is_valid_path(member.filename) or os.path.exists(target):
                    continue
                os.makedirs(os.path.dirname(target), exist_ok=True)
                try:
                    extracted = archive.extract(member, f"{self._modules}-{os.getpid()}")
                    if member.external_attr >> 16 & stat.S_IXUSR:
                        os.chmod(extracted, stat.S_IRWXU)
                    os.utime(extracted, SHIPPED_TIMES)
                    os.replace(extracted, target)
                except PermissionError:  # Windows: another worker was first, and has it open
                    if not os.path.exists(target):
                        raise
        if self._modules not in sys.path:
            sys.path.insert(0, self._modules)
        importlib.invalidate_caches()
