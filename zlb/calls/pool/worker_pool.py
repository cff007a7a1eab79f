"""Runs batches of calls in worker processes, for a local `Grid` and for a peer alike.

A call may crash, hang, leak or print without end, and most calls take less time than it takes to wake a thread. A
thread per worker that sends one call and waits would be simple, but a worker would idle for two wake-ups per call, and
a blocked thread cannot enforce a timeout. So one thread polls all workers, and short batches are queued in busy
workers ahead of time, from where they can be taken back (see `worker/loop.py`).

```
 owner's thread                      the pool's thread                    worker processes
 submit ──────────► group.queue ──┐                                       ┌──────────────────────┐
 (local) call queue ── group.feed ┴─► _dispatch ── requests, tickets ───► │ running batch        │
 stop, close_group ─► flags ────────► _check ───── SIGINT, SIGKILL ─────► │ batches sent ahead   │
 on_end, on_output ◄─ _callbacks ◄─── _read ◄───── output, exit ───────── │                      │
                                            ◄──┬── replies ────────────── └──────────────────────┘
 collect ◄─── (direct groups, on a peer) ──────┘
```

One lock guards all state. `submit` and `collect` dispatch in the caller's thread, which saves a wake-up. Callbacks run
in the pool's thread without the lock, except those of direct groups. Nothing is unpickled here. A peer's loop needs
that lock too, so two further threads do the slow work without it: one deletes files, and one samples memory.

Each run has its own `WorkerGroup`, so no state leaks from one program to the next. A group runs at most `slots` batches
at once. How groups share the machine is not decided here, but by the `Capacity` of whoever submits.
"""

import errno
import logging
import os
import shutil
import threading
import time
from collections import deque
from collections.abc import Iterable
from functools import partial
from operator import attrgetter
from typing import Any

from zlb.calls.exchange.messages import CLEAN_UP_S
from zlb.calls.packing.call_batch import INTERRUPTED_END, Batch, BatchEnd
from zlb.calls.pool.device_holders import DeviceHolders
from zlb.calls.pool.freezer import Freezer
from zlb.calls.pool.helper_processes import has_foreign_helpers
from zlb.calls.pool.idle_workers import IdleWorkers
from zlb.calls.pool.replaced_files import explain_replacement
from zlb.calls.pool.worker_group import WorkerGroup
from zlb.calls.pool.worker_handle import WorkerHandle
from zlb.calls.pool.worker_launch import draw_run_name
from zlb.core.capacity import Capacity
from zlb.core.grid_errors import InstallFailed
from zlb.core.limits import GPU_WORKER_IDLE_NS, MS, PREFETCHED_CALL_NS_MAX, SECOND
from zlb.core.timers import NEVER
from zlb.drivers.account_locks import RETRY_NS
from zlb.drivers.lending import LendingPolicy
from zlb.drivers.step_thread import StepThread
from zlb.drivers.system.memory import memory_here
from zlb.drivers.system.workers import EXITED, REPLIES, STDERR, STDOUT
from zlb.drivers.system.workers.parent import ProcessEvents
from zlb.store.scratch import scratch_directory
from zlb.wire.call_batches import Died, NotRun, Recalled, RunSetup

KILL_NS = SECOND
"""A call that goes on for this long after an interrupt is killed with its process."""
HUNG_NS = 5 * SECOND
"""A worker that has not begun its call after this long is replaced if that call is interrupted."""
EXIT_NS = 3 * SECOND
"""For a worker's clean exit. With `REQUEST_STOP_NS`, it stays below the 30 s after which Kubernetes kills a peer."""
GATHER_NS = 400_000
"""While all workers have many tiny batches queued, replies gather for this long: a wake-up costs more than one call."""
OUTDATED_IDLE_NS = 2 * SECOND
UNRESTRICTED = LendingPolicy(nice=0)
CHECK_NS = 20 * MS
"""The period of checks while a batch is being interrupted. Otherwise it is a second."""
STOPPED_NS = 5 * SECOND
"""A peer that has not checked a busy worker for this long was stopped with it, or its machine was suspended."""
DISPATCH_WAIT_S = 2.0
"""Bounds the wait for the pool's thread, which a callback of the program may block."""
RECOVERY_S = 0.5
"""The pause after an unexpected error, so that a lasting one does not occupy a core."""

log = logging.getLogger("zlb")
_get_batches = attrgetter("batches")
_get_queue = attrgetter("queue")


class WorkerPool:
    """A pool of worker processes.

    They keep to the nice value and CPU share of `lending`, and end after `idle_ns` without work. They end sooner
    if their memory is needed, according to `capacity`, which the pool only reads.
    """

    def __init__(
        self,
        slots: int,
        lending: LendingPolicy = UNRESTRICTED,
        idle_ns: int = NEVER,
        capacity: Capacity | None = None,
    ) -> None:
        self.slots = slots
        self._nice = lending.nice
        self._share = lending.share
        self._keeps_gpus = lending.keeps_gpus
        self._idle_ns = idle_ns
        self._lock = threading.RLock()
        self._groups: dict[WorkerGroup, None] = {}
        self._workers: dict[WorkerHandle, WorkerGroup] = {}
        self._callbacks: deque[tuple[Any, ...]] = deque()
        """Functions with their arguments, to be called in order and without the lock."""
        self._freezer = Freezer(lending.share)
        self._device_holders = DeviceHolders()
        self._idle_workers = IdleWorkers(capacity or Capacity(slots))
        self._has_idle_gpus = False
        """Whether the last check has let a worker keep its GPUs beyond `GPU_WORKER_IDLE_NS`."""
        self._check_at = NEVER
        self._checked_at = 0
        self._closing = False
        self._events = ProcessEvents()
        self.wake = self._events.wake
        self.collect_descriptor = self._events.diverted_descriptor
        """Call `collect` when this is readable. If it is None, the pool's thread reads all replies."""
        self.cleaner = StepThread("zlb-cleaner", "cannot delete the files of calls")
        self._sampler = StepThread("zlb-memory", "cannot measure the memory of a call")
        self._thread = threading.Thread(target=self._watch, name="zlb-workers", daemon=True)
        self._thread.start()

    def submit(self, group: WorkerGroup, batches: Iterable[Batch]) -> None:
        with self._lock:
            self._groups[group] = None
            group.queue.extend(batches)
            self._dispatch()
        if self._callbacks:
            self.wake()

    def prepare(self, group: WorkerGroup, setup: RunSetup) -> None:
        """Begin to prepare a group's software before it has batches. Otherwise its first batch does that."""
        with self._lock:
            self._groups[group] = None
            if not explain_replacement():  # else no module can be imported, and its batches say so
                group.prepare_software(setup, self.wake)

    def collect(self) -> int:
        """End the batches that workers of direct groups have answered. Return how many ns the next call can wait."""
        slack_ns = 0
        try:
            with self._lock:
                self._read_direct()
                if any(map(_get_batches, self._workers)) or any(map(_get_queue, self._groups)):
                    self._dispatch()
                    slack_ns = min(map(WorkerHandle.estimate_slack_ns, self._list_busy()), default=0)
        except Exception:  # noqa: BLE001 - logged there
            self._restart_workers()
        if self._callbacks:
            self.wake()
        return slack_ns

    def wait_for_dispatch(self) -> None:
        """Wait until the pool's thread has filled the free slots."""
        done = threading.Event()

        def dispatch() -> None:
            with self._lock:
                self._dispatch()
            done.set()

        if threading.current_thread() is not self._thread and not self._closing:
            self._callbacks.append((dispatch,))
            self.wake()
            done.wait(DISPATCH_WAIT_S)

    def stop(self, group: WorkerGroup, batches: Iterable[Batch], running: bool = True) -> None:
        """End batches that have not started as `Recalled`. With `running`, interrupt the others."""
        unwanted = set(batches)
        with self._lock:
            for worker in group.workers:
                if not unwanted.isdisjoint(worker.batches):
                    group.queue.extendleft(worker.take_back())
                    if running and self._is_hung(worker, group):
                        self._kill(worker)
            for queue in group.queue, group.deferred:
                for batch in [batch for batch in queue if batch in unwanted]:
                    queue.remove(batch)
                    self._end(batch, Recalled())
            for batch in unwanted:
                batch.stopped |= running
            self._check_at = 0
        self.wake()

    def _is_hung(self, worker: WorkerHandle, group: WorkerGroup) -> bool:
        """After `take_back`: return whether it has left even its first batch untouched for long."""
        could_begin = worker.is_ready and not group.suspended_at
        return could_begin and not worker.batches and time.monotonic_ns() - worker.since >= HUNG_NS

    def mute(self, group: WorkerGroup, is_muted: bool) -> None:
        """Pause or resume reading a group's output. Meanwhile its calls block when they print."""
        with self._lock:
            group.is_muted = is_muted
            for worker in group.workers:
                (self._events.ignore if is_muted else self._events.watch)(worker, STDOUT, STDERR)
        self.wake()

    def suspend(self, group: WorkerGroup, is_suspended: bool) -> None:
        """Freeze or thaw a group's workers. The time between does not count towards timeouts."""
        with self._lock:
            now = time.monotonic_ns()
            if is_suspended:
                group.suspended_at = group.suspended_at or now
            elif group.suspended_at:
                for worker in group.workers:
                    worker.since = min(now, worker.since + now - group.suspended_at)
                group.suspended_at = 0
            self._check_by(0)

    def pause(self, is_paused: bool) -> None:
        """Freeze or thaw idle workers and what calls have left behind. See `Freezer`."""
        with self._lock:
            self._freezer.is_paused = is_paused
            self._check_by(0)

    def close_group(self, group: WorkerGroup) -> None:
        """End its workers and remove its files. Commands that are being stopped already may finish their traps."""
        with self._lock:
            group.is_closed = True
            for worker in group.workers:
                if not worker.is_cleaning_up:
                    self._retire(worker)
            self._check_at = 0
        self.wake()

    def list_running(self, group: WorkerGroup) -> list[int]:
        """Return `Batch.number` of what its workers are running. Their set-up does not count."""
        with self._lock:
            return [
                worker.batches[0].number for worker in group.workers if worker.batches and worker.is_ready
            ]

    def pids(self) -> list[int]:
        with self._lock:
            return [worker.pid for worker in self._workers]

    def list_descendants(self) -> list[int]:
        """Return its workers and all that they have started, also what has outlived them."""
        with self._lock:
            return self._freezer.list_pids(self._workers)

    def close(self) -> None:
        """Close all groups and wait for that. Idle workers get `EXIT_NS` to exit by themselves."""
        with self._lock:
            self._closing = True
            for group in self._groups:
                self.close_group(group)
        self.wake()
        if threading.current_thread() is not self._thread:
            self._thread.join()

    # -- starting batches

    def _dispatch(self) -> None:
        for group in list(self._groups):
            if self._fill_slots(group) and (group.queue or not group.is_direct):
                self._send_ahead(group)
            group.release_idle_cores()
            if group.deferred:  # other processes do not say when they leave a GPU
                self._check_by(time.monotonic_ns() + RETRY_NS)
        for worker in self._workers:
            if worker.unsent:
                worker.flush()
                self._events.watch(worker, REPLIES)
                if worker.unsent:
                    self._check_by(time.monotonic_ns() + MS)

    def _fill_slots(self, group: WorkerGroup) -> bool:
        """Use the group's free slots. Return False if no further batch can be waiting."""
        while not group.is_closed and group.count_busy() < self.slots:
            if group.deferred and not group.queue:
                group.assign_devices()
            batch = group.queue.popleft() if group.queue else group.feed(0) or self._steal(group)
            if batch is None:
                return False
            if not self._start(group, batch):
                break
        return not group.is_closed

    def _start(self, group: WorkerGroup, batch: Batch) -> bool:
        """Start or fail a batch. Return False if it has gone back to the queue."""
        may_not_fit = batch.gpus or batch.labels
        if may_not_fit and group.capacity and not batch.devices:
            if why := group.explain_misfit(batch.resources):
                self._end(batch, NotRun(why))
                return True
            if batch.gpus:
                group.deferred.append(batch)
                return True
        if not (group.take_cores(batch) and group.take_room(batch)):
            group.queue.appendleft(batch)
            self._check_by(time.monotonic_ns() + RETRY_NS)
            return False
        if batch.gpus and not self._lock_devices(group, batch):
            return True
        try:
            worker = self._find_worker(group, batch)
        except InstallFailed as error:
            error.__traceback__ = None  # it is raised again for each batch
            self._end(batch, NotRun(str(error)))
            return True
        except Exception as error:  # noqa: BLE001 - the batch has left its queue, so it must end or go back
            if not group.count_busy():
                why = getattr(error, "strerror", None) or repr(error)
                self._end(batch, NotRun(f"no process could be started: {why}"))
                return True
            worker = None  # until a busy one is free
        if worker is None or not group.acquire(worker, batch):
            group.queue.appendleft(batch)
            self._check_by(time.monotonic_ns() + SECOND)
            return False
        self._give(worker, batch)
        if batch.memory or self._has_idle_gpus:
            self._check_by(0)
        self._check_by(worker.since + min(batch.timeout_ns or SECOND, SECOND) if self._share == 1 else 0)
        return True

    def _lock_devices(self, group: WorkerGroup, batch: Batch) -> bool:
        """Return whether the batch has its GPUs. If another process was faster, it is given others."""
        self._check_by(time.monotonic_ns() + SECOND)  # which unlocks them, unless a worker is on them by then
        if group.device_locks is None or self._device_holders.claim(group.device_locks, batch):
            return True
        self._device_holders.release_unused(self._workers)
        if group.capacity:
            batch.devices = ()
            group.deferred.appendleft(batch)
        else:
            self._end(batch, Recalled())  # its submitter places it again
        return False

    def _steal(self, group: WorkerGroup) -> Batch | None:
        for worker in group.workers:
            if len(worker.batches) > 1 and worker.batches[0].cost_ns > MS:
                group.queue.extendleft(worker.take_back())
                break
        return group.queue.popleft() if group.queue else None

    def _find_worker(self, group: WorkerGroup, batch: Batch) -> WorkerHandle | None:
        """Return an idle or new worker; None while the interpreter is being prepared, or its GPUs are in use."""
        setup = batch.program.setup
        for worker in group.workers:
            if not (worker.batches or worker.is_retired) and worker.suits(batch):
                if not (batch.gpus and has_foreign_helpers(worker.pid)):
                    return worker
                self._retire(worker)  # what its last call has left running may use the device
        if why := explain_replacement():
            if group.on_replaced is None:
                raise OSError(errno.ESTALE, why)
            if not group.count_busy():
                group.on_replaced()
            return None
        if batch.gpus and not self._vacate_devices(group, batch):
            return None
        self._prepare_run(group, setup)
        if group.is_preparing:
            return None
        python, variables = group.environment.plan_worker() if group.environment else ("", {})
        variables = variables | group.assign_variables(batch)
        arguments = python, setup, group.scratch, self.slots, batch.cores, self._nice
        if group.confinement is None:
            worker = WorkerHandle(*arguments, variables, group.submitter, group.early_worker, group.inherited)
            worker.gpus = batch.gpus
            worker.devices = batch.devices
        else:
            worker = group.confinement.start_worker(
                group.environment.paths if group.environment else (), *arguments, variables
            )
        worker.serves_requests = group.serves_requests
        worker.replacements = group.replacements
        self._workers[worker] = group
        self._check_by(0)  # an idle one may have to make room, and a sandbox's limits are polled from now on
        group.workers.append(worker)
        if group.is_direct:
            self._events.divert(worker)
        self._events.watch(worker, REPLIES, EXITED)
        self.mute(group, group.is_muted)
        return worker

    def _prepare_run(self, group: WorkerGroup, setup: RunSetup) -> None:
        """Make its scratch directory, and begin to install what it requires, unless that is done."""
        if not group.scratch:
            name = group.early_worker.run_name if group.early_worker else draw_run_name()
            scratch = os.path.join(scratch_directory(), name)
            os.mkdir(scratch, 0o700)
            group.scratch = scratch
        group.link_store(bool(setup.files))
        group.prepare_software(setup, self.wake)

    def _vacate_devices(self, group: WorkerGroup, batch: Batch) -> bool:
        """Return whether a new worker may use the GPUs of a batch. If not, end the idle workers that have them."""
        holders = self._device_holders.list_in_the_way(batch, self._workers)
        for worker in holders:
            if worker in self._workers and not (worker.batches or worker.is_retired):
                self._retire(worker)
        now = time.monotonic_ns()
        group.awaits_exit_since = min(group.awaits_exit_since, now) if holders else NEVER
        if holders:
            self._check_by(now + CHECK_NS)
        return not holders

    def _send_ahead(self, group: WorkerGroup) -> None:
        """Queue short batches in busy workers, which then never wait for this process."""
        now = time.monotonic_ns()
        workers = [worker for worker in group.workers if worker.is_on_time(now)]
        turns = deque(workers)
        while turns:
            if not (worker := turns.popleft()).has_room():
                continue
            batch = group.queue.popleft() if group.queue else group.feed(PREFETCHED_CALL_NS_MAX)
            if batch is None:
                break
            if not (
                0 < batch.cost_ns <= PREFETCHED_CALL_NS_MAX and worker.suits(batch) and group.take_room(batch)
            ):
                group.queue.appendleft(batch)
                break
            self._give(worker, batch)
            turns.append(worker)
        for worker in workers:
            if len(worker.batches) > 1:
                self._check_by(worker.overdue_at)

    def _give(self, worker: WorkerHandle, batch: Batch) -> None:
        if batch.stopped:
            self._end(batch, Recalled())
            return
        try:
            worker.add(batch)
        except OSError as error:
            self._end(batch, NotRun(f"its data could not be stored in the temporary directory: {error}"))
        except MemoryError:
            self._end(batch, NotRun("there was no memory to pass its data to a worker"))

    # -- watching workers

    def _watch(self) -> None:
        while not self._closing or self._groups:
            try:
                self._handle_events()
            except BaseException:  # noqa: BLE001 - logged there
                self._restart_workers()
                time.sleep(RECOVERY_S)
        self._device_holders.release_all()
        self._freezer.close()
        self._events.close()
        self._sampler.join()
        self.cleaner.join()

    def _restart_workers(self) -> None:
        log.exception("restarting the worker processes after an unexpected error")
        with self._lock:
            for worker in self._workers:
                self._events.ignore(worker, REPLIES)
                self._kill(worker)
            self._check_by(0)

    def _handle_events(self) -> None:
        wait_ns = max(0, self._check_at - time.monotonic_ns())
        ready = self._events.wait(-(-wait_ns // MS) if wait_ns <= SECOND else None)
        with self._lock:
            for worker, events in ready.items():
                assert isinstance(worker, WorkerHandle)
                self._read(worker, events)
            if (now := time.monotonic_ns()) >= self._check_at:
                self._read_direct()  # a batch must not time out because the owner is late
                self._check(now)
        if self._callbacks:
            self._call_back()
        with self._lock:
            self._dispatch()
            busy = self._list_busy()
            should_gather = bool(busy) and all(map(WorkerHandle.has_long_queue, busy))
        if self._callbacks:
            self._call_back()
        if should_gather:
            time.sleep(GATHER_NS / SECOND)

    def _list_busy(self) -> list[WorkerHandle]:
        return list(filter(_get_batches, self._workers))

    def _call_back(self) -> None:
        while self._callbacks:
            function, *arguments = self._callbacks.popleft()
            try:
                function(*arguments)
            except BaseException:
                log.exception("a callback of the worker pool failed")

    def _end(self, batch: Batch, how: BatchEnd) -> None:
        self._callbacks.append((batch.end, how))

    def _read_direct(self) -> None:
        for worker in self._events.list_replying():
            assert isinstance(worker, WorkerHandle)
            self._read(worker, [])

    def _read(self, worker: WorkerHandle, events: list[int]) -> None:
        # A worker replies only once its output was read. So after the replies, any output is the running batch's.
        if not worker.read_replies(Batch.end if self._workers[worker].is_direct else self._end):
            self._events.ignore(worker, REPLIES)
            if not worker.is_exiting:
                self._kill(worker)
        if worker.declined:
            self._workers[worker].take_declined(worker)
        for stream in (STDOUT, STDERR):
            if stream in events or EXITED in events:
                self._read_output(worker, stream)
        if EXITED in events:
            self._on_exit(worker)
        elif worker.is_retired and not worker.batches:
            self._retire(worker)

    def _read_output(self, worker: WorkerHandle, stream: int) -> None:
        data = worker.read_output(stream)
        if data is None:
            self._events.ignore(worker, stream)
        elif data:
            batch = worker.batches[0] if worker.batches else None
            if batch is not None:
                batch.keep_output(data)
            if (group := self._workers[worker]).is_direct:
                group.on_output(batch, stream, data)
            else:
                self._callbacks.append((group.on_output, batch, stream, data))

    def _on_exit(self, worker: WorkerHandle) -> None:
        group = self._workers.pop(worker)
        group.workers.remove(worker)
        group.setup_ns = max(group.setup_ns, worker.setup_ns)
        if worker.answered:  # else workers may be unable to start at all, which must not repeat for ever
            group.queue.extendleft(worker.take_back())
        self._events.ignore(worker, REPLIES, STDOUT, STDERR, EXITED)
        died = Died(*worker.reap(), memory_here())
        if worker.helpers:
            self._device_holders.on_exit(worker)
        self.cleaner.submit(partial(worker.remove_files, worker.batches[0].ticket if worker.batches else 0))
        worker.end_excess(self._end)
        if worker.batches:
            worker.batches[0].started_at = worker.since
            worker.batches[0].ran_ns = time.monotonic_ns() - worker.since
        while worker.batches:
            self._end(worker.batches.popleft(), INTERRUPTED_END if group.is_closed else died)
        if group.on_exit:
            self._callbacks.append((group.on_exit,))
        self._check_at = 0

    def _retire(self, worker: WorkerHandle) -> None:
        """End a worker: in order if it is idle, so that the files which its calls have left open are complete."""
        if worker.is_exiting:
            return
        if not worker.may_hold_data:
            self._kill(worker)
            return
        worker.is_retired = True
        worker.ask_to_exit(time.monotonic_ns() + EXIT_NS)
        self._check_by(worker.kill_at)

    def _kill(self, worker: WorkerHandle) -> None:
        worker.is_retired = True
        worker.kill()

    def _check_by(self, at: int) -> None:
        if at < self._check_at:
            self._check_at = at
            if threading.current_thread() is not self._thread:
                self.wake()

    def _check(self, now: int) -> None:
        self._check_at = NEVER
        checked_at = self._checked_at
        self._checked_at = now
        self._has_idle_gpus = False
        for worker, group in self._workers.items():
            unseen_ns = now - max(checked_at, worker.since)
            # Not in a program's own pool, whose thread the program may hold up while the workers go on.
            if unseen_ns > STOPPED_NS and group.is_direct and not group.suspended_at:
                worker.since += unseen_ns
            self._check_by(min(self._check_worker(now, worker, group), now + SECOND))
            self._check_by(worker.enforce_memory(now))
        if self._device_holders.release_unused(self._workers):
            self._check_by(now + RETRY_NS)
        self._check_by(self._freezer.update(now, self._workers))
        if victim := self._freezer.choose_victim(now):
            self._kill(victim)
        self._free_memory(now)
        for confinement in {group.confinement for group in self._workers.values() if group.confinement}:
            self._check_by(confinement.enforce(now))
        for group in list(self._groups):
            if group.is_closed and not group.workers:
                del self._groups[group]
                group.release_idle_cores()
                group.queue += group.deferred
                group.deferred.clear()
                while group.queue:
                    self._end(group.queue.popleft(), INTERRUPTED_END)
                if group.environment is not None:
                    group.environment.close()
                if group.scratch:
                    self.cleaner.submit(partial(shutil.rmtree, group.scratch, True))
            elif (reason := group.explain_wait(now)) != group.wait_reason:
                group.wait_reason = reason
                if group.on_wait:
                    self._callbacks.append((group.on_wait, reason))

    def _free_memory(self, now: int) -> None:
        for group in self._groups:
            if group.capacity:
                group.release_idle(group.capacity)
        # A worker for which a batch is waiting would be started again at once.
        workers = [
            worker
            for worker, group in self._workers.items()
            if not (group.serves_requests or group.is_waiting_for(worker))
        ]
        if victim := self._idle_workers.choose_victim(now, workers):
            self._retire(victim)
        self._check_by(self._idle_workers.poll_at)

    def _check_idle(self, now: int, worker: WorkerHandle, group: WorkerGroup) -> None:
        if group.is_closed:  # `close_group` has spared it for a command that has ended by itself since
            self._retire(worker)
            return
        if group.serves_requests:
            return
        idle_ns = now - worker.since
        # Not at once: a map from before a module's reload may still alternate with newer calls.
        is_outdated = any(map(worker.is_outdated_by, group.workers))
        if idle_ns >= (OUTDATED_IDLE_NS if is_outdated else self._idle_ns):
            self._retire(worker)
        elif worker.gpus and idle_ns >= GPU_WORKER_IDLE_NS:
            if self._may_keep_gpus(worker, group):
                self._has_idle_gpus = True
            else:
                self._retire(worker)

    def _may_keep_gpus(self, worker: WorkerHandle, group: WorkerGroup) -> bool:
        """Return whether nobody else may need an idle worker's GPUs. `_vacate_devices` serves this pool's GPU calls."""
        if not self._keeps_gpus or self._freezer.is_paused:
            return False
        if any(not other.gpus for other in self._list_busy()):  # such a call sees all devices
            return False
        return group.device_locks is not None and not group.device_locks.is_wanted(worker.devices)

    def _check_setup(self, now: int, worker: WorkerHandle, group: WorkerGroup) -> None:
        """Let an initializer outlast the cancelling of its first call, or impatient callers would never get a worker.

        It may also hang. So it gets twice as long as any earlier set-up of the run, finished or not.
        """
        if not (worker.batches[0].stopped or worker.has_withdrawn):
            return
        if now - worker.since >= 2 * group.setup_ns:
            group.setup_ns = now - worker.since
            worker.batches[0].stopped = True
        elif not worker.has_withdrawn and (withdrawn := worker.withdraw()):
            self._end(withdrawn, Recalled())

    def _check_worker(self, now: int, worker: WorkerHandle, group: WorkerGroup) -> int:
        """Enforce time limits. Return when to check again."""
        group.setup_ns = max(group.setup_ns, worker.setup_ns)
        if len(worker.batches) > 1 and (now >= worker.overdue_at or worker.batches[0].stopped):
            group.queue.extendleft(worker.take_back())
        if worker.is_exiting:
            if now < worker.kill_at:
                return worker.kill_at
            worker.is_exiting = False
            self._kill(worker)
            log.warning("a worker was killed, because its exit took over %d s", EXIT_NS // SECOND)
        if not worker.batches:
            self._check_idle(now, worker, group)
            return NEVER
        if len(worker.batches) > 1:  # a signal might hit the wrong one
            return now + CHECK_NS if now >= worker.overdue_at else worker.overdue_at
        if not worker.is_ready and not worker.is_retired:
            self._check_setup(now, worker, group)
        batch = worker.batches[0]
        if batch.measures_memory:
            worker.sample_memory(now, self._sampler, len(self._workers))
        began = worker.since if worker.is_ready else now + CHECK_NS  # the set-up does not count
        expires_at = began + batch.timeout_ns if batch.timeout_ns and not group.suspended_at else NEVER
        if now >= expires_at and not batch.stopped:
            batch.expired = batch.stopped = True
        if not batch.stopped:
            return expires_at
        clean_up_ns = CLEAN_UP_S * SECOND if worker.is_cleaning_up else 0
        worker.kill_at = min(worker.kill_at, now + clean_up_ns + KILL_NS)
        if now >= worker.kill_at:
            self._retire(worker)
        else:
            worker.is_retired = (
                True  # the signal also hits its helper processes, and may leave any state behind
            )
            worker.interrupt()  # repeatedly, because a worker ignores it before the call begins
        return now + CHECK_NS
