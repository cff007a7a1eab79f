"""Captures the state of the submitter's program that its workers need. `worker/program.py` applies it."""

from __future__ import annotations

import pickle
import sys
from collections.abc import Callable

from msgspec.structs import replace

from zlb.calls.blobs import Blob, intern
from zlb.calls.call_batch import NO_PROGRAM, Program
from zlb.calls.input_files import CommonFiles, collect_files
from zlb.calls.own_modules import CODE_BYTES, is_installed, pack_own_modules, see_program
from zlb.calls.pickled_calls import PackedArguments, PackedFunction, pack_function
from zlb.calls.worker.numeric_settings import affects_results, capture_settings
from zlb.calls.worker.program import Settings
from zlb.core.limits import BATCH_NS_MAX
from zlb.drivers.system.this_process import DirectoryReader
from zlb.drivers.system.workers.child import identify_machine
from zlb.wire.call_messages import RunSetup

SCANNED_MAX = 1024


class ProgramTracker:
    """`setup` holds what stays the same for the whole run. One thread at a time may call `capture`."""

    def __init__(
        self, setup: RunSetup, initializer: Callable[[], object] | None, files: CommonFiles | None
    ) -> None:
        self.setup, self.initializer, self.files = setup, initializer, files
        self._initializer: tuple[Blob, ...] = ()
        if initializer:
            packed, has_files = collect_files(pack_function, initializer)
            if has_files:
                raise TypeError("an initializer cannot take a zlb.File: list the file in Grid(files=[...])")
            self._initializer = packed.blobs
        self._file_blobs: tuple[Blob, ...] = ()
        features = {
            "initializer": initializer,
            "files=": files,
            "max_tasks_per_child": setup.max_tasks_per_child,
            "requirements": setup.requirements,
        }
        self._needs = next((name for name, value in features.items() if value), "")
        self._program = NO_PROGRAM
        self._code: object = None
        self._path: tuple[str, ...] = ()
        self._settings: Settings | None = None
        self._generation = 0
        self._directory = DirectoryReader()
        self._modules: dict[str, Blob] = {}
        self._scanned: set[tuple[int, int]] = set()

    def capture(
        self, is_remote: bool, function: PackedFunction, arguments: PackedArguments | None
    ) -> Program:
        """Return the program as it is now: the same object as before, unless something has changed."""
        if (code := see_program()) != self._code:
            self._code, self._settings = code, None
            own_only = is_remote or self.setup.requirements
            self._path = tuple(path for path in map(str, sys.path) if not (own_only and is_installed(path)))
            self._generation += 1
            self._modules.clear()
            self._scanned.clear()
        if self.files and (blobs := self.files.pack()) != self._file_blobs:
            self._file_blobs, self._settings = blobs, None
            self._generation += 1
        has_new_modules = is_remote and self._add_modules(function, arguments)
        state = (
            identify_machine(),
            self._directory.read(),
            self._path,
            tuple(sys.argv),
            sys.getrecursionlimit(),
            capture_settings(),
            BATCH_NS_MAX,
            True,  # takes_notices
        )
        if has_new_modules or state != self._settings:
            settings = self._settings = Settings(*state)
            pickled = intern(pickle.dumps(settings._asdict()))
            setup = replace(
                self.setup,
                generation=self._generation,
                settings=pickled.id,
                modules=tuple(blob.id for blob in self._modules.values()),
                initializer=tuple(blob.id for blob in self._initializer),
                files=tuple(blob.id for blob in self._file_blobs),
            )
            blobs = pickled, *self._modules.values(), *self._initializer, *self._file_blobs
            needs = self._needs or ("a changed numeric setting" if affects_results(settings.numeric) else "")
            self._program = Program(setup, {blob.id: blob for blob in blobs}, needs)
        return self._program

    def _add_modules(self, function: PackedFunction, arguments: PackedArguments | None) -> bool:
        """Pack the modules that this call may import. Return whether any is new."""
        callbacks = arguments.tail if arguments and b"_make_function" in arguments.tail else b""
        scan = function.key, len(sys.modules)
        if scan in self._scanned and not callbacks:
            return False
        if len(self._scanned) >= SCANNED_MAX:
            self._scanned.clear()
        self._scanned.add(scan)
        pickles = [blob.view()[:CODE_BYTES] for blob in (function.blobs[0], *self._initializer[:1])]
        before, found = dict(self._modules), pack_own_modules(b" ".join([callbacks, *pickles]))
        self._modules |= {name: intern(archive) for name, archive in found.items()}
        return self._modules != before
