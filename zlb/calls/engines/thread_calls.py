"""Runs calls without files in the engine's own worker, where programs can use `get_worker()` and its directory.

Such a process is not zlb's. It outlives the program, and may run several tasks at once. `loaded_modules.py` and
`shared_settings.py` keep that from changing a result, and the user is told what calls still share.
"""

from __future__ import annotations

import re
import socket
import sys
import threading
import time
from collections.abc import Sequence
from contextlib import ExitStack
from functools import cache, lru_cache, partial
from typing import Any, NamedTuple

from zlb.calls.engines.engine_worker import count_threads, identify_directory, identify_process
from zlb.calls.engines.hidden_changes import Warnings
from zlb.calls.engines.left_values import WorkerValues, describe_values
from zlb.calls.engines.loaded_modules import Match, find_mismatches, list_reachable, select_loaded
from zlb.calls.engines.shared_settings import BatchSettings, SharedSettings
from zlb.calls.exchange.results import REPORT_MARK, describe_error, pack_values
from zlb.calls.exchange.unpickling import IS_MAP
from zlb.calls.packing.own_modules import CODE_BYTES
from zlb.calls.packing.pickled_calls import NO_MODULE_ON_ENGINE, was_sent
from zlb.calls.program.common.import_records import import_records
from zlb.calls.program.common.module_digests import list_entries
from zlb.calls.program.common.module_variables import ModuleChanges
from zlb.calls.program.common.numeric_settings import apply_settings
from zlb.calls.worker.loading import CallLoader
from zlb.private_interfaces import MAKE_CLASS
from zlb.workspace.notices import DISCARDED_TOPIC

TO_ISOLATE = "To give each call its own process and a copy of your directory, pass project=True to Grid"
READS_ARGV = re.compile(rb"argv|parse_(?:known_|intermixed_)*args")
"""Only such code gets the program's `sys.argv`, because programs with different ones have to take turns."""
COMPUTED_IMPORTS = frozenset({"import_module", "__import__"})

_settings = SharedSettings()
_thread = threading.local()
"""Has the `loader` of one thread of the engine."""


class Submitter(NamedTuple):
    """What a worker compares itself with. It travels as a plain tuple, which a worker of any release can load."""

    run: str = ""
    """Empty before release 0.10.0, which tells at most its `process`."""
    process: object = None
    directory: object = None
    digests: tuple[tuple[str, str], ...] = ()
    """Of the sources of its modules that calls can reach, by name."""
    report_to: str = ""
    """See `Settings`."""
    argv: tuple[str, ...] = ()
    is_argv_in_modules: bool = False
    """Whether those sources match `READS_ARGV`."""
    knows_outdated_state: bool = False
    """Whether it can load an `OutdatedState`. Release 0.10.0 cannot."""


class OutdatedModule(NamedTuple):
    """The answer of a worker that has not run a batch, because it has another version of a module."""

    name: str
    host: str


class OutdatedState(NamedTuple):
    """The same answer, with the variables that calls would have found in that worker."""

    module: OutdatedModule
    values: WorkerValues


class ThreadBatch(NamedTuple):
    """A batch in the engine's worker. The last three fields are those of `Batch.flatten`."""

    submitter: Submitter
    numeric: bytes
    changes: ModuleChanges
    function: bytes
    calls: bytes
    buffers: Sequence[bytes]


def run_in_thread(batch: ThreadBatch) -> tuple[bytes, int, Warnings] | OutdatedModule | OutdatedState:
    """Return the packed results, the time that the calls took, and warnings for the submitter."""
    submitter = batch.submitter
    is_in_submitter = submitter.process == identify_process()
    warnings = _list_shared(batch, is_in_submitter)
    if submitter.run and not is_in_submitter:
        mismatches = find_mismatches(dict(submitter.digests), (batch.function, batch.calls))
        if Match.OTHER in mismatches:
            return _decline(batch, mismatches[Match.OTHER])
        if Match.UNKNOWN in mismatches:
            warnings.append(_explain_doubt(mismatches[Match.UNKNOWN]))
    began = time.perf_counter_ns()
    of_settings: Warnings = []
    with ExitStack() as settings:
        try:
            if is_in_submitter:  # its threads have its modules themselves
                apply_settings(batch.numeric)
            else:
                of_settings = settings.enter_context(_settings.use(_describe_settings(batch)))
            loader = _open_loader()
            # A function that is pickled by name must be looked up again after its module was reloaded.
            loader.load_function(hash((batch.function, submitter.digests)) & ~IS_MAP, [batch.function])
            began = time.perf_counter_ns()
            call, rows, keywords = loader.load_calls(((), batch.calls, batch.buffers))
        except (Exception, SystemExit) as error:  # noqa: BLE001 - raised in the submitter
            packed = pack_values([], {-1: _describe_failure(error, is_in_submitter)}, takes_notices=False)
        else:
            packed = _call_each(call, rows, keywords, is_in_submitter)
    busy_ns = time.perf_counter_ns() - began
    if not is_in_submitter:
        warnings += _report_imports(submitter)
    return packed, busy_ns, warnings + of_settings


def _decline(batch: ThreadBatch, module: str) -> OutdatedModule | OutdatedState:
    outdated = OutdatedModule(module, socket.gethostname())
    if not batch.submitter.knows_outdated_state:
        return outdated
    loaded = select_loaded(dict(batch.submitter.digests), (batch.function, batch.calls))
    changed_by_calls = dict.fromkeys(_settings.list_reset(loaded))
    return OutdatedState(outdated, describe_values(loaded) | changed_by_calls)


def _describe_settings(batch: ThreadBatch) -> BatchSettings:
    submitter = batch.submitter
    reads_argv = bool(READS_ARGV.search(batch.function, 0, CODE_BYTES))
    list_names = cache(partial(list_reachable, dict(submitter.digests), (batch.function, batch.calls)))

    def may_reach(module: str) -> bool:
        return not list_names().isdisjoint({module.partition(".")[0], *COMPUTED_IMPORTS})

    return BatchSettings(
        submitter.run,
        batch.numeric,
        batch.changes,
        submitter.argv if reads_argv or submitter.is_argv_in_modules else (),
        may_reach,
        waits_for_argv=reads_argv,
        digests=submitter.digests,
        process=submitter.process,
    )


def _has_script_classes(batch: ThreadBatch) -> bool:
    """cloudpickle makes each once in a process, and every batch gives it the attributes of its own `submit`.

    A copy for each thread would keep those apart. But then an enum member or an instance that a module has cached, or
    that another task has left in the worker, would be of another class.
    """
    return any(MAKE_CLASS.encode() in pickled for pickled in (batch.function, batch.calls))


def _report_imports(submitter: Submitter) -> Warnings:
    """Let the submitter compare what its modules have computed here, perhaps from a file that has changed since."""
    reported = _list_reported(submitter.run, submitter.digests)
    entries: dict[str, str] = {}
    for module, _ in submitter.digests:
        if module in sys.modules and module not in reported:
            reported.add(module)
            for variable, summary in (import_records.find(module) or {}).items():
                entries |= list_entries(variable, summary)
    words = [f"{name}={digest}" for name, digest in entries.items()]
    return [("", " ".join([REPORT_MARK, submitter.report_to, *words]))] if words else []


@lru_cache
def _list_reported(_run: str, _digests: object) -> set[str]:
    """Return the set of the modules that this program has been told about, for the caller to add to."""
    return set()


def _open_loader() -> CallLoader:
    if not hasattr(_thread, "loader"):
        _thread.loader = CallLoader(owns_process=False, is_original=was_sent)
    loader: CallLoader = _thread.loader
    return loader


def _call_each(
    call: Any, rows: Sequence[Sequence[Any]], keywords: dict[str, Any], is_in_submitter: bool
) -> bytes:
    values: list[Any] = []
    errors: dict[int, tuple[bytes, str]] = {}
    for row in rows:
        try:
            values.append(call(*row, **keywords))
        except BaseException as error:  # raised in the submitter; `SystemExit` would end the engine's worker
            if isinstance(error, KeyboardInterrupt) and threading.current_thread() is threading.main_thread():
                raise  # a signal: this is how Ray cancels a task
            errors[len(values)] = _describe_failure(error, is_in_submitter)
            values.append(None)
    return pack_values(values, errors, takes_notices=False)


def _describe_failure(error: BaseException, is_in_submitter: bool) -> tuple[bytes, str]:
    if type(error) is ModuleNotFoundError and not is_in_submitter:
        error.add_note(f"raised on {socket.gethostname()}{NO_MODULE_ON_ENGINE}")
    return describe_error(error)


def _list_shared(batch: ThreadBatch, is_in_submitter: bool) -> Warnings:
    """Return the one warning about what calls share here, if they share more than in a process pool."""
    submitter = batch.submitter
    if is_in_submitter:
        text = (
            "calls run in threads of this program, so they see your modules' later changes, and each other's"
        )
        return [("engine threads", f"{text}. {TO_ISOLATE}")] if submitter.digests else []
    facts = []
    threads = count_threads()
    if threads > 1:
        facts.append(
            f"{threads} calls at once share one process, with its modules, variables and random generators"
        )
    shares_classes = threads > 1 and _has_script_classes(batch)
    if shares_classes:
        facts.append("your script's classes are shared too, so do not change them between submits")
    directory = identify_directory()
    is_elsewhere = directory != submitter.directory
    if is_elsewhere:
        facts.append(f"calls run in {directory[0]}, so relative paths lead there, and their files stay there")
    if not facts:
        return []
    topic = f"{DISCARDED_TOPIC}: engine" if is_elsewhere else "engine threads"
    if shares_classes:  # earlier calls may have had the other text
        topic += " and classes"
    return [(topic, f"on the engine's worker {socket.gethostname()}, {', and '.join(facts)}. {TO_ISOLATE}")]


def _explain_doubt(module: str) -> tuple[str, str]:
    text = (
        f"another task has imported your module {module} on the engine's worker {socket.gethostname()}, and its file "
        f"has changed since that worker started, so calls may get its former values. Restart the workers, or pass "
        "project=True to Grid"
    )
    return f"{DISCARDED_TOPIC}: module {module}", text
