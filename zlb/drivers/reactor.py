"""Drives one node in one poll loop: takes in messages and finished runs, calls `on_tick` in time, performs effects."""

import threading
import time
from collections import deque
from collections.abc import Callable, Sequence
from types import UnionType
from typing import TYPE_CHECKING, Any, Final, cast

from zlb.core.effects import Effect, Emit, HangUp, Link, Multicast, Persist, Publish, Run, Send, Stop
from zlb.core.events import Event, Stopped
from zlb.core.limits import MS, SHUTDOWN_NS_MAX
from zlb.core.node import GuardedNode, Node
from zlb.core.timers import NEVER
from zlb.core.work import Record
from zlb.drivers.run_executor import RunExecutor
from zlb.drivers.system.signals import limit_poll
from zlb.drivers.system.sockets import POLLIN, Poller
from zlb.drivers.system.wakeup import Wakeup
from zlb.green_threads import refuse_eventlet

if TYPE_CHECKING:
    from zlb.drivers.bus.bus import Bus

POLL_MS_MAX = 60_000
Step = Callable[[int], list[Effect]]


class NoBus:
    """Stands in for the bus of a node without links: a search on one machine opens no sockets."""

    listen = publish_endpoint = None

    def __init__(self) -> None:
        self.poller = Poller()

    def deadline(self) -> int:
        """Return the time in ns at which to call `resume`: never."""
        return NEVER

    def resume(self, now: int) -> tuple[()]:
        """Return no messages."""
        return ()

    def close(self) -> None:
        """Do nothing."""


class Reactor:
    """Runs `node` over `bus`, if it has one, until it emits `Stopped`, or for `shutdown_ns` after `stop`.

    `on_event` gets every event the node emits, in this thread; `workers` performs runs; `save` makes records durable
    before it returns. Records of all that came in at once are saved at once: what follows the first of them in the
    effects, also of later steps, waits until then.

    The constructor connects the three: a `GuardedNode` gets the roles that the bus has verified, `workers` wake the
    loop when a run ends, and unless `yields` is false, a flood of messages cannot take their CPU time.
    """

    def __init__(
        self,
        node: Node,
        bus: Bus | None,
        on_event: Callable[[Event], None],
        workers: RunExecutor | None = None,
        save: Callable[[Sequence[Record]], None] | None = None,
        shutdown_ns: int = SHUTDOWN_NS_MAX,
        yields: bool = True,
    ) -> None:
        refuse_eventlet()
        self._shutdown_ns = shutdown_ns
        self.node: Final = node
        self.workers: Final = workers
        self.save: Final = save
        self._on_event = on_event
        self._yields = yields and workers is not None
        self.bus = cast("Bus", NoBus()) if bus is None else bus
        if bus is not None and isinstance(node, GuardedNode):
            node.attach(bus.guard, bus.expected)
        self._wakeup = Wakeup()
        self._steps: deque[Step] = deque()
        """What other threads have asked for through `call`."""
        self._resume_at = NEVER
        """When the readers that are paused are polled again."""
        self._readers: dict[object, Step] = {}
        """By watched descriptor."""
        self._held: list[Effect] = []
        """Effects from the first `Persist` on that is not durable yet."""
        self._stopped = False
        self._stop_by = NEVER
        """After `stop`: when the loop ends even if the node has not emitted `Stopped`."""
        self._poll_ms_max = POLL_MS_MAX
        if workers is not None:
            workers.subscribe(self._wakeup.ring)

    @property
    def on_event(self) -> Callable[[Event], None]:
        """Passes an event to its listeners."""
        return self._on_event

    def divert(self, kind: type | UnionType, handle: Callable[[Any], None]) -> None:
        """Give the events of this kind to `handle` alone. Call this before `run`."""
        pass_on = self._on_event
        self._on_event = lambda event: handle(event) if isinstance(event, kind) else pass_on(event)

    def observe(self, listener: Callable[[Event], None]) -> None:
        """Show events to `listener` before the present listeners get them. Call this before `run`."""
        pass_on = self._on_event

        def on_event(event: Event) -> None:
            listener(event)
            pass_on(event)

        self._on_event = on_event

    def call(self, step: Step) -> None:
        """Have the node take a step, `step(now) -> effects`, soon. May be called from any thread or signal handler."""
        self._steps.append(step)
        self._wakeup.ring()

    def call_next(self, step: Step) -> None:
        """Like `call`, but from within a step, where the loop needs no wake-up."""
        self._steps.append(step)

    def watch(self, descriptor: int, step: Step) -> None:
        """Take `step` whenever `descriptor` is readable. Only for the reactor's own thread."""
        self._readers[descriptor] = step
        self.bus.poller.register(descriptor, POLLIN)

    def pause(self, descriptor: int, until: int) -> None:
        """Ignore a watched descriptor until then; an idle reactor rounds up to 1 ms. Only for its own thread."""
        self.bus.poller.register(descriptor, 0)
        self._resume_at = min(self._resume_at, until)

    def _resume_readers(self) -> None:
        self._resume_at = NEVER
        for descriptor in cast("dict[int, Step]", self._readers):
            self.bus.poller.register(descriptor, POLLIN)

    def stop(self) -> None:
        """Have the node stop. May be called from any thread or signal handler."""
        self.call(self._on_stop)

    def run(self) -> None:
        """Drive the node until it ends; then close the bus and the workers."""
        poller, wakeup_fd = self.bus.poller, self._wakeup.descriptor
        poller.register(wakeup_fd, POLLIN)
        self._poll_ms_max = limit_poll(POLL_MS_MAX)
        try:
            self._perform(self.node.on_start(time.monotonic_ns()))
            self._make_durable()
            deadline = self.node.deadline()
            while not self._stopped:
                wake_at = min(deadline, self.bus.deadline(), self._resume_at)
                for socket, _ in poller.poll(self._wait_ms(wake_at)):
                    if socket == wakeup_fd:
                        self._wakeup.answer()
                    elif socket in self._readers:
                        self._perform(self._readers[socket](time.monotonic_ns()))
                    else:
                        for src, message in self.bus.receive(socket, self._yields):
                            self._perform(self.node.on_message(time.monotonic_ns(), src, message))
                self._take_steps()
                now = time.monotonic_ns()
                if now >= self._resume_at:
                    self._resume_readers()
                for src, message in self.bus.resume(now):
                    self._perform(self.node.on_message(now, src, message))
                deadline = self.node.deadline()
                if now >= deadline:
                    self._perform(self.node.on_tick(now))
                    deadline = self.node.deadline()
                if self._held:
                    self._make_durable()
                self._stopped = self._stopped or now >= self._stop_by
        finally:
            if self.workers is not None:
                self.workers.close()
            self.bus.close()
            self._wakeup.close()

    def _wait_ms(self, deadline: int) -> int:
        if self._steps:
            return 0
        wait_ns = min(deadline, self._stop_by) - time.monotonic_ns()
        return max(0, min(-(-wait_ns // MS), self._poll_ms_max))

    def _take_steps(self) -> None:
        while self._steps:
            self._perform(self._steps.popleft()(time.monotonic_ns()))
        while effects := self._take_outcomes():
            self._perform(effects)

    def _take_outcomes(self) -> list[Effect]:
        """Tell the node of all finished runs. Its messages are sent together, as each may wake a thread."""
        effects: list[Effect] = []
        while self.workers is not None and not self._steps and (done := self.workers.take()) is not None:
            effects += self.node.on_done(time.monotonic_ns(), *done)
        return effects

    def _on_stop(self, now: int) -> list[Effect]:
        self._stop_by = min(self._stop_by, now + self._shutdown_ns)
        return self.node.on_stop(now)

    def _perform(self, effects: list[Effect]) -> None:
        """Perform effects in order, up to the first `Persist`; those after it wait for `_make_durable`."""
        if self._held:
            self._held += effects
            return
        for number, effect in enumerate(effects):
            if type(effect) is Persist:
                self._held = effects[number:]
                return
            self._act(effect)

    def _make_durable(self) -> None:
        """Save all records that were held back together; then perform the effects that waited for them."""
        held, self._held = self._held, []
        records = [effect.record for effect in held if type(effect) is Persist]
        if records:
            assert self.save is not None, "a node that persists needs a store"
            self.save(records)
        for effect in held:
            if type(effect) is not Persist:
                self._act(effect)

    def _act(self, effect: Effect) -> None:
        if type(effect) is Send:  # most are: worth not going through the cases below
            self.bus.send(effect.to, effect.message)
            return
        if type(effect) is Emit:
            self._stopped = self._stopped or type(effect.event) is Stopped
            self._on_event(effect.event)
            return
        match effect:
            case Run(run_id, work):
                assert self.workers is not None, "a node that runs work needs workers"
                self.workers.run(run_id, work)
            case Multicast(nodes, message):
                self.bus.multicast(nodes, message)
            case Publish(message):
                self.bus.publish(message)
            case Link():
                self.bus.link(*effect)
            case HangUp(who):
                self.bus.hang_up(who)
            case Stop(run_id):
                assert self.workers is not None
                self.workers.stop(run_id)


class ReactorThread:
    """A reactor in a thread of its own, for nodes beside a program. `join` raises the exception that ended it early.

    `on_failure` is called in that thread, once there is such a `failure`.
    """

    def __init__(self, reactor: Reactor, name: str, on_failure: Callable[[], None] | None = None) -> None:
        self.reactor = reactor
        self.failure: BaseException | None = None
        self._on_failure = on_failure
        self._thread = threading.Thread(target=self._run, name=name, daemon=True)
        self._thread.start()

    def join(self) -> None:
        """Stop the node, wait until it has ended, and raise what ended it early."""
        self.reactor.stop()
        self._thread.join()
        if self.failure is not None:
            raise self.failure

    def _run(self) -> None:
        try:
            self.reactor.run()
        except BaseException as error:  # noqa: BLE001 - raised by `join`
            self.failure = error
            if self._on_failure is not None:
                self._on_failure()
