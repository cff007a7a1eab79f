"""The program of a child process that runs Python functions: it receives batches of calls, and sends their results.

It is started by its path, so that it neither imports zlb nor sees the user's `__main__`. Everything it unpickles comes
from the process that started it. It ends when that process does, however that ended.
"""

from __future__ import annotations

import fcntl
import io
import os
import pickle
import select
import signal
import socket
import struct
import sys
import time
from collections import OrderedDict
from collections.abc import Callable, MutableMapping, Sequence
from contextlib import suppress
from functools import cache, partial
from io import BufferedReader
from types import FrameType, MemberDescriptorType, ModuleType
from typing import Any

START = struct.Struct("<QQQQQ")
"""Head of a batch: its function's number, memory its calls may use (0: any), bytes of the function and of the calls,
and how many buffers these have, whose sizes follow."""
END = struct.Struct("<BQQ")
"""Head of an answer: flags, time the calls took in ns, bytes of the results."""
INTERRUPTED, GROWN = 1, 2
"""Flags: the batch was cut short by SIGINT; this process holds more memory than it may keep between batches."""
FUNCTIONS_MAX = 32
"""Functions a child keeps. The process that sends them counts in the same way."""
LOOK_NS = 1_000_000_000
"""A child looks at its own memory no more often than this."""


class Functions(OrderedDict[int, Any]):
    """The functions that were used last, by number. Both ends of a connection keep the same ones."""

    def use(self, number: int, new: Any = None) -> Any:
        """Return the function of that number; an unknown one is remembered as `new`."""
        function = self.setdefault(number, new)
        self.move_to_end(number)
        if len(self) > FUNCTIONS_MAX:
            self.popitem(last=False)
        return function


@cache
def _known_classes() -> MutableMapping[str, type]:
    """Return the classes that have come with calls, by cloudpickle's name for each."""
    from weakref import WeakValueDictionary  # cloudpickle has loaded it by now

    return WeakValueDictionary()


class ClassUnpickler(pickle.Unpickler):
    """Lets subclasses choose what becomes of the classes that cloudpickle sends whole, each under a name of its own."""

    def find_class(self, module: str, name: str) -> Any:
        found = super().find_class(module, name)
        if name in ("_make_skeleton_class", "_make_skeleton_enum"):
            return partial(self.make_class, found)
        return partial(self.set_class_state, found) if name == "_class_setstate" else found

    def make_class(self, make: Callable[..., type], *given: Any) -> type:
        """Return a class without attributes yet: `make(*given)`, or another one. Its name is `given[-2]`."""
        raise NotImplementedError

    def set_class_state(self, set_state: Callable[[type, object], object], kind: type, state: object) -> None:
        """Give a class its attributes: `set_state(kind, state)`."""
        raise NotImplementedError


class _Unpickler(ClassUnpickler):
    """Makes each class once: cloudpickle would make it again for each reference, and its base would note all of them.

    Also puts classes of the caller's script into `__main__`, where a call looks for them that pickles an object.
    """

    def make_class(self, make: Callable[..., type], *given: Any) -> type:
        known = _known_classes()
        if (kind := known.get(given[-2])) is None:
            kind = known[given[-2]] = make(*given)
        return kind

    def set_class_state(self, set_state: Callable[[type, object], object], kind: type, state: object) -> None:
        set_state(kind, state)
        if kind.__module__ == "__main__" and kind.__qualname__ == kind.__name__:
            setattr(sys.modules["__main__"], kind.__name__, kind)


class Child:
    """Runs the batches that come over `connection`, one after the other."""

    def __init__(self, connection: socket.socket, memory_kept: int) -> None:
        self._connection = connection
        self._stream = BufferedReader(socket.SocketIO(connection, "rb"), 1 << 16)
        self._memory_kept = memory_kept
        self._pid = os.getpid()
        self._running = False
        self._look_at = 0
        self._functions = Functions()
        signal.signal(signal.SIGINT, self._on_interrupt)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGINT})

    def _on_interrupt(self, number: int, frame: FrameType | None) -> None:
        if self._running:
            self._running = False
            raise KeyboardInterrupt

    def serve(self) -> None:
        """Run batches until the other end closes."""
        read, send = self._stream.read, self._connection.sendall
        memory_now = 0
        while len(head := read(START.size)) == START.size:
            number, memory, function_bytes, calls_bytes, buffer_count = START.unpack(head)
            sizes = struct.unpack(f"<{buffer_count}Q", read(8 * buffer_count))
            known = self._functions.use(number, read(function_bytes))
            calls = read(calls_bytes)
            buffers = [self._read_buffer(size) for size in sizes]
            if memory != memory_now:
                _limit_memory(memory)
                memory_now = memory
            began = time.perf_counter_ns()
            flags, results = self._run(number, known, calls, buffers)
            spent = time.perf_counter_ns() - began
            if os.getpid() != self._pid:  # a call has forked, and its copy has come back here
                os._exit(0)
            sys.stdout.flush()
            sys.stderr.flush()
            if began > self._look_at:
                self._look_at = began + LOOK_NS
                del buffers
                flags |= GROWN * (_memory_used() > self._memory_kept and _is_memory_short())
            send(END.pack(flags, spent, len(results)) + results)

    def _read_buffer(self, size: int) -> bytearray:
        """Receive the content of a buffer, such as an array, which calls may change."""
        buffer = bytearray(size)
        view, filled = memoryview(buffer), 0
        while filled < size and (count := self._stream.readinto(view[filled:])):
            filled += count
        return buffer

    def _run(self, number: int, known: Any, calls: bytes, buffers: list[bytearray]) -> tuple[int, bytes]:
        """Call the function with each row of arguments and the keywords. Return flags and packed results.

        If a function `returns_packed`, that is the bytes it returns, which the process above can read safely.
        """
        values: list[Any] = []
        errors: dict[int, tuple[bytes, str]] = {}
        flags = 0
        try:
            self._running = True
            if isinstance(known, bytes):
                known = self._functions[number] = _Unpickler(io.BytesIO(known)).load()
            rows, keywords = _Unpickler(io.BytesIO(calls), buffers=buffers).load()
            for row in rows:
                try:
                    values.append(known(*row, **keywords))
                except BaseException as error:
                    if not self._running:  # we have raised it
                        raise
                    errors[len(values)] = describe_error(error)
                    values.append(None)
            self._running = False
        except KeyboardInterrupt:
            flags = INTERRUPTED
        except BaseException as error:  # noqa: BLE001 - the batch cannot be unpickled here: every call has failed
            self._running = False
            errors[-1] = describe_error(error)
        if getattr(known, "returns_packed", False):
            return flags, values[0] if values and not errors else b""
        return flags, pack_values(values, errors)


def pack_values(values: list[Any], errors: dict[int, tuple[bytes, str]]) -> bytes:
    """Pickle `(values, errors, whether each value is pickled by itself)`; errors by the index of the call."""
    with suppress(Exception):  # something in it needs more
        together = pickle.dumps((values, errors, False), 5)
        if b"__main__" not in together:
            return together
    import cloudpickle

    with suppress(Exception):  # something in it cannot travel at all
        return cloudpickle.dumps((values, errors, False), 5)  # type: ignore[no-any-return]
    packed: list[Any] = []
    for index, value in enumerate(values):
        try:
            packed.append(cloudpickle.dumps(value, 5))
        except Exception as error:  # noqa: BLE001
            why = (
                f"the result, a {type(value).__name__}, cannot be sent back: {type(error).__name__}: {error}"
            )
            errors[index] = describe_error(TypeError(why))
            packed.append(None)
    return pickle.dumps((packed, errors, True), 5)


def describe_error(error: BaseException) -> tuple[bytes, str]:
    """Return an exception, pickled, and its traceback without the lines of this file."""
    import traceback

    trace = error.__traceback__
    while trace is not None and trace.tb_frame.f_code.co_filename == __file__:
        trace = trace.tb_next
    try:
        text = "".join(traceback.format_exception(type(error), error, trace))
        message = f"{type(error).__name__}: {error}"
    except Exception:  # noqa: BLE001 - a stranger's exception that cannot be printed
        text = message = type(error).__name__
    from copy import copy

    import cloudpickle

    with suppress(Exception):
        # otherwise it, or one of its group, could not be unpickled either
        if str(copy(error)) == str(error) and not isinstance(error, BaseExceptionGroup):
            return cloudpickle.dumps(error.with_traceback(None), 5), text
    with suppress(Exception):
        return cloudpickle.dumps(_WithoutInit(error), 5), text
    return pickle.dumps(RuntimeError(message), 5), text


class _WithoutInit:
    """Becomes that exception in another process, where its `__init__` is not called again.

    Pickle would call it with what it has passed to its base class, such as a message, and not with its own arguments.
    """

    def __init__(self, error: BaseException) -> None:
        self._error = error

    def __reduce__(self) -> tuple[Any, ...]:
        error, kind = self._error, type(self._error)
        if isinstance(error, BaseExceptionGroup):
            return kind, (error.message, list(map(_WithoutInit, error.exceptions)))
        names = [name for name in dir(kind) if isinstance(getattr(kind, name), MemberDescriptorType)]
        state = {name: getattr(error, name, None) for name in names}
        state = {name: value for name, value in state.items() if value is not None}
        return kind.__new__, (kind,), {"args": error.args, **state, **error.__dict__}


def _limit_memory(limit: int) -> None:
    import resource

    hard = resource.getrlimit(resource.RLIMIT_DATA)[1]
    resource.setrlimit(resource.RLIMIT_DATA, (limit or hard, hard))


def _memory_used() -> int:
    """Return the bytes that this process holds in memory; 0 if unknown."""
    try:
        with open("/proc/self/statm", "rb") as file:
            return int(file.read().split()[1]) * os.sysconf("SC_PAGE_SIZE")
    except OSError:
        return 0


def _is_memory_short() -> bool:
    """Return whether less than a tenth of this machine's memory is available, or that is unknown."""
    try:
        with open("/proc/meminfo", "rb") as file:
            sizes = {line.split()[0]: int(line.split()[1]) for line in file}
        return sizes[b"MemAvailable:"] * 10 < sizes[b"MemTotal:"]
    except (OSError, KeyError):
        return True


def end_with_parent(lifeline: int) -> None:
    """Have the kernel end this process and its children once nobody holds the other end of the pipe `lifeline`."""
    if hasattr(fcntl, "F_SETOWN") and hasattr(os, "O_ASYNC"):
        fcntl.fcntl(lifeline, fcntl.F_SETOWN, -os.getpgrp())
        fcntl.fcntl(lifeline, fcntl.F_SETFL, fcntl.fcntl(lifeline, fcntl.F_GETFL) | os.O_ASYNC)
    poller = select.poll()
    poller.register(lifeline, 0)
    if poller.poll(0):  # closed before we asked for a signal, so that none comes
        os._exit(0)


def main(arguments: Sequence[str]) -> None:
    """Run batches that come over the connection with that descriptor."""
    connection, lifeline, memory_kept, nice = map(int, arguments)
    os.setpriority(os.PRIO_PROCESS, 0, max(nice, os.getpriority(os.PRIO_PROCESS, 0)))
    end_with_parent(lifeline)
    if isinstance(sys.stdout, io.TextIOWrapper):  # a long call's lines are shown while it runs
        sys.stdout.reconfigure(line_buffering=True, write_through=False)
    sys.modules["__main__"] = ModuleType("__main__")  # for the caller's
    stream = socket.socket(fileno=connection)
    size = struct.unpack("<Q", stream.recv(8, socket.MSG_WAITALL))[0]
    sys.path[:], sys.argv[:], depth = pickle.loads(stream.recv(size, socket.MSG_WAITALL))
    sys.setrecursionlimit(depth)
    Child(stream, memory_kept).serve()


if __name__ == "__main__":
    with suppress(BrokenPipeError, ConnectionResetError):
        main(sys.argv[1:])
    os._exit(0)  # at once and without a word, whatever the calls have left behind
