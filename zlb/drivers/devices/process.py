"""The parent's side of the child process that drives one device.

```
 reactor ── run, stop ──► queue ──► writer ──► child's stdin       a hung child must not block the reactor
         ◄── on_done ────────────── reader ◄── child's stdout      its end, for any reason, loses the device
                                    watchdog: kills a child that has runs and stays silent
```

When a device has such a process is decided in `protocols.search.worker.device_life`.
"""

import itertools
import logging
import queue
import signal
import subprocess
import tempfile
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

import msgspec

from zlb.core.ids import RunId
from zlb.core.work import DeviceLost, Measure, Outcome, SearchRange, WorkFailed
from zlb.drivers.devices import messages
from zlb.drivers.system.process_trees import ProcessTree
from zlb.green_threads import make_queue
from zlb.kernels.devices.description import HANG_S, HUNG, DeviceInfo
from zlb.kernels.functions.gpu.orders import RangeAnswer, RangeOrder

log = logging.getLogger("zlb.kernels")

TICK_S = 1.0
HANG_TICKS = HANG_S
COMPILE_TICKS = 300
"""How long a child with runs may be silent, also while it starts or compiles. Counting ticks instead of reading a clock
leaves out the time in which the machine was suspended."""
NOTE_TICKS = 2
"""The user is told once if compiling takes this long."""
EXIT_S = 1.0
"""A process that is stuck in a kernel driver may never exit."""
FLAG_POLL_S = 0.02
STOP_S = 0.2
LAST_LINE_CHARACTERS = 200


class DeviceProcess:
    """Performs runs on one device, in order.

    `on_done` gets each outcome once, and `on_lost` the reason if the device fails. Any thread may call them.
    """

    def __init__(
        self,
        device: DeviceInfo,
        on_done: Callable[[RunId, Outcome], None],
        on_lost: Callable[[DeviceLost], object],
        nice: int,
    ) -> None:
        self.device = device
        self._on_done = on_done
        self._on_lost = on_lost
        self._orders: queue.SimpleQueue[messages.Order | None] = make_queue()
        self._ended = threading.Event()
        self._is_closing = False
        self._own_ids = itertools.count(-1, -1)
        """For the orders of `ask`. Those of a worker's runs are positive."""
        self._lock = threading.Lock()
        """Guards the next three."""
        self._runs: dict[RunId, Callable[[Any], None]] = {}
        """With what gets the outcome of each."""
        self._fault: DeviceLost | None = None
        self._ticks_left = COMPILE_TICKS
        self._printed = tempfile.TemporaryFile()  # noqa: SIM115 - the reader closes it
        self._tree = ProcessTree()
        command = [*messages.CHILD_COMMAND, msgspec.json.encode(device).decode(), str(nice)]
        pipe = subprocess.PIPE
        try:
            self._child = self._tree.start(command, stdin=pipe, stdout=pipe, stderr=self._printed)
        except OSError:
            self._printed.close()
            self._tree.close()
            raise
        for target in (self._write, self._read, self._watch):
            threading.Thread(target=target, name=f"{device.name}{target.__name__}", daemon=True).start()

    @property
    def pid(self) -> int | None:
        """The child's process id; None once it has ended."""
        return None if self._ended.is_set() else self._child.pid

    def run(self, run_id: RunId, work: SearchRange | Measure) -> None:
        on_done = partial(self._on_done, run_id)
        if isinstance(work, Measure):
            self._send(messages.MeasureOrder(run_id, work), on_done)
        else:
            self._send(messages.SearchOrder(run_id, work), on_done)

    def ask(self, order: RangeOrder, stop_flag: bytearray) -> RangeAnswer | WorkFailed | DeviceLost | None:
        """Wait for the outcome of an order, in any thread but the reactor's. Once the flag is set, stop the order.

        Return None if the child does not answer soon after that, as while it starts.
        """
        run_id = RunId(next(self._own_ids))
        outcomes: queue.SimpleQueue[RangeAnswer | WorkFailed | DeviceLost] = make_queue()
        self._send(messages.KernelOrder(run_id, order), outcomes.put)
        while not stop_flag[0]:
            with suppress(queue.Empty):
                return outcomes.get(timeout=FLAG_POLL_S)
        self.stop(run_id)
        with suppress(queue.Empty):
            return outcomes.get(timeout=STOP_S)
        return None

    def warm_up(self) -> None:
        """The child loads the compiler for any order of a kernel. If that fails, the next order learns of it."""
        self._send(messages.KernelOrder(next(self._own_ids), RangeOrder("", 0, 0, 0)), lambda outcome: None)

    def stop(self, run_id: RunId) -> None:
        """Have a search end soon. Do nothing if it is not one of this device."""
        with self._lock:
            if run_id in self._runs:
                self._orders.put(messages.StopOrder(run_id))

    def close(self) -> None:
        self._is_closing = True
        self._child.kill()
        self._ended.wait(2 * EXIT_S)
        self._tree.close()

    def _send(self, order: messages.Order, on_done: Callable[[Any], None]) -> None:
        with self._lock:
            fault = self._fault
            if fault is None:
                self._runs[RunId(order.run)] = on_done
        if fault is None:
            self._orders.put(order)
        else:
            on_done(fault)

    def _write(self) -> None:
        assert self._child.stdin is not None
        with suppress(OSError), self._child.stdin as pipe:  # the reader reports the child's end
            while (order := self._orders.get()) is not None:
                pipe.write(msgspec.json.encode(order) + b"\n")
                pipe.flush()

    def _read(self) -> None:
        assert self._child.stdout is not None
        decoder = msgspec.json.Decoder(messages.Reply)
        with self._child.stdout as pipe, suppress(msgspec.DecodeError):  # a crash may cut a line
            for line in pipe:
                self._on_reply(decoder.decode(line))
        with suppress(subprocess.TimeoutExpired):
            self._child.wait(EXIT_S)
        with self._printed:
            self._printed.seek(0)
            self._lose(describe_exit(self._child.returncode, self._printed.read()))
        self._orders.put(None)
        self._ended.set()

    def _on_reply(self, reply: messages.Reply) -> None:
        with self._lock:
            self._ticks_left = COMPILE_TICKS if reply == messages.Alive(is_compiling=True) else HANG_TICKS
        match reply:
            case messages.SearchEnded() | messages.MeasureEnded() | messages.KernelAnswered():
                self._end(RunId(reply.run), reply.outcome)
            case messages.OrderRefused():
                self._end(RunId(reply.run), WorkFailed(reply.why))
            case messages.Fault():
                self._lose(reply.why, reply.has_miscomputed)

    def _watch(self) -> None:
        has_noted = False
        while not self._ended.wait(TICK_S):
            with self._lock:
                if self._runs:
                    self._ticks_left -= 1
                ticks_left = self._ticks_left
            if ticks_left == COMPILE_TICKS - NOTE_TICKS and not has_noted:
                has_noted = True
                log.info("compiling for %s (the code is then cached)", self.device.name)
            if ticks_left < 0:
                self._lose(HUNG)

    def _end(self, run_id: RunId, outcome: Outcome | RangeAnswer) -> None:
        with self._lock:
            on_done = self._runs.pop(run_id, None)
        if on_done is not None:
            on_done(outcome)

    def _lose(self, why: str, has_miscomputed: bool = False) -> None:
        """End the child and its runs. Only the first reason counts."""
        with self._lock:
            if self._fault is not None:
                return
            self._fault = fault = DeviceLost(why, has_miscomputed)
            runs = sorted(self._runs)
        self._child.kill()
        if not self._is_closing:
            self._on_lost(fault)
        for run_id in runs:
            self._end(run_id, fault)


def describe_loss(device: DeviceInfo, loss: DeviceLost) -> str:
    return f"{device.name} ({device.model}) failed: {loss.detail}"


def warn_of_loss(loss: DeviceLost, line: str) -> None:
    fate = "It is no longer used" if loss.has_miscomputed else "It will be tried again"
    log.warning("%s. %s: other devices, or else the CPU, take over its work", line, fate)


def describe_exit(code: int | None, printed: bytes) -> str:
    """Say how a child has ended, with the last line that it printed."""
    how = "closed its pipe" if code is None else f"exited with code {code}"
    if code is not None and code < 0:
        how = f"was ended by signal {-code} ({signal.strsignal(-code)})"
    last_line = printed.decode(errors="replace").strip().rpartition("\n")[2]
    shown = "".join(filter(str.isprintable, last_line[:LAST_LINE_CHARACTERS]))
    return f"the driver's process {how}" + (f": {shown}" if shown else "")
