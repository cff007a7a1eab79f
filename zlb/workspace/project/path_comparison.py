"""On the user's machine: warns if a call would have found or left something else here than on its worker.

The facts arrive after the call has ended. On a shared disk, other calls or the program may have changed the path since,
so a difference does not count if the directory may be shared and the path has changed since the access.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Mapping, Sequence
from pathlib import PurePath

from zlb.core import humanize
from zlb.core.limits import OUTSIDE_WARNINGS_MAX
from zlb.drivers.system.fresh_status import fresh_stat
from zlb.store.versions import sign_copy
from zlb.workspace.model_cache import is_login_token
from zlb.workspace.outside_paths import (
    advise_declaring,
    advise_including,
    advise_on_own_path,
    choose_include,
    is_temporary,
    is_users_path,
    widen_include,
)
from zlb.workspace.parts import ProjectParts
from zlb.workspace.path_facts import PathFact, summarize_contents
from zlb.workspace.project_paths import is_within
from zlb.workspace.sharing import ROOT_INODES, may_be_shared
from zlb.workspace.warned import warn_on_stderr

CLOCK_SLACK_NS = 2_000_000_000
"""For the clocks of a worker and its file server, and for coarse file times."""
_EFFECTS = {
    "missed": "a {item} on {machine} did not find {path}, which exists here",
    "read": "a {item} on {machine} has read {path}, which has other contents here",
    "written": "a {item} on {machine} has written {path}, which does not come back",
    "refused": "a call on {machine} could not create {path}",
    "mentioned": "a call on {machine} may need {path}, which exists here but not there",
    "program": "a call on {machine} did not find the program {name}, which is {path} here",
}


class PathComparison:
    """The receiver of one program's `PathFact`s. It warns once for each remedy.

    `included` are the paths in force. It adds the cause of each warning to `effects`, which checkpoints keep.
    """

    def __init__(
        self, parts: ProjectParts, included: Sequence[str], effects: list[str], for_commands: bool = False
    ) -> None:
        self._for_commands = for_commands
        self.parts = parts
        self._included = included
        self._effects = effects
        self._covered: list[str] = []
        """The paths for which an include was advised."""
        self._topics: set[str] = set()
        self.is_logged = False
        """Whether the facts were received before, so that their job repeats the warnings by itself. `KeptResultReader`
        sets it."""

    def receive(self, entries: Mapping[str, str], where: str) -> None:
        fact = _decode(entries.get("fact", ""))
        if fact is None or len(self._topics) >= OUTSIDE_WARNINGS_MAX:
            return
        path = self._find_here(fact)
        if fact.access == "mentioned" and fact.depth > 1 and not os.path.exists(path):
            path = os.path.dirname(path)  # an output needs its directory, which the worker lacks too
            fact = fact._replace(depth=fact.depth - 1)
        if not path or any(is_within(path, covered) for covered in self._covered) or not _differs(fact, path):
            return
        machine = humanize.shorten(where) or "this machine"
        item = "command" if self._for_commands else "call"
        effect = _EFFECTS[fact.access].format(item=item, machine=machine, path=path, name=fact.path)
        if fact.access == "program" and (self.parts.contains(path) or not is_users_path(path)):
            self._warn(f"program {path}", effect, ": install it there")
        elif fact.access == "program":  # an included directory stays in PATH
            self._advise(os.path.dirname(path), effect)
        elif is_users_path(path) and not is_login_token(path):
            self._advise(path, effect)

    def find_missed(self, word: str) -> str:
        """Return the user's path that an encoded fact shows to be missing elsewhere; nothing if there is none."""
        fact = _decode(word)
        if fact is None or fact.is_same_machine:
            return ""
        path = self._find_here(fact)
        if is_users_path(path) and _differs(fact, path):
            return path
        return ""

    def _find_here(self, fact: PathFact) -> str:
        """A path in the worker's home was spelt with `~`, unless this machine has that directory too."""
        if fact.access == "program":
            found = shutil.which(fact.path)
            return os.path.abspath(found) if found else ""
        if not fact.home or not is_within(fact.path, fact.home):
            return fact.path
        own = os.path.expanduser("~") + fact.path.removeprefix(fact.home)
        if not os.path.isdir(fact.home) or (os.path.exists(own) and not os.path.exists(fact.path)):
            return own
        return fact.path

    def _advise(self, path: str, effect: str) -> None:
        root = self.parts.root
        if self.parts.contains(path):
            self._warn(f"own path of {root}", effect, f": {advise_on_own_path(root, bool(self._included))}")
            return
        include = choose_include(path, root)
        if not include:
            self._warn(f"outside {path}", effect, f": {advise_including(path, self._for_commands)}")
            return
        include = widen_include(include, self._covered, root)
        earlier = [*self._included, *filter(os.path.exists, self._covered)]
        advice = advise_including(include, self._for_commands, earlier=earlier, root=root)
        self._covered.append(include)
        if is_temporary(path) and not self._for_commands:
            advice = f"if it comes from tempfile, pass dir='.' there; otherwise {advice}"
        own = f"if each machine has its own, {advise_declaring([include], self._for_commands)}"
        self._warn(f"outside {include}", effect, f". It is outside the project ({own}): {advice}")

    def _warn(self, topic: str, effect: str, ending: str) -> None:
        if topic not in self._topics:
            self._topics.add(topic)
            self._effects.append(effect)
            warn_on_stderr(topic, effect + ending, self.is_logged)


def _decode(word: str) -> PathFact | None:
    """Return None for what this release cannot read, or what is no path on this system."""
    import json

    import msgspec

    try:
        fact = msgspec.convert(json.loads(word)[: len(PathFact._fields)], PathFact)
        if b"\0" in os.fsencode(fact.path):
            return None
    except (ValueError, TypeError, KeyError, RecursionError, msgspec.ValidationError):
        return None
    if fact.access == "program":
        return None if os.path.dirname(fact.path) else fact
    return fact if os.path.isabs(fact.path) and 0 < fact.depth <= len(PurePath(fact.path).parents) else None


def _differs(fact: PathFact, path: str) -> bool:
    """Return whether the access would have had another effect at `path` on this machine."""
    if fact.access == "program":
        return True
    if fact.access == "refused":
        return os.access(next(filter(os.path.exists, PurePath(path).parents), path), os.W_OK)
    try:
        status = fresh_stat(path)
        if fact.access == "read" and summarize_contents(path, status) == fact.contents:
            return False
    except OSError:
        return fact.access == "written" and not _is_explained_by_later_change(
            fact, path, os.path.dirname(path)
        )
    # Some network file systems give each client its own inode numbers.
    signature = (0, status.st_mtime_ns) if os.path.isdir(path) else sign_copy(status)
    if fact.access == "written" and signature == (fact.contents, fact.time_ns):
        return False
    return not _is_explained_by_later_change(fact, path, path)


def _is_explained_by_later_change(fact: PathFact, path: str, changed: str) -> bool:
    """`changed` is the fact's `path` on this machine, or its directory."""
    directory = os.path.normpath(os.path.join(path, *[os.pardir] * fact.depth))
    if not may_be_shared(directory, fact.inode):
        return False
    # `/tmp`, and a disk such as `/data`, have the same inode number on many machines.
    is_distinctive = is_users_path(directory) and fact.inode not in ROOT_INODES
    if not (fact.is_same_machine or is_distinctive):
        return False
    try:
        return fresh_stat(changed).st_ctime_ns >= fact.time_ns - CLOCK_SLACK_NS
    except OSError:
        return False
