"""Removes the spares of a `Grid`'s calls once their files are delivered. See `workspace/moved_in/`."""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from zlb.api.machines import GridMachines
    from zlb.jobs.submitter.spare_release import SpareRelease
    from zlb.workspace.moved_in.completion import SpentSpares


class CallSpares:
    """The spares of one grid's attached calls. Most grids have none, so nothing is loaded before the first."""

    def __init__(self, machines: GridMachines) -> None:
        self._machines = machines
        self._removals: SpareRelease | None = None

    def release(self, spent: SpentSpares) -> None:
        """Called in the thread that delivers files, before the call's future completes."""
        from zlb.jobs.submitter.spare_release import SpareRelease

        if self._removals is None:
            target = self._machines.find_target()
            self._removals = SpareRelease(lambda: target.endpoints, target.state_dir)
        self._removals.release_at_once(spent)

    def finish(self) -> None:
        if self._removals:
            self._removals.finish()
