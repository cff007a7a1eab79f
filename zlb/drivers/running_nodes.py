"""Which peers and trackers of a state directory are running on this machine.

Knocking at the usual ports would also find the nodes of other accounts, and a process id may be reused. So each node
writes its endpoint to a numbered file in `running/HOST/`, and holds a lock on that file. The system releases the lock
however the process ends. An unlocked file means nothing, and the next node reuses it.

A node lists itself before it listens. A search that a script starts at the same moment can then wait for it.
"""

import json
import logging
import os
import time
from contextlib import suppress
from pathlib import Path
from typing import IO, Literal, NamedTuple, Self

from zlb.core.ids import Endpoint
from zlb.drivers.directory_versions import STATE_FORMAT, check_directory
from zlb.drivers.system.locks import claim_file, is_claimed, release_claimed, rewrite_claimed
from zlb.drivers.system.private_files import belongs_to_another

log = logging.getLogger(__name__)

NodeKind = Literal["peer", "tracker", "gateway"]
DIRECTORY = "running"
NAMED_ONLY = "named"
"""The group of peers that listen where their user has chosen. Commands use such a peer only if they name it."""
LISTED_MAX = 1024
START_S, START_POLL_S = 15.0, 0.05
"""How long a node that is starting is waited for, and how often its file is read meanwhile."""


class RunningNode(NamedTuple):
    """A peer or tracker, as its file describes it."""

    kind: NodeKind
    pid: int
    endpoint: Endpoint
    """Where this machine dials it. It is empty while the node starts."""
    takes_searches: bool
    """Whether searches that name no target may go to it."""
    grid: str | None = None
    """The id of the grid whose keys it uses, or "" for none. It is None while it starts."""
    cluster: str = ""
    """The id of a tracker's cluster, once that has one."""

    @property
    def is_awaited(self) -> bool:
        """Whether it is another process, which does not listen yet."""
        return not self.endpoint and self.pid != os.getpid()


class NodeEntry:
    """The file that lists this process until it is exited. Without a usable directory, nobody finds the process.

    The nodes of a `group` are listed only for those who ask for that group.
    """

    def __init__(self, state_dir: Path, kind: NodeKind, takes_searches: bool = True, group: str = "") -> None:
        check_directory(state_dir, STATE_FORMAT)
        self._node = RunningNode(kind, os.getpid(), Endpoint(""), takes_searches)
        self._directory = _locate(state_dir) / group
        self._file: IO[str] | None = None

    def __enter__(self) -> Self:
        self.publish(Endpoint(""))
        return self

    def __exit__(self, *error: object) -> None:
        if self._file is not None:
            release_claimed(self._file)

    @property
    def takes_searches(self) -> bool:
        return self._node.takes_searches

    def decline_searches(self) -> None:
        """Takes effect at the next `publish`."""
        self._node = self._node._replace(takes_searches=False)

    def publish(self, endpoint: Endpoint, grid: str | None = None, cluster: str = "") -> None:
        node = self._node._replace(endpoint=endpoint, grid=grid, cluster=cluster)
        try:
            self._file = self._file or self._claim()
            rewrite_claimed(self._file, json.dumps(node._asdict()))
        except OSError as error:
            if endpoint and not cluster:
                log.warning("others find this %s only if you name %s: %s", self._node.kind, endpoint, error)

    def _claim(self) -> IO[str]:
        self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        for number in range(LISTED_MAX):
            if claimed := claim_file(self._directory / f"{self._node.kind}-{number}"):
                return claimed
        raise OSError(f"{LISTED_MAX} others are listed in {self._directory}")


def list_running(state_dir: Path, group: str = "") -> list[RunningNode]:
    """Return the running nodes, including those that are starting."""
    if not os.path.isdir(state_dir / DIRECTORY):  # the usual case, in which nothing more is imported
        return []
    try:
        paths = sorted((_locate(state_dir) / group).iterdir())
    except OSError:  # only other hosts or accounts have used it
        return []
    return [node for node in map(_read_node, paths) if node is not None]


def list_with_named(state_dir: Path) -> list[RunningNode]:
    """Return what `list_running` does, and then the peers that listen where their user has chosen."""
    return list_running(state_dir) + list_running(state_dir, NAMED_ONLY)


def wait_for_running(state_dir: Path, patience_s: float = START_S) -> list[RunningNode]:
    """Return the nodes that listen, after those that are starting have begun to listen or have ended."""
    deadline = time.monotonic() + patience_s
    while True:
        nodes = list_running(state_dir)
        is_starting = any(node.is_awaited for node in nodes)
        if not is_starting or time.monotonic() >= deadline:
            return [node for node in nodes if node.endpoint]
        time.sleep(START_POLL_S)


def select_peers(nodes: list[RunningNode]) -> tuple[Endpoint, ...]:
    """Return where the peers among these nodes listen."""
    return tuple(node.endpoint for node in nodes if node.kind == "peer" and node.endpoint)


def _read_node(path: Path) -> RunningNode | None:
    with suppress(OSError, ValueError, KeyError, TypeError):  # it is being written, or is not one of ours
        if is_claimed(path) and not belongs_to_another(path):
            fields = json.loads(path.read_bytes())
            return RunningNode(**{name: fields[name] for name in RunningNode._fields if name in fields})
    return None


def _locate(state_dir: Path) -> Path:
    """Hosts and containers may share a state directory, but cannot use each other's loopback nodes."""
    from zlb.drivers.system.host_name import identify_loopback

    return state_dir / DIRECTORY / identify_loopback()
