"""The grid of `zlb run`, which takes its target and its rules from a command line."""

from __future__ import annotations

from collections.abc import Sequence

from zlb.api.grid import Grid
from zlb.calls.input_files import File
from zlb.calls.packing.resources import cores_here
from zlb.membership.grid_target import GridTarget, find_target


class CommandGrid(Grid):
    """A grid whose calls are commands. Unlike `max_workers`, `limit` never makes it a local one."""

    _runs_commands = True

    def __init__(
        self,
        target: GridTarget,
        limit: int | None,
        files: Sequence[File],
        tries: int,
        volunteers: bool,
        verify: str | None,
    ) -> None:
        super().__init__(
            max_workers=limit,
            state_dir=target.state_dir,
            engine=target.engine,
            files=files,
            volunteers=volunteers,
        )
        if target.engine is None:
            if not (target.is_named or target.endpoints):
                target = find_target((), target.state_dir, 0)
            self._target = target._replace(slots=limit or cores_here())
        self._options = self._options._replace(tries=tries, verify=verify)
        if verify is not None:
            self._add_check()  # raises before any item is read
