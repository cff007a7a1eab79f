"""On the user's machine: finds out if a call would have found or left something else here than on its worker.

If that is certain, `find_objection` lets the call fail before its files are delivered. Otherwise `receive` warns.

The facts arrive after the call has ended. On a shared disk, other calls or the program may have changed the path since,
so a difference does not count if the directory may be shared and the path has changed since the access.
"""

import os
import shutil
from collections.abc import Iterable, Mapping, Sequence
from pathlib import PurePath
from typing import NamedTuple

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
    is_scratch,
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
_CERTAIN = frozenset(("missed", "read", "written", "refused"))
"""A call may do without a program, and may never open a path that it mentions."""


class _Remedy(NamedTuple):
    """The end of a message about a path, and the topic of all paths that it serves."""

    topic: str
    ending: str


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
        effect = self._describe(fact, path, where)
        if fact.access == "program" and (self.parts.contains(path) or not is_users_path(path)):
            self._warn(f"program {path}", effect, ": install it there")
        elif fact.access == "program":  # an included directory stays in PATH
            self._advise(os.path.dirname(path), effect)
        elif is_users_path(path) and not is_login_token(path):
            self._advise(path, effect)

    def find_objection(self, words: Iterable[str], where: str, submitted_wall_ns: int = 0) -> str:
        """Return why calls with these encoded facts have a wrong result, and the remedy; nothing if it may be right.

        With `submitted_wall_ns`, the calls have run long ago, and inputs that are newer than that prove nothing.
        """
        facts = [fact for fact in map(_decode, words) if fact and not fact.is_of_import]
        written = {fact.path for fact in facts if fact.access == "written"}
        for fact in facts:
            if fact.access not in _CERTAIN or (
                fact.path in written and is_scratch(fact.path, self.parts.root)
            ):
                continue
            path = self._find_here(fact)
            if self._is_left_to_worker(fact, path):
                continue
            if not is_users_path(path) or is_login_token(path) or not _differs(fact, path):
                continue
            if submitted_wall_ns and fact.access in ("missed", "read") and _is_newer(path, submitted_wall_ns):
                continue
            return self._describe(fact, path, where) + self._find_remedy(path).ending
        return ""

    def _is_left_to_worker(self, fact: PathFact, path: str) -> bool:
        """A call that misses a file of the project may then use the copy: see `PathObserver.refuse_missed_files`."""
        is_missed_by_call = fact.access == "missed" and not self._for_commands
        return is_missed_by_call and self.parts.contains(path) and os.path.isfile(path)

    def has_written_here(self, words: Iterable[str]) -> bool:
        """Return whether these encoded facts show a write that has reached this machine's disk."""
        written = (fact for fact in map(_decode, words) if fact and fact.access == "written")
        return any(not _differs(fact, self._find_here(fact)) for fact in written)

    def _describe(self, fact: PathFact, path: str, where: str) -> str:
        machine = humanize.shorten(where) or "this machine"
        item = "command" if self._for_commands else "call"
        return _EFFECTS[fact.access].format(item=item, machine=machine, path=path, name=fact.path)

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
        remedy = self._find_remedy(path)
        self._warn(remedy.topic, effect, remedy.ending)

    def _find_remedy(self, path: str) -> _Remedy:
        """An include is remembered, because Python's option must list the earlier ones too."""
        root = self.parts.root
        if self.parts.contains(path):
            return _Remedy(f"own path of {root}", f": {advise_on_own_path(root, bool(self._included))}")
        include = choose_include(path, root)
        if not include:
            return _Remedy(f"outside {path}", f": {advise_including(path, self._for_commands)}")
        include = widen_include(include, self._covered, root)
        earlier = [*self._included, *filter(os.path.exists, self._covered)]
        advice = advise_including(include, self._for_commands, earlier=earlier, root=root)
        if include not in self._covered and len(self._covered) < OUTSIDE_WARNINGS_MAX:
            self._covered.append(include)
        if is_temporary(path) and not self._for_commands:
            advice = f"if it comes from tempfile, pass dir='.' there; otherwise {advice}"
        own = f"if each machine has its own, {advise_declaring([include], self._for_commands)}"
        return _Remedy(f"outside {include}", f". It is outside the project ({own}): {advice}")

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
    except ValueError, TypeError, KeyError, RecursionError, msgspec.ValidationError:
        return None
    if fact.access == "program":
        return None if os.path.dirname(fact.path) else fact
    return fact if os.path.isabs(fact.path) and 0 < fact.depth <= len(PurePath(fact.path).parents) else None


def _is_newer(path: str, wall_ns: int) -> bool:
    try:
        return fresh_stat(path).st_ctime_ns > wall_ns
    except OSError:  # it has just been removed
        return True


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
