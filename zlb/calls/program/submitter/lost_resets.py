"""Warns when a program changes a setting, and resets a cache that only its calls have filled.

    for alpha in 1, 2, 3:
        model.ALPHA = alpha
        model.CACHE.clear()
        pool.map(model.score, keys)

The workers get the new `ALPHA`. But the program's own `CACHE` was empty already, so they learn of no change to it, and
answer from what they computed with the first setting. zlb cannot repair that: new workers would load every model again,
and resetting only some of a module's variables could leave them inconsistent.
"""

from __future__ import annotations

import linecache
import sys
import traceback
from collections.abc import Iterator, Mapping
from functools import cached_property
from types import CodeType, FrameType, FunctionType, ModuleType
from typing import Any

from zlb.calls.program.common.module_digests import list_namespaces, read_variables, walk_fields
from zlb.calls.program.common.module_variables import Keys, Variable
from zlb.calls.program.common.snapshots import is_written_in_python
from zlb.calls.program.submitter.doubts import Doubt, Doubts
from zlb.calls.program.submitter.own_code import is_own
from zlb.calls.program.submitter.reset_statements import TOP_LEVEL, NameUses, find_uses
from zlb.calls.program.submitter.variable_changes import Comparison, format_variable
from zlb.calls.program.submitter.watched_modules import WatchedModule
from zlb.workspace.warned import warn_once

WALK_WORK_MAX = 20_000
"""In units of `Comparison.work`: about a quarter of a second. Finding out what calls can reach walks the modules' data,
so with more of that, a needless warning is the lesser evil."""
LOST_RESET = (
    "your program has changed {setting}, but its reset of {cache} does not reach the workers, so calls may use what "
    "earlier calls have stored there. Make the settings part of the cache's keys, or create a new Grid or Pool for "
    "each setting"
)


class LostResets:
    """Compares the variables of one grid's watched `modules` from each capture to the next."""

    def __init__(self, modules: Mapping[str, WatchedModule], doubts: Doubts) -> None:
        self._modules = modules
        self._doubts = doubts
        self._earlier: Mapping[Variable, Comparison] = {}
        self._uses: dict[tuple[int, tuple[CodeType, ...]], NameUses] = {}
        """By the number of modules, and the code on the stack. A sweep asks from the same place many times."""
        self._doubted: set[str] = set()

    def review(self, comparisons: Mapping[Variable, Comparison]) -> None:
        """Add a doubt for each cache that is reset in vain, if a variable that calls may reach has changed."""
        earlier, self._earlier = self._earlier, comparisons
        pairs = [(earlier[variable], known) for variable, known in comparisons.items() if variable in earlier]
        changed = [known.variable for before, known in pairs if before.summary.digest != known.summary.digest]
        if not changed:
            return
        uses = self._read_program()
        caches = [
            (known.variable, keys) for before, known in pairs for keys in _list_reset(before, known, uses)
        ]
        caches += ((variable, ()) for variable in self._list_cached_methods(uses))
        may_walk = sum(known.work for known in comparisons.values()) <= WALK_WORK_MAX
        for variable, keys in caches:
            name = format_variable(variable, keys)
            if name in self._doubted:
                continue
            settings = self._doubts.select_reached(changed) if may_walk else changed
            if not settings:
                continue
            self._doubted.add(name)
            text = LOST_RESET.format(setting=format_variable(settings[0]), cache=name)
            doubt = Doubt(f"reset of {name}", text, may_differ=False)
            if may_walk:
                self._doubts.add(variable, doubt)
            else:
                warn_once(doubt.topic, doubt.text)

    def _list_cached_methods(self, uses: NameUses) -> Iterator[Variable]:
        """Yield the cleared attributes of classes that have no comparison, because they are descriptors."""
        for module in self._modules if uses.cleared else ():
            for owner, members in list_namespaces(module)[1:]:
                for name in uses.cleared & members.keys():
                    if (module, owner, name) not in self._earlier and callable(members[name]):
                        yield module, owner, name

    def _read_program(self) -> NameUses:
        frames = [frame for frame, _ in traceback.walk_stack(sys._getframe()) if _is_own(frame.f_globals)]
        key = len(self._modules), tuple(frame.f_code for frame in frames)
        if key not in self._uses:
            running = _list_running(frames)
            sources = {source for source, _ in running} | set(map(_read_file, _list_used_files(frames)))
            sources.update(module.source.decode(errors="replace") for module in self._modules.values())
            self._uses[key] = find_uses(running, sources)
        return self._uses[key]


def _list_reset(before: Comparison, known: Comparison, uses: NameUses) -> Iterator[Keys]:
    """Yield the fields of a variable that were reset to what they were, so that workers keep their own."""
    may_have_resets = known.objects or uses.cleared or uses.dropped
    if before is known and not may_have_resets:  # usual, and must be fast
        return
    earlier_parts = dict(walk_fields(before.summary))
    earlier_objects = dict(before.objects) | {(): before.value}
    objects = dict(known.objects) | {(): known.value}
    is_sent_again = before.summary.digest != known.summary.digest
    for keys, part in walk_fields(known.summary):
        if part.home or keys not in earlier_parts:
            continue
        if is_sent_again and keys not in known.kept:
            continue
        name = keys[-1] if keys else known.variable[2]
        value = known.find_field(keys)
        is_new = value is not earlier_objects.get(keys, value)
        if part.digest != earlier_parts[keys].digest:
            continue
        for cached in _list_cached_properties(value):
            if is_new or cached in uses.dropped:
                yield (*keys, cached)
        if value is None or value is False:
            has_new_owner = bool(keys) and objects[keys[:-1]] is not earlier_objects.get(keys[:-1])
            is_reset = name in uses.filled and (name in uses.dropped or has_new_owner)
        else:
            is_container = issubclass(type(value), dict | list | set)
            is_replaced = is_container and is_new and name in uses.filled
            is_reset = name in uses.cleared or is_replaced
        if is_reset:
            yield keys


def _list_cached_properties(value: object) -> list[str]:
    if not is_written_in_python(type(value)):
        return []
    members = (member for base in type(value).__mro__ for member in vars(base).items())
    return [name for name, member in members if type(member) is cached_property]


def _list_running(frames: list[FrameType]) -> list[tuple[str, str]]:
    """Return the source and name of each frame, and the main script or a notebook's cells, which any thread serves."""
    running = [(_read_file(frame.f_code.co_filename), frame.f_code.co_name) for frame in frames]
    script = read_variables("__main__")
    running.append((_read_file(script.get("__file__")), TOP_LEVEL))
    if type(cells := script.get("_ih")) is list:  # IPython's input history
        running += ((cell, TOP_LEVEL) for cell in cells if type(cell) is str)
    return running


def _list_used_files(frames: list[FrameType]) -> Iterator[str | None]:
    """Yield the files of the program's modules and functions that these frames can name."""
    for variables in read_variables("__main__"), *(frame.f_globals for frame in frames):
        for value in list(variables.values()):
            if type(value) is FunctionType and _is_own(value.__globals__):
                yield value.__code__.co_filename
            elif type(value) is ModuleType and _is_own(vars(value)):
                yield vars(value).get("__file__")


def _is_own(variables: Mapping[str, Any]) -> bool:
    return is_own(variables.get("__name__") or "__main__")


def _read_file(path: str | None) -> str:
    return "".join(linecache.getlines(path)) if path else ""
