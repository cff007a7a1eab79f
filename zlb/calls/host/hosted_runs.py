"""The driver of a peer's `CallHost`: it stores blobs in files, and runs batches in the worker pool."""

from __future__ import annotations

import logging
import shutil
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial

from zlb.calls.host.function_owners import PYTHON, FunctionOwners
from zlb.calls.host.software_link import SoftwareLink
from zlb.calls.packing.call_batch import NO_PROGRAM, Batch, BatchEnd, Program, Returned
from zlb.calls.packing.pickled_calls import PackedArguments, PackedFunction
from zlb.calls.pool.worker_group import WorkerGroup
from zlb.calls.pool.worker_pool import WorkerPool
from zlb.core.disk_room import DiskAccount
from zlb.core.effects import Effect
from zlb.core.humanize import clip
from zlb.core.limits import KEPT_RESULTS_BYTES_MAX
from zlb.drivers.account_locks import DeviceLocks
from zlb.drivers.reactor import Reactor
from zlb.drivers.system.errors import FULL_DISK_ERRORS
from zlb.drivers.system.gpus import NO_GPUS, Gpus
from zlb.drivers.system.this_process import expect_large_messages
from zlb.nodes.peer import Peer
from zlb.protocols.calls.peer import (
    DiscardRun,
    FilesDeleted,
    HostEvent,
    OutputRules,
    PrepareSoftware,
    Report,
    Reported,
    SoftwareArrived,
    StartBatches,
    StopBatches,
    ThrottleRun,
    UpdateBlobs,
)
from zlb.protocols.transfer.file_fetches import FileSegment
from zlb.software.supply import SubmitterLink, read_platform
from zlb.store.blobs import Blob, create_file_blob, link_file_blob
from zlb.store.buffers import OUTPUTS_MARK
from zlb.store.digests import BLAKE3, SHA256
from zlb.store.gauge import StoreGauge
from zlb.store.peer_store import open_peer_store
from zlb.store.place import explain_full, find_scratch_parent, find_space
from zlb.store.run_files import RunFiles
from zlb.store.scratch import identify_store, scratch_directory, was_deleted
from zlb.wire.call_batches import FILES_CLEANED, Died, NotRun, Recalled, RunSetup
from zlb.wire.call_messages import (
    BatchEnded,
    BlobCached,
    BlobNearby,
    BlobPiece,
    BlobStored,
    BlobWanted,
    CallBatch,
    CallOutput,
    ReleaseBlobs,
    SmallBlob,
    SoftwareReport,
)


@dataclass
class _RunResources:
    """The workers, blobs and batches that a peer holds for one run."""

    group: WorkerGroup
    program: Program = NO_PROGRAM
    blobs: dict[int, Blob] = field(default_factory=dict)
    batches: dict[int, Batch] = field(default_factory=dict)
    storage_error: str = ""
    refusal: str = ""
    """Why none of its batches can start."""
    files: RunFiles | None = None
    """None if it is confined."""
    output_rules: OutputRules = field(default_factory=OutputRules)
    directory: str = ""
    """The scratch directory in which it has begun."""
    software: SoftwareLink | None = None


class HostedRuns:
    """The runs whose calls this peer executes.

    `handle` runs in the reactor's thread. The `_on` methods may also run in the pool's.
    """

    def __init__(
        self,
        peer: Peer,
        get_pool: Callable[[], WorkerPool],
        reactor: Reactor,
        owners: FunctionOwners,
        gpus: Gpus = NO_GPUS,
    ) -> None:
        self._gpus = gpus
        self._device_locks = DeviceLocks(gpus)
        peer.capacity.devices.is_available = self._device_locks.is_available
        self._owners = owners
        peer.calls.is_confined = lambda key: owners.find_confinement(key) is not None
        self._peer = peer
        self._get_pool = get_pool
        self._reactor = reactor
        peer.calls.machine = identify_store()
        peer.calls.platform = read_platform()
        peer.calls.has_python = lambda version: version in ("", PYTHON)
        peer.calls.has_disk_room = _has_disk_room
        peer.capacity.disk = DiskAccount(StoreGauge())
        peer.calls.list_running = self._list_running
        peer.calls.read_file = self._read_file
        self._store = open_peer_store()
        self.on_space: Callable[[str], None] = lambda directory: None
        """Told each space of the store that a run may use."""
        self._runs: dict[int, _RunResources] = {}
        self._reports: deque[Report] = deque()
        self._is_due = False

    def handle(self, event: HostEvent) -> None:
        pool = self._get_pool()
        number = event.run
        if (run := self._runs.get(number)) is None:
            expect_large_messages()
            if pool.collect_descriptor is not None:
                self._reactor.watch(pool.collect_descriptor, partial(self._collect, pool.collect_descriptor))
            run = self._runs[number] = self._open_run(number)
            self._open_files(number, run)
        match event:
            case StartBatches():
                run.group.needed_python = event.python
                batches = [self._make_batch(number, run, *pair) for pair in event.batches]
                if event.devices:
                    for batch in filter(None, batches):
                        batch.devices = event.devices.get(batch.number, ())
                pool.submit(run.group, filter(None, batches))
            case PrepareSoftware():
                self._prepare_software(run, event)
            case SoftwareArrived(_, answer) if run.software:
                run.software.on_answer(answer, run.blobs.get(answer.blob), run.storage_error)
            case UpdateBlobs(_, BlobCached() as wanted):
                if run.files:
                    run.files.look_up(wanted)
                else:
                    self._report(number, BlobStored(wanted.blob, ""))
            case UpdateBlobs(_, FileSegment() as segment) if run.files:
                run.files.append(segment)
            case UpdateBlobs(_, SmallBlob() | BlobPiece() | BlobNearby() | ReleaseBlobs() as change):
                _update_blobs(run, change)
                if isinstance(change, BlobNearby) or (isinstance(change, BlobPiece) and change.is_last):
                    blob = None if run.group.confinement else run.blobs.get(change.blob)
                    self._report(number, BlobStored(change.blob, blob.location if blob else ""))
            case StopBatches(_, recall):
                unwanted = list(filter(None, map(run.batches.get, recall.numbers)))
                if recall.running:
                    for batch in unwanted:
                        batch.may_clean_up &= recall.may_clean_up
                pool.stop(run.group, unwanted, recall.running)
            case ThrottleRun():
                pool.suspend(run.group, event.is_suspended)
                pool.mute(run.group, event.is_congested)
            case DiscardRun():
                pool.close_group(self._runs.pop(number).group)
                if run.software:
                    run.software.close("the run has ended")
                if run.files:
                    run.files.close()
                pool.cleaner.submit(run.blobs.clear)  # a blob deletes its file
                if run.files:
                    pool.cleaner.submit(run.files.note_unpinned)

    def _prepare_software(self, run: _RunResources, order: PrepareSoftware) -> None:
        link = run.software = SoftwareLink(partial(self._report, order.run))
        group = run.group
        group.needed_python = order.python
        group.warn = link.warn
        if order.is_supplied:
            group.link = SubmitterLink(link.fetch, link.announce, link.warn)
        try:
            if not run.refusal:
                self._get_pool().prepare(group, order.setup)
        except (OSError, RuntimeError) as error:  # no thread or no descriptor is left
            run.refusal = clip(f"cannot prepare the software: {error}")
        if group.environment:
            group.environment.python.add_done_callback(link.on_prepared)
        else:
            self._report(order.run, SoftwareReport("failed" if run.refusal else "ready", run.refusal))

    def _open_run(self, number: int) -> _RunResources:
        key = self._peer.calls.find_key(number)
        group = WorkerGroup(
            partial(self._on_output, number),
            partial(self._report, number),
            is_direct=True,
            peer_labels=self._peer.capacity.labels,
            gpus=self._gpus,
            device_locks=self._device_locks,
            confinement=self._owners.find_confinement(key),
        )
        try:
            group.submitter = self._owners.find_submitter(key, self._peer.calls.find_environment(number))
        except OSError as error:
            return _RunResources(group, refusal=clip(str(error)))
        group.is_at_home = group.submitter is not None
        return _RunResources(group)

    def _open_files(self, number: int, run: _RunResources) -> None:
        with suppress(OSError):  # each batch then fails with the reason
            run.directory = scratch_directory()
        key = run.group.key = self._peer.calls.find_key(number)
        if key and not run.group.confinement:
            run.files = RunFiles(self._store, key, run.blobs, self._call, partial(self._report, number))
            run.output_rules = self._peer.calls.find_output_rules(number)
            self.on_space(find_space(key))

    def _call(self, function: Callable[[], None]) -> None:
        def step(_now: int) -> list[Effect]:
            function()
            return []

        self._reactor.call(step)

    def _list_running(self, number: int) -> list[int]:
        run = self._runs.get(number)
        return self._get_pool().list_running(run.group) if run else []

    def _read_file(self, number: int, blob: int, offset: int, size: int) -> bytes:
        run = self._runs.get(number)
        return run.files.read(blob, offset, size) if run and run.files else b""

    def _make_batch(self, number: int, run: _RunResources, setup: RunSetup, sent: CallBatch) -> Batch | None:
        if run.refusal:
            self._report(number, BatchEnded(sent.number, NotRun(run.refusal)))
            return None
        if run.files and run.files.moved.questions:
            lookups = run.files.moved.admit(sent.number, sent.files, setup.files)
            if lookups is not None:
                for lookup in lookups:
                    self._report(number, lookup)
                self._report(number, BatchEnded(sent.number, Recalled()))
                return None
        find = run.blobs.__getitem__
        try:
            if setup is not run.program.setup:
                run.program = Program(setup, {blob: find(blob) for blob in setup.blobs})
            function = PackedFunction(sent.function_key, tuple(map(find, sent.function)))
            head = tuple(map(find, sent.head)) if sent.head else ()
            buffers = tuple(map(find, sent.buffers)) if sent.buffers else ()
            files = tuple(map(find, sent.files)) if sent.files else ()
        except KeyError:
            why = f"its data could not be stored: {run.storage_error}"
            self._report(number, BatchEnded(sent.number, NotRun(why)))
            # Only after a batch has failed, so that a disk that stays full cannot cause endless transfers.
            for blob in sent.blobs + setup.blobs:
                if blob not in run.blobs:
                    self._report(number, BlobWanted(blob))
            return None
        on_end = partial(self._on_end, number, run.batches)
        arguments = PackedArguments(head, sent.tail, buffers)
        batch = Batch(run.program, function, arguments, on_end, sent.memory, sent.timeout_ns, sent.cost_ns)
        batch.number = sent.number
        batch.cores = sent.cores
        batch.files = files
        batch.gpus = sent.gpus
        if sent.measures_memory:
            batch.measures_memory = True
            batch.on_tail = partial(self._on_tail, number, run.group, sent.number)
        run.batches[sent.number] = batch
        return batch

    def _on_output(self, run: int, batch: Batch | None, stream: int, data: bytes) -> None:
        self._report(run, CallOutput(batch.number if batch else 0, stream, data))

    def _on_tail(self, run: int, group: WorkerGroup, number: int, stream: int, tail: bytes) -> None:
        if not group.is_muted:  # else the link is congested
            self._report(run, CallOutput(number, stream, b"", tail))

    def _on_end(self, run: int, batches: dict[int, Batch], batch: Batch, end: BatchEnd) -> None:
        batches.pop(batch.number, None)
        resources = self._runs.get(run)
        if isinstance(end, Died) and end.how == FILES_CLEANED:  # the run's blobs may be gone too
            logging.getLogger("zlb").warning(
                "files of a running call were removed, as by a cleaner of old files"
            )
            self._report(run, FilesDeleted())
        elif (
            resources
            and resources.directory
            and _may_miss_files(batch, end)
            and was_deleted(resources.directory)
        ):
            logging.getLogger("zlb").warning("%s was deleted under a running call", resources.directory)
            self._report(run, FilesDeleted())
        elif isinstance(end, Returned):
            if resources and resources.files and _has_files(end.results):
                from zlb.workspace.outputs.made_files import list_made_files  # most runs have none

                rules = resources.output_rules
                made = list_made_files(end.results, includes_large=not rules.are_pinned)
                resources.files.keep_outputs(made, BLAKE3 if rules.knows_blake3 else SHA256)
            blob = None if isinstance(end.results, bytes) else end.results
            self._report(run, BatchEnded(batch.number, end.to_message(), batch.expired), blob)
        else:
            self._report(run, BatchEnded(batch.number, end, batch.expired))

    def _report(self, run: int, report: Reported, blob: Blob | None = None) -> None:
        self._reports.append((run, report, blob))
        if not self._is_due:
            self._is_due = True
            self._reactor.call(self._deliver)

    def _collect(self, descriptor: int, now: int) -> list[Effect]:
        self._is_due = True  # the reports need no wake-up
        if slack_ns := self._get_pool().collect():  # then more results share a wake-up and a message
            self._reactor.pause(descriptor, now + slack_ns)
        return self._deliver(now)

    def _deliver(self, now: int) -> list[Effect]:
        self._is_due = False
        reports = [self._reports.popleft() for _ in range(len(self._reports))]
        for number, report, _ in reports:
            run = self._runs.get(number)
            if run and run.files and run.files.moved.questions and isinstance(report, BatchEnded):
                run.files.moved.on_ended(report.number)
        return self._peer.on_call_reports(now, reports)


def _may_miss_files(batch: Batch, end: BatchEnd) -> bool:
    """A call with files may even succeed without them, with a wrong result. Other successes need no system call."""
    if batch.files or batch.program.setup.files or not isinstance(end, Returned):
        return True
    return bool(end.failed or end.load_failed or end.store_failed)


def _has_files(results: bytes | Blob) -> bool:
    return results.startswith(OUTPUTS_MARK) if isinstance(results, bytes) else results.is_streamed


def _has_disk_room() -> bool:
    """Kept results must not fill a small temporary directory, which later calls need."""
    try:
        return shutil.disk_usage(find_scratch_parent()).free >= KEPT_RESULTS_BYTES_MAX
    except OSError:
        return False


def _update_blobs(run: _RunResources, change: SmallBlob | BlobPiece | BlobNearby | ReleaseBlobs) -> None:
    if isinstance(change, SmallBlob):
        run.blobs[change.blob] = Blob(change.data)
        if run.files:
            run.files.on_sent(change.blob)
    elif isinstance(change, ReleaseBlobs):
        for blob in change.blobs:
            if run.files:
                run.files.release(blob)
            run.blobs.pop(blob, None)
    else:
        confinement = run.group.confinement
        try:
            if isinstance(change, BlobNearby):
                if confinement:  # the location could be that of another program's data
                    raise PermissionError("a sandboxed session cannot take blobs from other processes")
                run.blobs[change.blob] = link_file_blob(change.location)
                return
            if not change.offset:
                run.blobs[change.blob] = _create_blob(run, change)
            if target := run.blobs.get(change.blob):
                if change.offset + len(change.data) > target.size:
                    raise OSError("a piece lies beyond the end of its blob")
                target.write(change.offset, change.data)
                if change.is_last and run.files:
                    run.files.on_sent(change.blob)
        except OSError as error:
            if run.files:
                run.files.release(change.blob)
            run.blobs.pop(change.blob, None)
            run.storage_error = str(error)
            if error.errno in FULL_DISK_ERRORS and not confinement:
                run.storage_error = clip(f"{error.strerror}: {explain_full()}")


def _create_blob(run: _RunResources, first: BlobPiece) -> Blob:
    if run.files:
        return run.files.create_blob(first.blob, first.size)
    if run.group.confinement:
        return run.group.confinement.create_blob(first.size)
    return create_file_blob(first.size)
