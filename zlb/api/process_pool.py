"""`zlb.ProcessPoolExecutor`: a `Grid` with the constructor of the standard executor. `zlb.Pool` is built on it."""

import operator
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any

from zlb.api.grid import Grid
from zlb.late_annotations import imports_for_annotations

if TYPE_CHECKING:
    from multiprocessing.context import BaseContext

_CALL_OPTIONS = tuple(Grid.options.__kwdefaults__ or ())


@imports_for_annotations(BaseContext="multiprocessing.context:BaseContext")
class ProcessPoolExecutor(Grid):
    """A replacement for `concurrent.futures.ProcessPoolExecutor` that runs its calls wherever `Grid()` would.

    Unlike that of `Grid`, its `max_workers` only limits how many calls run at once, and does not keep them on this
    machine. `where` is an endpoint or a list of them. Other keywords are those of `Grid`, such as `project`, and of
    `Grid.options`, such as `outputs` and `timeout`.

    Workers are new processes whatever `mp_context` is (docs/reference/calls.md). An exception in the `with` block
    cancels the remaining calls. The other differences are those of `zlb.Pool`.
    """

    def __init__(
        self,
        max_workers: int | None = None,
        mp_context: BaseContext | None = None,
        initializer: Callable[..., object] | None = None,
        initargs: Iterable[Any] = (),
        *,
        max_tasks_per_child: int | None = None,
        where: str | Iterable[str] = (),
        **options: Any,
    ) -> None:
        if mp_context is not None and not hasattr(mp_context, "get_start_method"):
            raise TypeError(f"mp_context must be a context of multiprocessing, not {mp_context!r:.40}")
        endpoints = [where] if isinstance(where, str) else where
        call_options = {name: options.pop(name) for name in _CALL_OPTIONS if name in options}
        super().__init__(
            *endpoints,
            max_workers=None if max_workers is None else operator.index(max_workers),
            initializer=initializer,
            initargs=initargs,
            max_tasks_per_child=max_tasks_per_child,
            **options,
        )
        self._machines.limit_means_local = False
        if options.get("project") is None and not self._project:
            directory = "a directory with only your files=" if options.get("files") else "an empty directory"
            remedy = "pass project=True to send your files and packages, and to get back what calls write"
            self._queues.away_notice = f"calls start in {directory} there: {remedy}"
        self._options = self.options(**call_options)._options

    def terminate_workers(self) -> None:
        """Cancel all calls, including running ones, and shut down."""
        self._shut_down(wait=True, cancel_waiting=True, cancel_running=True)

    def kill_workers(self) -> None:
        """Do the same as `terminate_workers`."""
        self.terminate_workers()
