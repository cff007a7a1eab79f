"""The arguments of `Grid.map`, and which of them go together."""

import logging
import math
import os
import sys
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Literal, NamedTuple, get_args

from zlb.maps.plan import MapPlan

IfChanged = Literal["error", "restart", "reuse"]

log = logging.getLogger("zlb")


class MapArguments(NamedTuple):
    """The arguments of `Grid.map`. The methods raise `TypeError` and `ValueError`."""

    iterables: tuple[Iterable[Any], ...]
    timeout: float | None = None
    chunksize: int = 1
    buffersize: int | None = None
    costs: Sequence[float] | None = None
    ordered: bool = True
    return_exceptions: bool = False
    checkpoint: str | os.PathLike[str] | None = None
    if_changed: str = "error"
    progress: bool | str = False
    version: str | None = None
    detach: bool = False
    keeper: str | None = None
    key: Callable[..., object] | None = None
    standby: bool | None = None

    def check(self) -> None:
        if not isinstance(self.progress, bool | str):
            raise TypeError(f"progress must be True, False or a label, not {self.progress!r}")
        if not isinstance(self.version, str | None):
            raise TypeError(f"version must be a string, not {self.version!r:.40}")
        if self.version is not None and self.checkpoint is None:
            raise ValueError("version needs a checkpoint")
        if self.key is not None and not callable(self.key):
            raise TypeError(f"key must be a function of an item, not {self.key!r:.40}")
        if self.key is not None and self.checkpoint is None:
            raise ValueError("key needs a checkpoint")
        if type(self.detach) is not bool:
            raise TypeError(f"detach must be True or False, not {self.detach!r:.40}")
        if self.keeper is not None and not self.detach:
            raise ValueError("keeper needs detach=True")
        if not isinstance(self.standby, bool | None):
            raise TypeError(f"standby must be True or False, not {self.standby!r:.40}")
        if self.standby and not self.detach:
            raise ValueError("standby needs detach=True")

    def check_for_task(self, task: str) -> None:
        if self.checkpoint is not None or self.return_exceptions or self.detach:
            raise ValueError(
                f"detach, checkpoint and return_exceptions need a function, not the named task {task}: "
                "to keep its results, submit it to a tracker"
            )
        if (self.chunksize, self.buffersize, self.ordered) != (1, None, True) or self.costs is not None:
            log.warning("chunksize, buffersize, costs and ordered have no effect on the named task %s", task)

    def make_plan(self, limit: int | None) -> tuple[MapPlan, tuple[Iterable[Any], ...]]:
        """Return the plan for a function, and its input, which `costs` sorts."""
        _check_size("chunksize", self.chunksize, ">= 1")
        if self.buffersize is not None:
            _check_size("buffersize", self.buffersize, "None or > 0")
        if self.if_changed not in get_args(IfChanged):
            raise ValueError(f'if_changed must be "error", "restart" or "reuse", not {self.if_changed!r}')
        if self.checkpoint is None and self.if_changed != "error":
            raise ValueError("if_changed needs a checkpoint")
        if self.detach and self.timeout is not None:
            raise ValueError(
                "a detached map has no timeout: pass one to its result(), or to options() for each call"
            )
        shapes_iteration = self.buffersize is not None or self.progress or not self.ordered
        if self.detach and shapes_iteration:
            log.warning("buffersize, ordered and progress have no effect on a detached map")
        plan = MapPlan(
            limit=limit,
            chunksize=math.ceil(min(self.chunksize, sys.maxsize)),  # it may be `len(items) / 8`
            buffersize=self.buffersize,
            ordered=self.ordered,
            timeout=self.timeout,
            return_exceptions=self.return_exceptions,
            progress=self.progress,
        )
        if self.costs is None:
            return plan, self.iterables
        if self.ordered and self.buffersize is not None:
            log.warning("buffersize has no effect with costs, unless ordered=False")
            plan = plan._replace(buffersize=None)
        from zlb.maps.input_reader import order_by_cost

        iterables, order = order_by_cost(self.iterables, self.costs)
        return plan._replace(order=order), iterables


def _check_size(name: str, size: float, rule: str) -> None:
    try:
        is_valid = size >= 1
    except TypeError:
        raise TypeError(f"{name} must be an integer, not {size!r:.40}") from None
    if not is_valid:
        raise ValueError(f"{name} must be {rule}, not {size}")
