"""The driver of a peer's `CallHost`: it stores blobs in files, and runs batches in the worker pool.

`HostResources` answers the core's questions, and exists before it. `HostedSessions` carries out the core's orders, and
reports back. `protocols/calls/host/driver.py` defines all three kinds of exchange.
"""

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
from zlb.protocols.calls.host.driver import (
    DiscardSession,
    FilesDeleted,
    HostDriver,
    HostEvent,
    LacksPython,
    PrepareSoftware,
    Report,
    Reported,
    SoftwareArrived,
    StartBatches,
    StopBatches,
    ThrottleSession,
    UpdateBlobs,
)
from zlb.protocols.calls.host.terms import SessionTerms
from zlb.protocols.transfer.file_fetches import FileSegment
from zlb.software.supply import SubmitterLink, read_platform
from zlb.store.blobs import Blob, create_file_blob, link_file_blob
from zlb.store.buffers import OUTPUTS_MARK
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
    RunOpen,
    SmallBlob,
    SoftwareReport,
)


@dataclass
class _SessionResources:
    """The workers, blobs and batches that a peer holds for one session."""

    terms: SessionTerms | None
    """None if the core had already discarded it when its first order was carried out."""
    pool: WorkerPool
    group: WorkerGroup
    program: Program = NO_PROGRAM
    blobs: dict[int, Blob] = field(default_factory=dict)
    batches: dict[int, Batch] = field(default_factory=dict)
    storage_error: str = ""
    refusal: str = ""
    """Why none of its batches can start."""
    files: RunFiles | None = None
    """None if it is confined."""
    directory: str = ""
    """The scratch directory in which it has begun."""
    software: SoftwareLink | None = None


class HostResources(HostDriver):
    """What this machine has for calls, and for whom."""

    def __init__(self, owners: FunctionOwners) -> None:
        self.owners = owners
        self.machine = identify_store()
        self.platform = read_platform()
        self.sessions: dict[int, _SessionResources] = {}
        """By number. `HostedSessions` adds and removes them."""

    def check_opening(self, request: RunOpen, signed: bytes) -> str | LacksPython | None:
        return self.owners.check_opening(request, signed)

    def is_confined(self, key: bytes) -> bool:
        return self.owners.find_confinement(key) is not None

    def has_python(self, version: str) -> bool:
        return version in ("", PYTHON)

    def has_disk_room(self) -> bool:
        """Kept results must not fill a small temporary directory, which later calls need."""
        try:
            return shutil.disk_usage(find_scratch_parent()).free >= KEPT_RESULTS_BYTES_MAX
        except OSError:
            return False

    def list_running(self, session: int) -> list[int]:
        if resources := self.sessions.get(session):
            return resources.pool.list_running(resources.group)
        return []

    def read_file(self, session: int, blob: int, offset: int, size: int) -> bytes:
        resources = self.sessions.get(session)
        if resources and resources.files:
            return resources.files.read(blob, offset, size)
        return b""


class HostedSessions:
    """The sessions whose calls this peer executes.

    `handle` runs in the reactor's thread. The `_on` methods may also run in the pool's.
    """

    def __init__(
        self,
        peer: Peer,
        get_pool: Callable[[], WorkerPool],
        reactor: Reactor,
        resources: HostResources,
        on_space: Callable[[str], None],
        gpus: Gpus = NO_GPUS,
    ) -> None:
        self._gpus = gpus
        self._device_locks = DeviceLocks(gpus)
        peer.capacity.devices.is_available = self._device_locks.is_available
        self._owners = resources.owners
        self._peer = peer
        self._get_pool = get_pool
        self._reactor = reactor
        peer.capacity.disk = DiskAccount(StoreGauge())
        self._store = open_peer_store()
        self._on_space = on_space
        """Told each space of the store that a session may use."""
        self._sessions = resources.sessions
        self._reports: deque[Report] = deque()
        self._is_due = False

    def watch_pool(self, pool: WorkerPool) -> None:
        """From now on, the reactor reads the replies of the pool's direct groups."""
        expect_large_messages()
        if pool.collect_descriptor is not None:
            self._reactor.watch(pool.collect_descriptor, partial(self._collect, pool.collect_descriptor))

    def handle(self, event: HostEvent) -> None:
        pool = self._get_pool()
        number = event.session
        if (session := self._sessions.get(number)) is None:
            self.watch_pool(pool)
            session = self._sessions[number] = self._open_session(number, pool)
            self._open_files(number, session)
        match event:
            case StartBatches():
                session.group.needed_python = event.python
                batches = [self._make_batch(number, session, *pair) for pair in event.batches]
                if event.devices:
                    for batch in filter(None, batches):
                        batch.devices = event.devices.get(batch.number, ())
                pool.submit(session.group, filter(None, batches))
            case PrepareSoftware():
                self._prepare_software(session, event)
            case SoftwareArrived(_, answer) if session.software:
                session.software.on_answer(answer, session.blobs.get(answer.blob), session.storage_error)
            case UpdateBlobs(_, BlobCached() as wanted):
                if session.files:
                    session.files.look_up(wanted)
                else:
                    self._report(number, BlobStored(wanted.blob, ""))
            case UpdateBlobs(_, FileSegment() as segment) if session.files:
                session.files.append(segment)
            case UpdateBlobs(_, SmallBlob() | BlobPiece() | BlobNearby() | ReleaseBlobs() as change):
                _update_blobs(session, change)
                if isinstance(change, BlobNearby) or (isinstance(change, BlobPiece) and change.is_last):
                    blob = None if session.group.confinement else session.blobs.get(change.blob)
                    self._report(number, BlobStored(change.blob, blob.location if blob else ""))
            case StopBatches(_, recall):
                unwanted = list(filter(None, map(session.batches.get, recall.numbers)))
                if recall.running:
                    for batch in unwanted:
                        batch.may_clean_up &= recall.may_clean_up
                pool.stop(session.group, unwanted, recall.running)
            case ThrottleSession():
                pool.suspend(session.group, event.is_suspended)
                pool.mute(session.group, event.is_congested)
            case DiscardSession():
                pool.close_group(self._sessions.pop(number).group)
                if session.software:
                    session.software.close("the run has ended")
                if session.files:
                    session.files.close()
                pool.cleaner.submit(session.blobs.clear)  # a blob deletes its file
                if session.files:
                    pool.cleaner.submit(session.files.note_unpinned)

    def _prepare_software(self, session: _SessionResources, order: PrepareSoftware) -> None:
        link = session.software = SoftwareLink(partial(self._report, order.session))
        group = session.group
        group.needed_python = order.python
        group.warn = link.warn
        if order.is_supplied:
            group.link = SubmitterLink(link.fetch, link.announce, link.warn)
        try:
            if not session.refusal:
                self._get_pool().prepare(group, order.setup)
        except (OSError, RuntimeError) as error:  # no thread or no descriptor is left
            session.refusal = clip(f"cannot prepare the software: {error}")
        if group.environment:
            group.environment.python.add_done_callback(link.on_prepared)
        else:
            self._report(
                order.session, SoftwareReport("failed" if session.refusal else "ready", session.refusal)
            )

    def _open_session(self, number: int, pool: WorkerPool) -> _SessionResources:
        terms = self._peer.calls.find_terms(number)
        key = b""
        environment = ""
        if terms:
            key = terms.key
            environment = terms.environment
        group = WorkerGroup(
            partial(self._on_output, number),
            partial(self._report, number),
            is_direct=True,
            peer_labels=self._peer.config.labels_for_calls,
            gpus=self._gpus,
            device_locks=self._device_locks,
            confinement=self._owners.find_confinement(key),
        )
        group.key = key
        try:
            group.submitter = self._owners.find_submitter(key, environment)
        except OSError as error:
            return _SessionResources(terms, pool, group, refusal=clip(str(error)))
        group.is_at_home = group.submitter is not None
        return _SessionResources(terms, pool, group)

    def _open_files(self, number: int, session: _SessionResources) -> None:
        with suppress(OSError):  # each batch then fails with the reason
            session.directory = scratch_directory()
        key = session.group.key
        if key and not session.group.confinement:
            session.files = RunFiles(
                self._store, key, session.blobs, self._call, partial(self._report, number)
            )
            self._on_space(find_space(key))

    def _call(self, function: Callable[[], None]) -> None:
        def step(_now: int) -> list[Effect]:
            function()
            return []

        self._reactor.call(step)

    def _make_batch(
        self, number: int, session: _SessionResources, setup: RunSetup, sent: CallBatch
    ) -> Batch | None:
        if session.refusal:
            self._report(number, BatchEnded(sent.number, NotRun(session.refusal)))
            return None
        if session.files and session.files.moved.questions:
            lookups = session.files.moved.admit(sent.number, sent.files, setup.files)
            if lookups is not None:
                for lookup in lookups:
                    self._report(number, lookup)
                self._report(number, BatchEnded(sent.number, Recalled()))
                return None
        find = session.blobs.__getitem__
        try:
            if setup is not session.program.setup:
                session.program = Program(setup, {blob: find(blob) for blob in setup.blobs})
            function = PackedFunction(sent.function_key, tuple(map(find, sent.function)))
            head = tuple(map(find, sent.head)) if sent.head else ()
            buffers = tuple(map(find, sent.buffers)) if sent.buffers else ()
            files = tuple(map(find, sent.files)) if sent.files else ()
        except KeyError:
            why = f"its data could not be stored: {session.storage_error}"
            self._report(number, BatchEnded(sent.number, NotRun(why)))
            # Only after a batch has failed, so that a disk that stays full cannot cause endless transfers.
            for blob in sent.blobs + setup.blobs:
                if blob not in session.blobs:
                    self._report(number, BlobWanted(blob))
            return None
        on_end = partial(self._on_end, number, session.batches)
        arguments = PackedArguments(head, sent.tail, buffers)
        batch = Batch(
            session.program, function, arguments, on_end, sent.memory, sent.timeout_ns, sent.cost_ns
        )
        batch.number = sent.number
        batch.cores = sent.cores
        batch.files = files
        batch.gpus = sent.gpus
        if sent.measures_memory:
            batch.measures_memory = True
            batch.on_tail = partial(self._on_tail, number, session.group, sent.number)
        session.batches[sent.number] = batch
        return batch

    def _on_output(self, session: int, batch: Batch | None, stream: int, data: bytes) -> None:
        self._report(session, CallOutput(batch.number if batch else 0, stream, data))

    def _on_tail(self, session: int, group: WorkerGroup, number: int, stream: int, tail: bytes) -> None:
        if not group.is_muted:  # else the link is congested
            self._report(session, CallOutput(number, stream, b"", tail))

    def _on_end(self, session: int, batches: dict[int, Batch], batch: Batch, end: BatchEnd) -> None:
        batches.pop(batch.number, None)
        resources = self._sessions.get(session)
        if isinstance(end, Died) and end.how == FILES_CLEANED:  # the session's blobs may be gone too
            logging.getLogger("zlb").warning(
                "files of a running call were removed, as by a cleaner of old files"
            )
            self._report(session, FilesDeleted())
        elif (
            resources
            and resources.directory
            and _may_miss_files(batch, end)
            and was_deleted(resources.directory)
        ):
            logging.getLogger("zlb").warning("%s was deleted under a running call", resources.directory)
            self._report(session, FilesDeleted())
        elif isinstance(end, Returned):
            if resources and _has_files(end.results):
                _keep_outputs(resources, end.results)
            blob = None if isinstance(end.results, bytes) else end.results
            self._report(session, BatchEnded(batch.number, end.to_message(), batch.expired), blob)
        else:
            self._report(session, BatchEnded(batch.number, end, batch.expired))

    def _report(self, session: int, report: Reported, blob: Blob | None = None) -> None:
        self._reports.append((session, report, blob))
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
            session = self._sessions.get(number)
            if session and session.files and session.files.moved.questions and isinstance(report, BatchEnded):
                session.files.moved.on_ended(report.number)
        return self._peer.on_call_reports(now, reports)


def _may_miss_files(batch: Batch, end: BatchEnd) -> bool:
    """A call with files may even succeed without them, with a wrong result. Other successes need no system call."""
    if batch.files or batch.program.setup.files or not isinstance(end, Returned):
        return True
    return bool(end.failed or end.load_failed or end.store_failed)


def _has_files(results: bytes | Blob) -> bool:
    return results.startswith(OUTPUTS_MARK) if isinstance(results, bytes) else results.is_streamed


def _keep_outputs(session: _SessionResources, results: bytes | Blob) -> None:
    """Add the output files of a batch to the store, as they may become inputs."""
    if session.files is None or session.terms is None:
        return
    from zlb.workspace.outputs.made_files import list_made_files  # most sessions have none

    made = list_made_files(results, includes_large=not session.terms.are_outputs_pinned)
    session.files.keep_outputs(made)


def _update_blobs(
    session: _SessionResources, change: SmallBlob | BlobPiece | BlobNearby | ReleaseBlobs
) -> None:
    if isinstance(change, SmallBlob):
        session.blobs[change.blob] = Blob(change.data)
        if session.files:
            session.files.on_sent(change.blob)
    elif isinstance(change, ReleaseBlobs):
        for blob in change.blobs:
            if session.files:
                session.files.release(blob)
            session.blobs.pop(blob, None)
    else:
        confinement = session.group.confinement
        try:
            if isinstance(change, BlobNearby):
                if confinement:  # the location could be that of another program's data
                    raise PermissionError("a sandboxed session cannot take blobs from other processes")
                session.blobs[change.blob] = link_file_blob(change.location)
                return
            if not change.offset:
                session.blobs[change.blob] = _create_blob(session, change)
            if target := session.blobs.get(change.blob):
                if change.offset + len(change.data) > target.size:
                    raise OSError("a piece lies beyond the end of its blob")
                target.write(change.offset, change.data)
                if change.is_last and session.files:
                    session.files.on_sent(change.blob)
        except OSError as error:
            if session.files:
                session.files.release(change.blob)
            session.blobs.pop(change.blob, None)
            session.storage_error = str(error)
            if error.errno in FULL_DISK_ERRORS and not confinement:
                session.storage_error = clip(f"{error.strerror}: {explain_full()}")


def _create_blob(session: _SessionResources, first: BlobPiece) -> Blob:
    if session.files:
        return session.files.create_blob(first.blob, first.size)
    if session.group.confinement:
        return session.group.confinement.create_blob(first.size)
    return create_file_blob(first.size)
