"""Tells the private directory which outside paths a command names: see `workspace/moved_in/`."""

import glob
import os
import re
from collections.abc import Mapping, Sequence
from functools import lru_cache

from zlb.calls.exchange.command_errors import LAST_ROUND
from zlb.calls.exchange.host_variables import is_at_home
from zlb.commands.requirements import ItemNeeds, RequiredPath, expand
from zlb.commands.worker.outside_links import find_original_directory, locate
from zlb.core.limits import COMPARED_ENTRIES_MAX
from zlb.workspace.directory.running_call import running
from zlb.workspace.moved_in.watch import Naming
from zlb.workspace.outside_paths import PathKind
from zlb.workspace.project_paths import is_within

_WORD = re.compile(r"[^\W_]+")


def watch_for_moves(needs: ItemNeeds, values: Sequence[str], variables: Mapping[str, str]) -> None:
    """Call this just before the command starts, when its paths lead where they will lead for it."""
    if running.batch.directory is None:
        return
    watch = running.batch.directory.moves
    watch.spare_tag = needs.spare_tag or watch.spare_tag
    named: list[str] = []
    patterns = []
    removed = []
    for required in needs.paths:
        if required.is_in_cache and needs.round_mark == LAST_ROUND:  # it may be using this machine's own
            watch.is_seen_by_submitter = False
        if required.kind == PathKind.DECLARED and required.pattern:
            watch.is_seen_by_submitter = is_at_home()
        if _is_only_removed(required, needs, values):
            removed.append(expand(required.pattern, variables, glob.escape))
            continue
        if required.shown_pattern:
            patterns.append(expand(required.pattern, variables, glob.escape))
            if required.script:  # as in `mv ~/inbox/$1 .`
                named += (patterns[-1].replace("*", value, 1) for value in values if value)
            continue
        path = expand(required.spelling, variables)
        watch.add_destination(os.path.join(path, required.new_entry))
        if required.pattern:  # else it is a program, or the directory of an output
            named.append(path)
    with running.call.unfollowed():
        for path in named:
            watch.add(_locate_original(path), _find_naming(path, values))
        for pattern in patterns:  # last, because the first naming of a path counts
            naming = _find_naming(pattern, values)
            watch.add_matches(_locate_originals(pattern), naming if naming is Naming.OWN else Naming.POSSIBLE)
        for pattern in removed:
            watch.add_matches(_locate_originals(pattern), Naming.POSSIBLE)


def _locate_original(path: str) -> str:
    """In a portable copy, `../raw` is a link that is removed after the item, which must not pass for a move."""
    return locate(path, find_original_directory(path))


def _locate_originals(pattern: str) -> str:
    return locate(pattern, glob.escape(find_original_directory(pattern)))


def _is_only_removed(required: RequiredPath, needs: ItemNeeds, values: Sequence[str]) -> bool:
    """Return whether nothing suggests that the item has read it. Undo may then take the item's outputs back."""
    if not required.is_removed or not required.pattern or required.shown in values:
        return False
    removed = os.path.abspath(required.shown)
    inputs = (other for other in needs.paths if other.pattern and not other.is_removed)
    for other in inputs:
        path = os.path.abspath(other.shown)
        if is_within(removed, path) or is_within(path, removed):
            return False
        is_pattern = other.shown_pattern or required.shown_pattern
        if is_pattern and os.path.dirname(path) == os.path.dirname(removed):
            return False
    return True


def _find_naming(path: str, values: Sequence[str]) -> Naming:
    """A value may be a part of the path, or a whole command line."""
    words = _join_words(path)
    for value in map(_join_words, values):
        if value in words or words in value:
            return Naming.OWN
    return Naming.COMMON


@lru_cache(4 * COMPARED_ENTRIES_MAX)
def _join_words(text: str) -> str:
    """The item `1` is a part of `/in/1.dat`, but not of `/in/10.dat`."""
    return f" {' '.join(_WORD.findall(text))} "
