"""Removes spares in batches, also from peers' disks, once the files are delivered. See `workspace/moved_in/`."""

import shutil
from collections import deque
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from zlb.core import humanize
from zlb.core.errors import ZlbError
from zlb.core.ids import Endpoint, find_machine
from zlb.core.limits import KEEPER_CALL_DEPTH
from zlb.drivers.step_thread import StepThread
from zlb.workspace.warned import warn_once

if TYPE_CHECKING:
    from concurrent.futures import Future

    from zlb.calls.runners.machine_calls import MachineCalls
    from zlb.workspace.moved_in.completion import SpentSpares

ANSWER_S = 20.0


class SpareRelease:
    """The removals of one run, collection or `Grid`. Each owner uses only one of the two `release` methods."""

    def __init__(self, list_endpoints: Callable[[], Sequence[Endpoint]], state_dir: Path) -> None:
        self._list_endpoints = list_endpoints
        self._state_dir = state_dir
        self._sender: StepThread | None = None
        """Started by the first removal: most runs leave no spares."""
        self._waiting: deque[SpentSpares] = deque()
        """The next batch: what has been delivered while the thread was flushing."""
        self._calls: dict[str, MachineCalls] = {}
        self._sent: deque[tuple[str, str, Future[None]]] = deque()
        """Each removal, with its peer and directory."""
        self._unreachable: set[str] = set()

    def release(self, spent: SpentSpares) -> None:
        """A thread flushes and connects for a batch of items, which must not delay deliveries."""
        self._sender = self._sender or StepThread("zlb-spares", "cannot remove the spares of delivered files")
        self._waiting.append(spent)
        self._sender.submit(self._remove_waiting)

    def release_at_once(self, spent: SpentSpares) -> None:
        """For Python calls: the program may list the directory as soon as it has the result, or exit."""
        self._waiting.append(spent)
        self._remove_waiting()
        self._await_answers()

    def _remove_waiting(self) -> None:
        from zlb.workspace.moved_in.completion import remove_spares

        batch = [self._waiting.popleft() for _ in range(len(self._waiting))]
        for peer, folder in remove_spares(batch):
            self._send(peer, folder)

    def _send(self, peer: str, folder: str) -> None:
        from zlb.calls.runners.machine_calls import MachineCalls

        if peer in self._unreachable:
            return
        try:
            if peer not in self._calls:
                endpoints = self._list_endpoints()
                if not endpoints:  # it is an engine's worker
                    self._give_up(peer, folder)
                    return
                self._calls[peer] = MachineCalls(
                    find_machine(peer), endpoints, self._state_dir, KEEPER_CALL_DEPTH
                )
            ignores_errors = True  # a repeated delivery finds it gone
            self._sent.append((peer, folder, self._calls[peer].submit(shutil.rmtree, folder, ignores_errors)))
        except OSError, RuntimeError, ZlbError:  # no call can start while the interpreter exits
            self._give_up(peer, folder)

    def _give_up(self, peer: str, folder: str) -> None:
        self._unreachable.add(peer)
        text = (
            f"cannot reach {humanize.shorten(peer)}, so it keeps spares of delivered files, such as {folder}"
        )
        warn_once(f"spares on {peer}", text)

    def finish(self) -> None:
        """Wait for the answers, and disconnect."""
        if self._sender:
            self._sender.join()
            self._sender = None
        self._await_answers()
        while self._calls:
            self._calls.popitem()[1].close()

    def _await_answers(self) -> None:
        while self._sent:
            peer, folder, removal = self._sent.popleft()
            try:
                if peer not in self._unreachable:
                    removal.result(ANSWER_S)
            except OSError, ZlbError:
                self._give_up(peer, folder)
