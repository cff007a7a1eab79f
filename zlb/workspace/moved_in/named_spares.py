"""Warns at submission if an item or an argument is another run's spare, as after a listing of a whole inbox."""

import os
import re
import shlex
from collections.abc import Iterable
from functools import lru_cache
from pathlib import PurePath

from zlb.workspace.moved_in import SPARE_MARK
from zlb.workspace.warned import warn_on_stderr

PATH_LENGTH_MAX = 4096
_PICKLED_MARK = re.compile(re.escape(SPARE_MARK.encode()))
_SPARE = rf"(?<![^/\\\s'\"]){re.escape(SPARE_MARK)}\w[\w-]*"
"""It matches neither a pattern that excludes spares, nor the visible directory that a failed item leaves."""


def may_name_spare(pickled: bytes | memoryview) -> bool:
    """A quick test before `warn_of_spares`."""
    return _PICKLED_MARK.search(pickled) is not None


def warn_of_spares(values: Iterable[object]) -> None:
    """Look at strings and paths, also in plain containers."""
    queue = list(values)
    opened = set()
    for value in queue:
        if type(value) is str:
            if len(value) <= PATH_LENGTH_MAX and SPARE_MARK in value:
                _check_text(value)
        elif type(value).__module__ == PurePath.__module__:
            queue.append(str(value))
        elif id(value) in opened:
            continue
        elif type(value) is tuple or type(value) is list or type(value) is set:
            opened.add(id(value))
            queue += value
        elif type(value) is dict:
            opened.add(id(value))
            queue += [*value, *value.values()]


def _check_text(text: str) -> None:
    if found := re.search(_SPARE, text):
        fact = f"an item names {text[: found.end()]}, where zlb keeps another run's undelivered files"
        advice = f"Leave it out, as with find's test -not -path '*{SPARE_MARK}*'"
        warn_on_stderr("named spare", f"{fact}. {advice}{_advise_on_place(text[: found.end()])}")


@lru_cache(1)
def _advise_on_place(spare: str) -> str:
    """Nobody knows how much the program lists, so this suggests the highest directory that would work."""
    from zlb.workspace.moved_in.hidden_places import PLACE_NAME, list_parents_on_mount, list_searched

    start = ". To keep later spares away from your data"
    folder = os.path.dirname(os.path.realpath(spare))
    if not os.path.lexists(spare):  # it is a bare name, or part of a command line
        return f"{start}, run this in a parent directory on the same disk: mkdir -m 1777 {PLACE_NAME}"
    if folder in list_searched(folder):  # the program lists that place too
        return ""
    for parent in reversed(list_parents_on_mount(folder)[1:]):
        place = os.path.join(parent, PLACE_NAME)
        if os.access(parent, os.W_OK) and not os.path.lexists(place):
            mode = "700" if os.access(spare, os.W_OK) else "1777"  # items may run under another account
            return f"{start}, run: mkdir -m {mode} {shlex.quote(place)}"
    return f"{start}, move that into a subdirectory, and run this beside it: mkdir -m 1777 {PLACE_NAME}"
