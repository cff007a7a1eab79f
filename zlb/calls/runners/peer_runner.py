"""Runs batches of calls on peers.

The program calls its `Runner` from any thread, but `CallScheduler` is a pure core that belongs to one. These parts
stand between them, each with its own state:

```
 the program's threads          the thread zlb-grid
 PeerRunner ── kick, stop ────► BatchTracker ◄── take, events ── PeerConnection ──► CallSubmitter ══► peers
     │                            └─ ResultBuffers                 │
     └──────── waits for peers ─► PeerAnswers ◄────────────────────┘
```

Questions, such as how many slots there are, go straight to the scheduler's methods "for any thread".
"""

import time
from pathlib import Path
from typing import TYPE_CHECKING

from zlb.calls.client.call_queue import Runner
from zlb.calls.packing.call_batch import Batch, NextBatch, OnOutput
from zlb.calls.runners.batch_tracker import BatchTracker
from zlb.calls.runners.peer_connection import PeerConnection
from zlb.calls.runners.peer_options import PeerRunOptions
from zlb.core.capacity import Needs
from zlb.core.ids import Endpoint, NodeId
from zlb.workspace.undo.arrivals import ArrivalRoom

if TYPE_CHECKING:
    from zlb.calls.client.referee import Referee


class PeerRunner(Runner):
    """A runner that uses the peers at `endpoints` and those that they know, with the key in `state_dir`.

    Raise `Unreachable` if none answers in time, and `Refused` if none runs our functions.
    """

    is_remote = True

    def __init__(
        self,
        endpoints: tuple[Endpoint, ...],
        state_dir: Path,
        feed: NextBatch,
        on_output: OnOutput,
        options: PeerRunOptions,
    ) -> None:
        self._connection = PeerConnection(endpoints, state_dir, options)
        room = None
        if not options.delegation:  # a keeper's owner must not lose versions to somebody else's job
            room = ArrivalRoom(state_dir)
        self._batches = BatchTracker(self._connection, feed, on_output, options, room)
        self._scheduler = self._connection.node.calls
        self.grid_name = self._connection.grid_name
        self.home_folder = self._connection.home_folder
        self.fetched = self._connection.fetched
        self.count_uploaded = self._connection.count_uploaded
        self._connection.open(self._batches)

    def kick(self) -> None:
        self._batches.kick()

    def stop(self, batch: Batch, running: bool = True) -> None:
        self._batches.stop(batch, running)

    def close(self) -> None:
        self._connection.close()

    def discover(self) -> None:
        self._connection.discover()

    def add_subject(self, subject: str) -> None:
        self._connection.record.add_subject(subject)

    @property
    def referee(self) -> Referee:
        return self._connection.referee

    @property
    def slots(self) -> int:
        return self._scheduler.count_slots()

    def list_peers(self, needs: Needs | None = None) -> list[NodeId]:
        """Return the peers that have a session, and could run a call with these `needs`."""
        if needs is None:
            return list(self._scheduler.sessions)
        return self._scheduler.peers.list_fitting(needs)

    def count_gpus(self, needs: Needs) -> dict[NodeId, int]:
        sessions = list(self._scheduler.sessions.values())
        lenders = (one for one in sessions if one.status.gpus and not one.is_volunteer)
        return {one.node: one.status.gpus for one in lenders if not one.explain_misfit(needs)}

    def holds_back(self, needs: Needs) -> bool:
        if self._connection.failure:  # then every batch is taken, to end it
            return False
        return self._scheduler.unplaced.is_blocked(needs)

    def fit_memory(self, needs: Needs) -> int:
        self.discover()
        largest = self._scheduler.peers.find_memory_max(needs)
        if not largest:  # no peer suits the other needs
            return needs.memory
        return min(needs.memory, largest)

    def explain_misfit(self, needs: Needs) -> str:
        if self._batches.awaits_peers:
            return ""
        return self._scheduler.peers.explain_lasting_misfit(time.monotonic_ns(), needs)

    def explain_wait(self) -> str:
        return self._scheduler.waits.explain()

    def is_hindered(self) -> bool:
        return self._scheduler.waits.is_hindered()
