"""Runs code around the import of a module. `import zlb` loads this file, so it must import next to nothing."""

import gc
import sys

from zlb.calls.exchange.installed import is_installed

TYPE_CHECKING = False  # as in `typing`, which takes 5 ms to load
if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence
    from contextlib import AbstractContextManager
    from importlib.machinery import ModuleSpec
    from types import ModuleType
    from typing import Any


class FastImports:
    """A context that pauses the garbage collector, because modules make many objects and hardly any garbage."""

    def __enter__(self) -> None:
        self._was_collecting = gc.isenabled()
        self._module_count = len(sys.modules)
        gc.disable()

    def __exit__(self, *error: object) -> None:
        if not self._was_collecting:
            return
        if len(sys.modules) > self._module_count and not gc.get_freeze_count():
            # This moves the new objects to the oldest generation, without the two passes that would get them there.
            gc.freeze()
            gc.unfreeze()
        gc.enable()


def surround_import(
    spec: ModuleSpec, context: Callable[[ModuleType], AbstractContextManager[object]]
) -> None:
    """Make the module of a spec run in a context. It gets its true loader back before its first line runs."""
    from copy import copy

    loader: Any = spec.loader
    if isinstance(loader, type) or not hasattr(loader, "exec_module") or not hasattr(loader, "__dict__"):
        return

    def exec_module(module: ModuleType) -> None:
        if spec.loader is stand_in:
            spec.loader = module.__loader__ = loader
        with context(module):
            loader.exec_module(module)

    stand_in = copy(loader)  # one loader may serve many modules
    stand_in.exec_module = exec_module
    spec.loader = stand_in


def ask_finders(
    finders: Iterable[Any], name: str, path: Sequence[str] | None, target: ModuleType | None = None
) -> ModuleSpec | None:
    """Return the first spec that one of these entries of `sys.meta_path` finds."""
    for finder in finders:
        if hasattr(finder, "find_spec") and (spec := finder.find_spec(name, path, target)):
            return spec  # type: ignore[no-any-return]
    return None


def ask_later_finders(
    finder: object, name: str, path: Sequence[str] | None, target: ModuleType | None
) -> ModuleSpec | None:
    """Return what the import would find without this entry of `sys.meta_path`; None for a module of zlb."""
    if name.partition(".")[0] == "zlb" or finder not in sys.meta_path:
        return None
    return ask_finders(sys.meta_path[sys.meta_path.index(finder) + 1 :], name, path, target)


def is_own_spec(spec: ModuleSpec) -> bool:
    return bool(spec.has_location and spec.origin and not is_installed(spec.origin))


class BaselineFinder:
    """An entry of `sys.meta_path` that records what each of the program's own modules is like when its import ends."""

    def install(self) -> None:
        names = [getattr(finder, "__name__", "") for finder in sys.meta_path]
        if "PathFinder" in names:
            sys.meta_path.insert(names.index("PathFinder"), self)

    def uninstall(self) -> None:
        if self in sys.meta_path:
            sys.meta_path.remove(self)

    def find_spec(
        self, name: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        spec = ask_later_finders(self, name, path, target)
        if spec and is_own_spec(spec):
            surround_import(spec, _record_baseline)
        return spec


def record_earlier_imports() -> None:
    """Record the program's modules that were imported before zlb, so that at least their later changes show."""
    own = {name: module for name, module in list(sys.modules.items()) if _is_own(name, module)}
    if own:
        from zlb.calls.program.common.import_records import import_records

        import_records.record_earlier(own)


def _is_own(name: str, module: object) -> bool:
    if name.partition(".")[0] in ("zlb", "__main__") or type(module) is not type(sys):  # it may be lazy
        return False
    variables = vars(module)
    path = variables.get("__file__")
    return variables.get("__name__") == name and isinstance(path, str) and not is_installed(path)


def _record_baseline(module: ModuleType) -> AbstractContextManager[object]:
    from zlb.calls.program.common.import_records import import_records

    return import_records.recording(module, is_limited=True)


baseline_finder = BaselineFinder()
