"""Checks that this machine's peer serves its tasks, for the readiness probe of a container: `zlb doctor --ready`.

While a peer serves, it lists itself a second time in its state directory, in a group of its own. Asking the peer would
take a link, which a crowded peer refuses, and which its log would report at every probe.
"""

from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

from zlb.drivers.running_nodes import NodeEntry, list_running
from zlb.membership.machine_checks import Finding
from zlb.membership.peer_probe import list_own_peers, probe_peers

SERVING = "serving"
"""The group of the peers that serve their tasks."""
NOT_SERVING = "it may have no --tasks, still import them, or be paused: see its log"


class ServingEntry(ExitStack):
    """The peer's side of the check."""

    def __init__(self, state_dir: Path) -> None:
        super().__init__()
        self._state_dir = state_dir

    def update(self, is_serving: bool) -> None:
        self.close()
        if is_serving:
            self.enter_context(NodeEntry(self._state_dir, "peer", group=SERVING))


def check_readiness(state_dir: Path) -> Iterator[Finding]:
    """Yield the findings of `probe_peers`, and for each peer whether it serves its tasks."""
    yield from probe_peers(state_dir)
    serving = {node.pid for node in list_running(state_dir, SERVING)}
    for peer in list_own_peers(state_dir):
        if peer.pid in serving:
            yield Finding("tasks", f"process {peer.pid} serves its tasks")
        else:
            yield Finding("tasks", f"process {peer.pid} serves no tasks", NOT_SERVING, is_problem=True)
