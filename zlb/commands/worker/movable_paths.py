"""Tells the private directory which outside paths a command names: see `workspace/moved_in/`."""

from __future__ import annotations

import glob
import os
from collections.abc import Mapping, Sequence

from zlb.calls.exchange.host_variables import is_at_home
from zlb.commands.requirements import ItemNeeds, expand
from zlb.workspace.directory.running_call import running
from zlb.workspace.moved_in.watch import Naming
from zlb.workspace.outside_paths import PathKind


def watch_for_moves(needs: ItemNeeds, values: Sequence[str], variables: Mapping[str, str]) -> None:
    """Call this just before the command starts, when its paths lead where they will lead for it."""
    if running.batch.directory is None:
        return
    watch = running.batch.directory.moves
    named = []
    patterns = []
    for required in needs.paths:
        if required.kind == PathKind.DECLARED and required.pattern:
            watch.is_seen_by_submitter = is_at_home()
        if required.shown_pattern:
            patterns.append(expand(required.pattern, variables, glob.escape))
            continue
        path = expand(required.spelling, variables)
        watch.add_destination(os.path.join(path, required.new_entry))
        if required.pattern:  # else it is a program, or the directory of an output
            named.append(path)
    with running.call.unfollowed():
        for path in named:
            watch.add(path, _find_naming(path, values))
        for pattern in patterns:  # last, because the first naming of a path counts
            watch.add_matches(pattern)


def _find_naming(path: str, values: Sequence[str]) -> Naming:
    """A value may be a part of the path, or a whole command line."""
    for value in values:
        if value in path or path in value:
            return Naming.OWN
    return Naming.COMMON
