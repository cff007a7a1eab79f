"""A user whose work runs on a Dask or Ray cluster."""

import time
from contextlib import suppress
from dataclasses import replace

from tests.modes.attached_user import AttachedUser
from tests.modes.grids import Server
from tests.modes.outcomes import Outcome
from tests.modes.processes import Process, Stuck, wait_until

OVERLAP_S = 2
"""A command may take a moment to notice that its worker has retired."""


class EngineUser(AttachedUser):
    """A worker that the scenario has `restarted` is retired, and starts again after the round."""

    def __init__(self, lab, scenario) -> None:
        super().__init__(lab, scenario)
        self.work = replace(self.work, engine=lab.grid.address)
        self.terminal.variables |= lab.grid.variables

    def strike(self, peer: Server) -> None:
        if self.fault.kind != "peer restarted":
            super().strike(peer)
            return
        count = len(self.list_starts())
        self.lab.grid.retire(peer)
        self._switched_off = peer
        with suppress(Stuck):  # the other workers may be busy
            wait_until(lambda: len(self.list_starts()) > count, "a second attempt", 10)
        self.lab.note(f"sleep {OVERLAP_S}")
        time.sleep(OVERLAP_S)

    def conclude(self, process: Process) -> Outcome:
        outcome = super().conclude(process)
        if self.fault.kind:  # Dask logs each broken connection with a traceback
            return replace(outcome, servers_said="")
        return outcome
