"""The part of a `WorkerPool` that belongs to one run of one program."""

import logging
import os
import socket
import sys
import threading
from collections import deque
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from operator import attrgetter
from typing import TYPE_CHECKING

from zlb.calls.exchange.host_variables import AT_HOME_VARIABLE, LABELS_VARIABLE, SEED_VARIABLE, WORKER_SEED
from zlb.calls.packing.call_batch import Batch, NextBatch
from zlb.calls.pool.worker_handle import WorkerHandle
from zlb.calls.pool.worker_launch import EarlyWorker
from zlb.core.capacity import ONE_SLOT, Capacity, Needs
from zlb.core.devices import GPUS_TAKEN, DeviceAccount
from zlb.core.labels import list_name_labels
from zlb.core.limits import SECOND
from zlb.core.timers import NEVER
from zlb.drivers.account_locks import CoreLocks, DeviceLocks
from zlb.drivers.system.gpus import Gpus, find_gpus
from zlb.protocols.calls.admission import find_needs
from zlb.protocols.calls.attempts import choose_slots_percent
from zlb.store.place import SPACE_LINK, find_space
from zlb.wire.call_batches import INSTALLING, RunSetup

if TYPE_CHECKING:
    from zlb.calls.pool.confinement import Confinement
    from zlb.calls.pool.environments import RunEnvironment
    from zlb.calls.pool.local_room import LocalRoom
    from zlb.calls.pool.submitter_environment import SubmitterEnvironment
    from zlb.software.supply import SubmitterLink

SLOW_START_NS = 5 * SECOND
CORES_TAKEN = "its cores are in use by other detached jobs"
_get_batches = attrgetter("batches")


@dataclass(eq=False)
class WorkerGroup:
    """The workers and waiting batches of one run."""

    on_output: Callable[[Batch | None, int, bytes], None] = lambda batch, stream, data: None
    on_wait: Callable[[str], None] | None = None
    """Told why batches cannot start, and an empty text when they can again."""
    feed: NextBatch = lambda ahead_ns: None
    """Asked for batches when `queue` is empty."""
    capacity: Capacity | None = None
    """The account of a local grid, from which each busy worker acquires. On a peer, batches arrive with their share."""
    is_direct: bool = False
    """The pool's owner reads its replies with `collect`, which saves a thread switch per call. To stay in order, its
    output and results are passed on under the pool's lock, so their callbacks must not block. A direct
    group has no `feed`."""
    confinement: Confinement | None = None
    """Set if its workers run in a sandbox."""
    needed_python: str = ""
    """The minor version that has made its pickles; empty if any will do."""
    on_replaced: Callable[[], None] | None = None
    """If set, batches do not fail after an upgrade of zlb. They wait, and this is called when none is running."""
    submitter: SubmitterEnvironment | None = None
    """Set on the submitter's own peer, and in a runner that has another interpreter than its submitter."""
    inherited: Mapping[str, str] | None = None
    """Without a `submitter`: the environment of its workers, if this process's may change."""
    is_at_home: bool = False
    """Whether it runs on its submitter's machine: locally, or on that peer."""
    peer_labels: tuple[str, ...] = ()
    serves_requests: bool = False
    """Whether its workers are those of `--tasks`. They see all of `gpus`, and never end for being idle or large."""
    on_exit: Callable[[], None] | None = None
    """Called after one of its workers has ended."""
    suspended_at: int = 0
    """Since when its workers are frozen; 0 if they are not."""
    is_muted: bool = False
    is_closed: bool = False
    queue: deque[Batch] = field(default_factory=deque)
    deferred: deque[Batch] = field(default_factory=deque)
    """The batches of a local grid that wait for GPUs, in order. Other batches overtake them."""
    gpus: Gpus | None = None
    """A local grid looks for them when a call first asks for one."""
    device_locks: DeviceLocks | None = None
    """Set together with `gpus`."""
    core_locks: CoreLocks | None = None
    """Set for a detached job on this machine's own cores. It has one core for each that its busy workers use."""
    awaits_exit_since: int = NEVER
    """Since when the next batch waits for earlier processes to leave its GPUs."""
    workers: list[WorkerHandle] = field(default_factory=list)
    early_worker: EarlyWorker | None = None
    scratch: str = ""
    key: bytes = b""
    """On a peer: the submitter's, which names its space in the store."""
    environment: RunEnvironment | None = None
    link: SubmitterLink | None = None
    """Set if the submitter, or a detached job, supplies its software."""
    warn: Callable[[str], None] = logging.getLogger("zlb").warning
    """Tells the user about the run's software, even without a `link`."""
    wait_reason: str = ""
    setup_ns: int = 0
    """The longest time that one of its workers has spent on its set-up, whether or not that has ended."""
    replacements: int = 0
    """How often a new `RunSetup.revision` has needed new workers."""
    _replaced_for: int = -1
    """The latest of those revisions."""
    _alternates: bool = False
    """Whether an earlier revision has followed a later one, as when two maps with different settings take turns."""
    _held: dict[WorkerHandle, Needs] = field(default_factory=dict)
    _room: LocalRoom | None = None
    _lacks_cores: bool = False
    """Whether the last call of `take_cores` has found too few."""
    _finding_gpus: threading.Lock = field(default_factory=threading.Lock)

    @property
    def is_preparing(self) -> bool:
        return self.environment is not None and not self.environment.python.done()

    @property
    def other_python(self) -> str:
        """The version to look for. It is empty if that of `submitter`, or else of this process, will do."""
        present = self.submitter.python_version if self.submitter else "{}.{}".format(*sys.version_info)
        return "" if self.needed_python == present else self.needed_python

    def prepare_software(self, setup: RunSetup, on_done: Callable[[], None]) -> None:
        """Begin to find or install what the run requires, unless it has an `environment` or needs none."""
        self.replace_missing_installation()
        if self.environment is not None or not (setup.has_software or self.other_python):
            return
        from zlb.calls.pool.environments import RunEnvironment

        self.environment = RunEnvironment(
            setup.requirements.splitlines(),
            self.other_python,
            self.confinement.sandbox if self.confinement else None,
            self.submitter,
            setup.package_origin,
            self.link,
            self.warn,
            self.is_at_home,
        )
        self.environment.python.add_done_callback(lambda _: on_done())

    def replace_missing_installation(self) -> None:
        if self.submitter and (warning := self.submitter.explain_missing(needs_zlb=False)):
            logging.getLogger("zlb").warning("%s", warning)
            self.submitter = self.submitter.use_present_installation()
            if self.environment:  # it was built on the former one
                self.environment.close()
                self.environment = None

    def link_store(self, has_files: bool) -> None:
        """Show unconfined workers their submitter's space, and its directory for unpacked trees, in `scratch`."""
        if self.confinement:
            return
        with suppress(OSError):  # the link exists, or Windows allows none: workers then do without
            os.symlink(find_space(self.key), os.path.join(self.scratch, SPACE_LINK))
        if has_files:
            from zlb.store.place import TREES
            from zlb.store.space import Space

            with suppress(OSError):
                os.symlink(Space(self.key).open_trees(), os.path.join(self.scratch, TREES))

    def assign_variables(self, batch: Batch) -> dict[str, str]:
        """Return what a worker for this batch is told through its environment. A sandbox passes on only a few."""
        variables = {}
        if batch.gpus and self.gpus:
            variables = self.gpus.make_environment(batch.devices)
        elif self.serves_requests and self.gpus:
            variables = self.gpus.show_only_these()
        if not self.serves_requests:  # which parse outside input, and so need a secret seed
            setup = batch.program.setup
            variables[SEED_VARIABLE] = setup.hash_seed or ("0" if setup.fixes_hashes else WORKER_SEED)
        if self.is_at_home:
            variables[AT_HOME_VARIABLE] = "1"
        if self.peer_labels:
            variables[LABELS_VARIABLE] = ",".join(self.peer_labels)
        return variables

    def take_declined(self, worker: WorkerHandle) -> None:
        """Queue the batches again for which a worker holds the wrong state, and give it no more of those.

        It makes room for its successor, unless its revision is likely to come again.
        """
        while worker.declined:
            batch = worker.declined.pop()
            self.queue.appendleft(batch)
            revision = batch.program.setup.revision
            self.replacements += revision != self._replaced_for
            self._replaced_for = revision
            self._alternates |= revision < worker.revision
            worker.is_retired |= revision == worker.revision  # its set-up for that one has failed halfway
        worker.is_pinned = True
        worker.is_retired |= not self._alternates

    def is_waiting_for(self, worker: WorkerHandle) -> bool:
        """Return whether this worker is idle, and could take the next batch."""
        return bool(self.queue) and not worker.batches and worker.suits(self.queue[0])

    def count_busy(self) -> int:
        return sum(map(bool, map(_get_batches, self.workers)))

    def explain_misfit(self, needs: Needs) -> str:
        """Return why a local grid can never run such a call; empty if it can. For any thread."""
        capacity = self.capacity
        assert capacity is not None
        if needs.gpus and self.gpus is None:
            with self._finding_gpus:
                if self.gpus is None:
                    gpus = find_gpus()
                    self.device_locks = DeviceLocks(gpus)
                    capacity.devices = DeviceAccount(gpus.names, self.device_locks.is_available)
                    self.gpus = gpus
        if needs.labels and not capacity.labels:
            capacity.labels = list_name_labels(socket.gethostname())
        why = capacity.explain_misfit(needs)
        return why and f"it does not fit this grid: {why}"

    def assign_devices(self) -> None:
        """Move the first deferred batch to the empty `queue` if its GPUs are free. None can take them before it."""
        assert self.capacity is not None
        self.release_idle(self.capacity)
        batch = self.deferred[0]
        batch.devices = self.capacity.devices.choose(batch.gpus)
        if batch.devices:
            self.queue.append(self.deferred.popleft())

    def take_cores(self, batch: Batch) -> bool:
        """Return whether a batch may start, as far as other detached jobs are concerned."""
        if self.core_locks is None:
            return True
        if batch.is_paused:  # it has been waiting since before the pause
            self._lacks_cores = False
            return False
        needed = self._count_busy_cores() + (batch.cores or 1)
        self._lacks_cores = not self.core_locks.extend_to(needed, batch.program.setup.depth)
        return not self._lacks_cores

    def take_room(self, batch: Batch) -> bool:
        """Return whether a batch may start, as far as the disk is concerned. On a peer, it has its room already."""
        if self.capacity is None or not (batch.files or batch.program.setup.files):
            return True
        if self._room is None:
            from zlb.calls.pool.local_room import LocalRoom

            self._room = LocalRoom()
        return self._room.reserve(batch, is_alone=not self.count_busy())

    def release_idle_cores(self) -> None:
        if self.core_locks is not None:
            self.core_locks.reduce_to(self._count_busy_cores())

    def _count_busy_cores(self) -> int:
        return sum(worker.batches[0].cores or 1 for worker in self.workers if worker.batches)

    def release_idle(self, capacity: Capacity) -> None:
        for idle in [other for other in self._held if not other.batches]:
            capacity.release(self, self._held.pop(idle))

    def acquire(self, worker: WorkerHandle, batch: Batch) -> bool:
        """Return whether an idle worker may start this batch. It holds its share until another needs that."""
        if (capacity := self.capacity) is None:
            return True
        needs = ONE_SLOT
        if batch.cores or batch.memory or batch.history or batch.gpus:
            percent = choose_slots_percent(batch.history, not batch.retries_left)
            needs = find_needs(capacity.slots, batch.cores, percent, batch.memory)
            if batch.gpus:
                needs = needs._replace(gpus=batch.gpus, devices=batch.devices)
        elif self._held.get(worker) is ONE_SLOT:  # from its last batch
            return True
        self.release_idle(capacity)
        if is_granted := capacity.acquire(self, needs):
            self._held[worker] = needs
        return is_granted

    def _is_locked_out(self) -> bool:
        """Return whether it has no GPU, and its next batch waits for those that other processes have."""
        if not self.deferred or any(worker.gpus and worker.batches for worker in self.workers):
            return False
        assert self.capacity is not None
        return self.capacity.devices.is_taken_elsewhere(self.deferred[0].gpus)

    def explain_wait(self, now: int) -> str:
        if self.is_preparing and self.queue:
            return INSTALLING
        if self.queue and self._lacks_cores and not self.count_busy():
            return CORES_TAKEN
        if self.queue and self._room and (reason := self._room.explain_wait()):
            return reason
        if self._is_locked_out():
            return GPUS_TAKEN
        if self.queue and now - self.awaits_exit_since > SLOW_START_NS:
            return "a process of an earlier call has not left its GPU yet"
        starting = (worker for worker in self.workers if worker.batches and not worker.is_ready)
        if not self.suspended_at and any(now - worker.since > SLOW_START_NS for worker in starting):
            return "a worker process is still being set up"
        return ""
