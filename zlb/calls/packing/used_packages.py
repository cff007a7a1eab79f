"""Finds the packages and versions for `Grid(requirements="auto")`.

Sending all that is installed would have peers download Jupyter and linters, and `sys.modules` lacks what functions
import only when they run. So this follows the import statements of the program's own code, and then the dependencies of
the packages that they name.
"""

import re
import sys
from collections.abc import Iterator
from contextlib import suppress
from importlib import metadata
from importlib.machinery import ModuleSpec, PathFinder
from itertools import pairwise
from pathlib import Path
from types import CodeType

from packaging.requirements import InvalidRequirement, Requirement
from packaging.utils import canonicalize_name

from zlb.calls.exchange.installed import is_installed
from zlb.calls.packing.bytecode import list_blocks
from zlb.calls.packing.running_code import RunningCode
from zlb.software.packages.installed import list_installed

_DEVELOPMENT_EXTRA = re.compile(r"all|bench|build|check|dev|doc|example|lint|maint|test|typ")


def pin_used_packages(program: RunningCode | None = None) -> list[str]:
    """Return `name==version` for each package that the program imports, and for their dependencies."""
    program = program or RunningCode()
    providers = _map_modules_to_packages()
    loaded = {name for module in program.loaded for name in providers.get(module, ())}
    imported = pending = {
        name for module in _find_imported_libraries(program) for name in providers.get(module, ())
    }
    installed = list_installed(map(str, sys.path))
    pins = {"zlb": ""}
    while pending := pending - pins.keys():
        name = pending.pop()
        pins[name] = ""
        with suppress(metadata.PackageNotFoundError):  # a dependency that the program runs without
            package = metadata.distribution(name)
            pins[name] = installed[name].pin if name in installed else f"{name}=={package.version}"
            pending.update(_list_dependencies(package, loaded if name in imported else set()))
    return sorted(filter(None, pins.values()))


def starts_programs(program: RunningCode) -> bool:
    """Return whether the program's own code imports `subprocess`, or uses `os.system` or `os.popen`."""
    return "subprocess" in _find_imported_libraries(program)


def _map_modules_to_packages() -> dict[str, set[str]]:
    providers = metadata.packages_distributions()
    return {module: set(map(canonicalize_name, filter(None, names))) for module, names in providers.items()}


def _list_dependencies(package: metadata.Distribution, loaded: set[str]) -> Iterator[str]:
    """Yield unconditional dependencies, and optional ones that are `loaded`, as pyarrow is by pandas.

    uv adds those of the peer's platform.
    """
    for line in package.requires or ():
        try:
            requirement = Requirement(line)
        except InvalidRequirement:  # old metadata, which uv can repair
            continue
        name, marker = canonicalize_name(requirement.name), requirement.marker
        if re.search(r"platform|os_name", str(marker)):
            continue
        extra = re.search(r'extra == "(.*?)"', str(marker))
        if extra and (name not in loaded or _DEVELOPMENT_EXTRA.match(extra[1])):
            continue
        if marker is None or marker.evaluate({"extra": extra[1] if extra else ""}):
            yield name


def _find_imported_libraries(program: RunningCode) -> set[str]:
    """Return the installed top-level modules that the program imports, directly or through its own modules."""
    pending = {
        name for used in program.used for name in ([used] if isinstance(used, str) else _list_imports(used))
    }
    libraries, seen = set(), {"__main__", "zlb", *sys.stdlib_module_names} - {"subprocess"}
    while pending := {name.partition(".")[0] for name in pending} - seen:
        seen.add(name := pending.pop())
        spec = getattr(sys.modules.get(name), "__spec__", None) or PathFinder.find_spec(name)
        if spec is None:
            continue
        if is_installed(next(iter(spec.submodule_search_locations or ()), spec.origin or "")):
            libraries.add(name)
        else:
            pending.update(_list_source_imports(spec))
    return libraries


def _list_source_imports(spec: ModuleSpec) -> Iterator[str]:
    files = [file for folder in spec.submodule_search_locations or () for file in Path(folder).rglob("*.py")]
    for file in files or [Path(spec.origin or "")]:
        with suppress(OSError, SyntaxError, ValueError):  # not Python source
            yield from _list_imports(compile(file.read_bytes(), file, "exec"))


def _list_imports(code: CodeType) -> Iterator[str]:
    for block in list_blocks(code):
        for owner, attribute in pairwise(block):
            if owner.argval == "os" and attribute.argval in ("system", "popen"):
                yield "subprocess"
        for level, step in zip(block, block[2:], strict=False):
            if step.opname == "IMPORT_NAME" and level.argval == 0:  # not a relative import
                yield step.argval
