"""Words the options with which items that lack an outside path can run on any machine."""

import os
from collections import deque
from collections.abc import Sequence
from functools import lru_cache

from zlb.calls.exchange.virtual_environment import VirtualEnvironment
from zlb.commands.requirements import BEFORE_REMEDY, OR_DECLARING, RequiredPath
from zlb.commands.submitter.plan import CommandPlan
from zlb.core import limits
from zlb.workspace.outside_paths import (
    PathKind,
    advise_declaring,
    choose_include,
    is_users_path,
    make_include_advice,
    widen_include,
)

DECLARED_MAX = 3
"""A long error is cut."""


class PathAdvice:
    """The advice for the items of one run. Most of them get the same, because their paths lie in a few directories."""

    def __init__(self, plan: CommandPlan, trusts_peers: bool) -> None:
        self._plan = plan
        self._trusts_peers = trusts_peers
        self._advised: deque[str] = deque(maxlen=limits.OUTSIDE_WARNINGS_MAX)
        self._word_cached = lru_cache(self._word)
        self._serves_entries = lru_cache(_serves_entries)

    def advise(self, paths: Sequence[RequiredPath]) -> tuple[str, tuple[str, ...]]:
        """Return `ItemNeeds.advice` and `single_advice`. The first names all options, so that the next run works."""
        if not paths:
            return "", ()
        names = tuple((self._name(path), path.script) for path in paths)
        advice = self._word_cached(names)
        if len(set(names)) == 1:
            return advice, ()
        return advice, tuple(self._word_cached((name,)) for name in names)

    def _name(self, path: RequiredPath) -> str:
        """Return the directory of a file instead of the file, if both would get the same advice."""
        is_known_data = path.evidence and path.kind == PathKind.DATA
        if not is_known_data and self._plan.paths.locate(path.shown) is not PathKind.DATA:
            return path.shown
        if path.new_entry:
            folder = path.shown
        elif not self._plan.paths.stat_file(path.shown) and os.path.isdir(path.shown):
            return path.shown
        else:
            folder = os.path.dirname(path.shown)
        if self._plan.paths.locate(folder) is PathKind.DATA and self._serves_entries(folder):
            return folder
        return os.path.join(path.shown, path.new_entry)

    def _word(self, paths: tuple[tuple[str, str], ...]) -> str:
        plan = self._plan
        steps = []
        named = []
        for path, script in paths:
            if plan.paths.locate(path) is not PathKind.INCLUDED:
                named.append(self._widen(path))
            elif plan.project and plan.project.is_mirrored:
                steps.append(f"use relative paths in {script}")
            else:  # with any include, scripts are translated
                named.append(path)
        if not self._trusts_peers:  # they get no project
            steps = ["name the files in --send and --return"]
        elif named:
            steps.append(advise(plan, named))
        return BEFORE_REMEDY + ", and ".join(dict.fromkeys(steps)) + self._advise_declaring(named)

    def _advise_declaring(self, paths: Sequence[str]) -> str:
        declared = []
        for path in paths:
            if self._plan.paths.locate(path) is PathKind.DATA:
                chosen = choose_include(path) or path
                declared.append(os.path.dirname(chosen) if "*" in chosen else chosen)
        if not declared:
            return ""
        first = list(dict.fromkeys(declared))[:DECLARED_MAX]
        return OR_DECLARING.format(advise_declaring(first, for_commands=True))

    def _widen(self, path: str) -> str:
        include = choose_include(path)
        if not (include and is_users_path(path)):
            return path
        if include not in self._advised:
            self._advised.append(include)
        return widen_include(include, self._advised)


def advise(plan: CommandPlan, paths: Sequence[str]) -> str:
    """Return how to give these paths to all machines."""
    includes = {choose_include(path): path for path in paths if is_users_path(path)}
    if not includes:
        if plan.project and any(VirtualEnvironment.around(os.path.abspath(path)) for path in paths):
            return "activate that environment before you start zlb, and name its programs without a directory"
        return "install it there. To use only this one, add --local"
    if len(includes) > 1:
        includes.pop("", None)  # the home itself, as for `ls ~`
    folders = tuple(os.path.join(os.path.abspath(include), "") for include in includes)
    includes = {key: path for key, path in includes.items() if not os.path.abspath(key).startswith(folders)}
    steps = []
    options: list[str] = []
    if plan.line.workdir:
        steps.append("leave out --workdir")
    for path in includes.values():
        advice = make_include_advice(path, True, has_project=bool(plan.project or options))
        if advice.options:
            options.append(advice.options)
        else:
            steps.append(advice.text)
    if options:
        steps.append(f"add {' '.join(options)}")
    return ", and ".join(steps)


def _serves_entries(folder: str) -> bool:
    return choose_include(os.path.join(folder, "any file")) == os.path.normpath(folder)
