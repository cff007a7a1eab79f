"""Runs file servers: connects their nodes with a bus, and with a directory on disk.

The server is stateless, with caches. Open files and read-ahead give it the speed of a stateful server, and a restart
loses nothing. The price is no locks, and that an open file does not survive its removal.
"""

import secrets
import time
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import zmq

from zlb.core.errors import ExitCode, ZlbError
from zlb.core.events import Event
from zlb.core.ids import Endpoint, NodeId
from zlb.core.limits import FILE_REPLIES_QUEUED_MAX
from zlb.core.node import Node
from zlb.drivers.reactor import Reactor
from zlb.drivers.runtime import run_reactor
from zlb.drivers.stop_token import StopToken
from zlb.drivers.system import require_posix
from zlb.drivers.system.this_process import keep_freed_memory
from zlb.files.file_store import FileStore, Storage
from zlb.files.numbered_files import NumberedFiles
from zlb.files.shared_directory import SharedDirectory
from zlb.membership.connections import open_bus
from zlb.membership.key_filter import KeyFilter
from zlb.nodes.directory_server import DirectoryServer
from zlb.nodes.file_server import FileServer


class SharingStarted(NamedTuple):
    """Files are served at `endpoint`. `on_event` gets this first."""

    endpoint: Endpoint


class ServerAccess(NamedTuple):
    """Where a server listens, whose keys it uses, and whether the grid's volunteers may read."""

    listen: Endpoint
    state_dir: Path
    admits_volunteers: bool


OnEvent = Callable[[Event | SharingStarted], None]


def serve_directory(
    root: Path,
    writable: bool,
    bytes_max: int | None,
    access: ServerAccess,
    on_event: OnEvent,
    stop: StopToken,
) -> None:
    """Serve the files below `root` until `stop` is requested. Clients can make them take `bytes_max` together.

    Raises `ZlbError`: FAILED if the directory cannot be read, BIND if the endpoint is taken.
    """
    keys = KeyFilter.for_server(access.state_dir)
    storage = _open_storage(lambda: SharedDirectory(root, writable, bytes_max=bytes_max, keys=keys), root)
    _serve(FileServer(time.time_ns()), access, on_event, stop, storage)


def serve_numbered_files(root: Path, access: ServerAccess, on_event: OnEvent, stop: StopToken) -> None:
    """Serve files that have numbers and no names, kept in `root`. Else like `serve_directory`."""
    keys = KeyFilter.for_server(access.state_dir)
    storage = _open_storage(lambda: NumberedFiles(root, keys), root)
    _serve(FileServer(time.time_ns()), access, on_event, stop, storage)


def serve_names(files: Endpoint, access: ServerAccess, on_event: OnEvent, stop: StopToken) -> None:
    """Serve directories that are kept in the numbered files at `files`. Clients read and write content there."""
    require_posix("serving files")
    boot = time.time_ns()
    node = DirectoryServer(boot, f"names-{secrets.token_hex(8)}", files)
    _serve(node, access, on_event, stop, dialled=(files,))


def _open_storage(create: Callable[[], Storage], root: Path) -> Storage:
    require_posix("serving files")
    try:
        return create()
    except OSError as error:
        raise ZlbError(f"cannot serve {root}: {error.strerror}", ExitCode.FAILED) from None


def _serve(
    node: Node,
    access: ServerAccess,
    on_event: OnEvent,
    stop: StopToken,
    storage: Storage | None = None,
    dialled: tuple[Endpoint, ...] = (),
) -> None:
    keep_freed_memory()
    context: zmq.Context[zmq.Socket[bytes]] = zmq.Context()
    bus = open_bus(
        NodeId("files"),
        access.state_dir,
        dialled,
        access.listen,
        context=context,
        queue_max=FILE_REPLIES_QUEUED_MAX,
        admits_volunteers=access.admits_volunteers,
    )
    assert bus.listen is not None
    # A file server's workers only answer its messages, so they need no protection from a flood.
    reactor = Reactor(node, bus, on_event, None if storage is None else FileStore(storage), yields=False)
    on_event(SharingStarted(bus.listen))
    run_reactor(reactor, stop)
    context.term()
