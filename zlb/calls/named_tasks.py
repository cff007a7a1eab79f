"""Named tasks: functions of installed packages that peers call by name with plain data.

A package names them in the entry point group `zlb.tasks`. A job that calls one searches the range [0, N) with the
kernel `task:NAME`: every integer is a hit, and in place of a digest it has the result of that call.
"""

import os
from collections.abc import Callable, Iterable, Mapping, Sequence
from copy import deepcopy
from functools import lru_cache, partial
from itertools import islice, repeat
from types import FunctionType
from typing import TYPE_CHECKING, Any, overload

import msgspec

from zlb.calls.packing import task_values
from zlb.calls.task_batches import call_alone, check_defaults
from zlb.calls.task_functions import call_task
from zlb.core.errors import RemoteProtocolError
from zlb.core.limits import (
    HITS_PER_JOB_MAX,
    PARAMS_BYTES_MAX,
    REQUEST_BATCH_MAX,
    TASK_RESULT_BYTES_MAX,
    TASK_RESULTS_BYTES,
)
from zlb.core.task_origins import is_same_origin
from zlb.core.work import TASK_FAMILY
from zlb.drivers.feed_versions import feed_versions
from zlb.kernels.interface import Found, Hit, KernelError
from zlb.wire import values

if TYPE_CHECKING:
    import numpy as np
    import numpy.typing as npt

GROUP = "zlb.tasks"
TEXT_MAX = 2_000
"""Characters of an exception that travel."""
PREPARED_MAX = 32
"""Jobs whose arguments a process keeps unpacked, each up to `PARAMS_BYTES_MAX` packed."""
ORIGIN, FEEDS, KEEPS_TYPES = "origin", "feeds", "keeps_types"
"""Parameters of a job: which function its program means, which feed versions its calls must see, and that it reads
`task_values`. A job of an earlier release has none of them."""

_NO_FUNCTION = object()
_encode = msgspec.msgpack.Encoder().encode


class NamedTask:
    """A function that peers can call by its name if its package is installed there. Calling it here works as usual."""

    batch: int | None = None
    """If set, the function takes and returns lists of up to so many. Older pickles lack it."""

    def __init__(self, function: Callable[..., Any], batch: int | None = None) -> None:
        self.function = function
        if batch is not None:
            self.batch = batch
        self.__name__, self.__module__ = function.__name__, function.__module__
        self.__qualname__, self.__doc__ = function.__qualname__, function.__doc__

    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        """Call the function itself."""
        return self.function(*args, **kwargs)


defined_tasks: dict[tuple[str, str], NamedTask] = {}
"""The latest task that this process has defined under each module and name, for requests on a local grid."""


# At run time, `overload` would keep `defined_tasks` alive until the last garbage collection, and with it the globals of
# each task. That collection may close a program's open file before the gzip stream that writes to it.
if TYPE_CHECKING:

    @overload
    def task(function: Callable[..., Any], *, batch: int | None = None) -> NamedTask: ...
    @overload
    def task(*, batch: int | None = None) -> Callable[[Callable[..., Any]], NamedTask]: ...


def task(
    function: Any = _NO_FUNCTION, *, batch: int | None = None
) -> NamedTask | Callable[[Callable[..., Any]], NamedTask]:
    """Have `zlb.Grid` call a function by its name, as a decorator: arguments and results are plain data.

    For requests, start peers with `--tasks MODULE`. Other calls need an entry point in the function's package:
    `zlb.tasks: NAME = MODULE:NAME` (docs/guides/tasks.md).

    With `@zlb.task(batch=32)`, up to 32 waiting requests share one call. Each parameter is then a list with a value
    for each request, and the function returns a list of their results. No default may be other than None.
    """
    if batch is not None and not (type(batch) is int and 1 <= batch <= REQUEST_BATCH_MAX):
        raise ValueError(f"batch must be a whole number from 1 to {REQUEST_BATCH_MAX:,}, not {batch!r}")
    if function is _NO_FUNCTION:
        return partial(task, batch=batch)
    if not isinstance(function, FunctionType) or function.__name__ == "<lambda>":
        raise TypeError(f"a task must be a named function, not {function!r}")
    if batch:
        check_defaults(function)
    named = defined_tasks[function.__module__, function.__name__] = NamedTask(function, batch)
    return named


def find_origin(function: object) -> str:
    """Return the module and name of a task; empty for a mere name. A script counts under the name of its file."""
    if isinstance(function, str):
        return ""
    module = getattr(function, "__module__", "")
    if module in ("__main__", "__mp_main__"):
        from inspect import unwrap

        inner: Any = getattr(function, "function", function)
        script = getattr(unwrap(inner), "__globals__", {}).get("__file__") or module
        module, _ = os.path.splitext(os.path.basename(script))
    return f"{module}.{getattr(function, '__name__', '')}"


def adapt_to_single_calls(function: Callable[..., Any]) -> Callable[..., Any]:
    """Return a function that takes the arguments of one caller, also if this is a task with `batch`."""
    if type(function) is NamedTask and function.batch:
        return partial(call_alone, function.function)
    return function


@lru_cache
def is_installed(name: str) -> bool:
    """Return whether a package here has a task of that name."""
    from importlib.metadata import entry_points

    return bool(entry_points(group=GROUP).select(name=name))


def load_task(name: str) -> Callable[..., Any]:
    """Return an installed task. Raise `KernelError` if there is none of that name, or two, or it cannot be imported."""
    from importlib.metadata import entry_points

    installed = entry_points(group=GROUP)
    found = {entry.value: entry for entry in installed.select(name=name)}
    if not found:
        known = ", ".join(sorted(installed.names)) or "none"
        raise KernelError(f"no task is named {name[:60]!a}; installed tasks: {known}")
    if len(found) > 1:
        raise KernelError(
            f"task {name} is provided more than once, so keep only one of: {', '.join(sorted(found))}"
        )
    try:
        function = next(iter(found.values())).load()
    except Exception as error:  # whatever importing somebody's module raises
        raise KernelError(f"task {name} cannot be imported: {type(error).__name__}: {error}") from error
    if not callable(function):
        raise KernelError(f"task {name} is not callable (got {type(function).__name__})")
    return function  # type: ignore[no-any-return]


def pair_columns(iterables: Iterable[Iterable[Any]]) -> list[object]:
    """Return the columns of arguments of a job that calls a task with each row. A range stays short."""
    columns: list[object] = []
    for column in _cut_to_shortest(list(iterables)):
        if isinstance(column, range):
            columns.append({"range": [column.start, column.stop, column.step]})
        else:
            columns.append(column)
    return columns


def pack_columns(columns: list[object], keywords: dict[str, Any] | list[dict[str, Any]]) -> dict[str, object]:
    """Return the parameters of that job. Raise `ValueError` for other than plain data.

    `keywords` are those of all calls, or a list with those of each call.
    """
    arguments = {"columns": columns, "keywords": keywords}
    if task_values.is_exact(arguments):
        return {**arguments, KEEPS_TYPES: True}
    return {task_values.DATA: task_values.encode(arguments), KEEPS_TYPES: True}


def _cut_to_shortest(iterables: list[Iterable[Any]]) -> Sequence[Iterable[Any]]:
    """Return ranges and lists of one length, as `zip` would pair them. Any of the iterables may be endless.

    A list of `PARAMS_BYTES_MAX` items cannot be packed, so longer inputs are refused later, and never just cut.
    """
    if all(isinstance(one, range) for one in iterables):
        return iterables
    lengths = [len(one[:PARAMS_BYTES_MAX]) for one in iterables if isinstance(one, range | list | tuple)]
    count = min(lengths, default=PARAMS_BYTES_MAX)
    columns: list[Sequence[Any]] = []
    for one in iterables:
        column = one[:count] if isinstance(one, range) else list(islice(one, count))
        count = len(column)
        columns.append(column)
    return [column[:count] for column in columns]


class Arguments:
    """The arguments of each call of a job. Raise `KernelError` for parameters that have none."""

    def __init__(self, params: Mapping[str, object]) -> None:
        self.keeps_types = KEEPS_TYPES in params
        if task_values.DATA in params:
            params = _decode_arguments(params[task_values.DATA])
        columns, keywords = params.get("columns"), params.get("keywords")
        each = keywords if isinstance(keywords, list) else [keywords]
        if not isinstance(columns, list) or not all(isinstance(names, dict) for names in each):
            raise KernelError("a task needs columns of arguments, and keywords")
        self._columns = [_read_column(column) for column in columns]
        self._keywords: Any = keywords
        self.count = min(map(len, [*self._columns, each] if each is keywords else self._columns), default=1)
        """The number of calls: one if there are only common keywords."""

    def rows(self, start: int, stop: int) -> Iterable[tuple[Any, ...]]:
        """Return the keywords, followed by the other arguments, of each of the calls `[start, stop)`."""
        stop, keywords = min(stop, self.count), self._keywords
        each = keywords[start:stop] if isinstance(keywords, list) else repeat(keywords, stop - start)
        return zip(each, *(column[start:stop] for column in self._columns), strict=False)


def _decode_arguments(document: object) -> Mapping[str, object]:
    try:
        arguments = task_values.decode(document)
    except ValueError as error:
        raise KernelError(f"the arguments of a task are {error}") from None
    return arguments if isinstance(arguments, dict) else {}


def _read_column(column: object) -> Sequence[Any]:
    match column:
        case list():
            return column
        case {"range": [int(start), int(stop), int(step)]} if step:
            short = range(start, stop, step)
            if (stop - start) // step <= HITS_PER_JOB_MAX:
                return short
    raise KernelError(
        f"a column of arguments must be a list, or a range of at most {HITS_PER_JOB_MAX:,} integers"
    )


class TaskKernel:
    """Implements `Kernel`: each integer is the number of a call, and a hit with its result."""

    by_vote = True

    def __init__(self, task: str) -> None:
        self.task, self.name = task, f"{TASK_FAMILY}:{task}"

    def validate(self, params: Mapping[str, object], ranges: Sequence[tuple[int, int]]) -> None:
        """See `Kernel.validate`. The task need not be installed here."""
        count = Arguments(params).count
        if count > HITS_PER_JOB_MAX:
            raise KernelError(
                f"{count:,} calls of {self.task} are too many for one map: at most {HITS_PER_JOB_MAX:,}"
            )
        if any(not 0 <= start <= stop <= count for start, stop in ranges):
            raise KernelError(f"there are arguments for only {count} calls of {self.task}")

    def tests_per_hit(self, _params: Mapping[str, object]) -> float:
        """See `Kernel.tests_per_hit`."""
        return 1.0

    def checker(self, _params: Mapping[str, object]) -> Callable[[int], bytes | None]:
        """See `Kernel.checker`: here it always raises, as results can only be compared."""

        def check(_n: int) -> bytes | None:
            raise KernelError(f"results of task {self.task} can only be compared with those of other peers")

        return check

    def prepare(self, params: Mapping[str, object]) -> TaskSearch:
        """See `Kernel.prepare`."""
        function = load_task(self.task)
        meant, installed = str(params.get(ORIGIN, "")), find_origin(function)
        if not is_same_origin(meant, installed):
            raise KernelError(f"the task {self.task} is {installed} here, and not {meant[:TEXT_MAX]}")
        feeds = params.get(FEEDS)
        return TaskSearch(
            adapt_to_single_calls(function), Arguments(params), feeds if type(feeds) is bytes else b""
        )


class TaskSearch:
    """Implements `Search`. A call that runs is not interrupted by the stop flag."""

    def __init__(self, function: Callable[..., Any], arguments: Arguments, feeds: bytes = b"") -> None:
        self._function, self._arguments = function, arguments
        self.feeds = feeds
        """The trailer of `feed_versions` that its program has sent."""

    def search(
        self, start: int, stop: int, stop_flag: npt.NDArray[np.uint8] | Sequence[int], hits_max: int
    ) -> Found:
        """See `Search.search`. It also ends when results take `TASK_RESULTS_BYTES`."""
        hits: list[Hit] = []
        room = TASK_RESULTS_BYTES
        for n, row in enumerate(self._arguments.rows(start, min(stop, start + hits_max)), start):
            if stop_flag[0] or room <= 0:
                break
            hits.append(Hit(n, self._call(row)))
            room -= len(hits[-1].digest)
        return Found(start + len(hits), tuple(hits))

    def _call(self, row: tuple[Any, ...]) -> bytes:
        """Return the packed result, or what was raised."""
        # The arguments stay cached for the job's other calls, and for repeats of this one.
        keywords, *arguments = (part if type(part) in values.PLAIN else deepcopy(part) for part in row)
        try:
            result = call_task(self._function, arguments, keywords)
            if self._arguments.keeps_types:
                packed = task_values.pack_result(result)
            else:  # its program would not read another encoding
                packed = values.pack({"value": values.replace_scalars(result)})
            if len(packed) > TASK_RESULT_BYTES_MAX:
                raise ValueError(
                    f"a result has {len(packed):,} bytes; the limit is {TASK_RESULT_BYTES_MAX:,}"
                )
        except (Exception, SystemExit) as error:  # noqa: BLE001 - it is the caller's
            return values.pack({"error": f"{type(error).__name__}: {error}"[:TEXT_MAX]})
        return packed


def make_kernel(task: str) -> TaskKernel:
    """Return the kernel `task:NAME`."""
    return TaskKernel(task)


@lru_cache(PREPARED_MAX)
def _prepare(kernel: str, params: bytes) -> TaskSearch:
    return TaskKernel(kernel.partition(":")[2]).prepare(values.unpack(params))


def search_in_child(kernel: str, params: bytes, start: int, stop: int, hits_max: int) -> bytes:
    """Call a task in a child process of a peer. Return what `read_found` reads."""
    try:
        search = _prepare(kernel, params)
        feed_versions.take_trailer(search.feeds)
        return _encode(search.search(start, stop, (0,), hits_max)[:2])
    except (KernelError, RemoteProtocolError) as error:
        return _encode(str(error))


search_in_child.returns_packed = True  # type: ignore[attr-defined]

read_found = msgspec.msgpack.Decoder(tuple[int, tuple[Hit, ...]] | str).decode
"""Read where a search has stopped and its hits, or why there are none."""
