"""`--peer` and `--tracker` of commands that turn to running peers, and whom they mean."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import click

from zlb.cli.options import command as shared
from zlb.cli.options import types
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.ids import Endpoint
from zlb.membership.grid_target import GridTarget, find_grid_peers

Function = Callable[..., Any]


def reaching_peers(heading: str) -> Callable[[Function], Function]:
    """Give a command the options `--peer`, `--tracker` and `--state-dir`, for `find_endpoints`."""
    peer = shared.peer_option(
        heading,
        "A running peer; the others are discovered. Repeatable.",
        show_default="this machine's grid, or its usual peer",
    )
    tracker = shared.tracker_option(heading, "A tracker, which knows the peers; repeatable.")
    return lambda function: peer(tracker(shared.keys_option(heading)(function)))


def find_endpoints(peers: tuple[Endpoint, ...], trackers: tuple[Endpoint, ...]) -> tuple[Endpoint, ...]:
    """Return where the peers listen that a user means: who is named, on the roster, or in this machine's grid.

    Raise `ZlbError` if no tracker answers, or none knows a peer.
    """
    from zlb.drivers.running_nodes import select_peers
    from zlb.membership.own_nodes import find_own_nodes
    from zlb.tracker.lookup import find_trackers

    state_dir = shared.chosen_state_dir()
    if trackers:
        from zlb.tracker.tracker_client import find_peers

        found = peers + find_peers(find_trackers(state_dir, trackers).endpoints, state_dir)
        if not found:
            raise ZlbError(
                "no peer is registered with the trackers: start one with zlb-peer --tracker",
                ExitCode.UNREACHABLE,
            )
        return found
    if peers:
        return peers
    running = select_peers(find_own_nodes(state_dir))
    found = find_grid_peers(state_dir) or running or _ask_found_trackers(state_dir)
    return found or (Endpoint(types.DEFAULT_PEER),)


def _ask_found_trackers(state_dir: Path) -> tuple[Endpoint, ...]:
    """Return the peers of our own trackers. A peer with --listen is listed only there."""
    from zlb.tracker.lookup import find_trackers
    from zlb.tracker.tracker_client import find_peers

    trackers = find_trackers(state_dir).own
    try:
        return find_peers(trackers, state_dir) if trackers else ()
    except ZlbError as error:
        shared.complain(click.get_current_context(), f"{error}; trying the default port")
        return ()


def select_target(
    state_dir: Path,
    local: int | None,
    peer: tuple[Endpoint, ...],
    tracker: tuple[Endpoint, ...],
    typed: set[str],
    engine: object = None,
) -> GridTarget:
    """The command line wins over the environment. Within that the order is: local, engine, trackers, peers.

    An `engine` is still an address in the result.
    """
    typed = {"local", "engine", "peer", "tracker"} & typed
    if len(typed) > 1:
        first, second, *_ = sorted(typed)
        raise click.UsageError(f"--{first} and --{second} cannot be combined")
    target = GridTarget(state_dir, types.ONE_PER_CORE, is_named=True)
    if local is not None and typed <= {"local"}:
        return target._replace(slots=local)
    if engine is not None and typed <= {"engine"}:
        return target._replace(engine=engine)
    if tracker and "peer" not in typed:
        from zlb.tracker.lookup import find_trackers

        return target._replace(trackers=find_trackers(state_dir, tracker).endpoints)
    return target._replace(peers=peer, is_named=bool(peer))
