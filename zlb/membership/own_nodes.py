"""Selects the running nodes of a state directory that belong to its grid.

A node keeps the keys that it started with. One that was started before `zlb grid create` or `join` therefore cannot
work with the other members, and must not hide them.
"""

import os
from collections.abc import Iterable
from pathlib import Path

from zlb.drivers.running_nodes import RunningNode, wait_for_running
from zlb.log_once import log_once
from zlb.membership.grid_target import GRID_FILE


def identify_grid(state_dir: Path) -> str:
    """Return `GridMembership.id`, or "" outside a grid. In that case it imports nothing."""
    if not os.path.exists(state_dir / GRID_FILE):
        return ""
    from zlb.membership.grid_membership import find_grid

    grid = find_grid(state_dir)
    return "" if grid is None else grid.id


def find_own_nodes(state_dir: Path) -> list[RunningNode]:
    """Return the nodes that commands may use, after waiting for those that are starting."""
    nodes = wait_for_running(state_dir)
    return select_own(nodes, identify_grid(state_dir)) if nodes else []


def select_own(nodes: Iterable[RunningNode], grid_id: str) -> list[RunningNode]:
    """Return the nodes of that grid, and warn once about each other one."""
    own = []
    for node in nodes:
        if node.grid in (None, grid_id):
            own.append(node)
        else:
            why = (
                "belongs to another grid"
                if node.grid
                else "was started outside this grid; restart it to use it"
            )
            log_once(f"skipping a {node.kind} on this machine (process {node.pid}): it {why}")
    return own
