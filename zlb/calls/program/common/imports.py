"""Makes a worker import what the submitter has imported, or says where it cannot.

`sys.path` alone is not enough. The import hook of an editable install, or an installed package against a namespace
package, would win over the copy that was sent. And on the submitter's machine, a file may have been edited since the
program imported it. So this finder goes before all others.
"""

import os
import sys
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import AbstractContextManager, suppress
from importlib.machinery import EXTENSION_SUFFIXES, ModuleSpec, PathFinder, SourceFileLoader
from types import CodeType, ModuleType
from typing import Any, cast

from zlb.calls.exchange.installed import is_installed
from zlb.calls.program.common.import_hooks import ask_finders, ask_later_finders, is_own_spec, surround_import
from zlb.calls.program.common.source_reports import substituted_sources
from zlb.workspace.notices import notices

IMPORTED = ".imported"
"""The only member of a special archive: a marshalled dict with the source, or code, of each watched module."""
WORKER_PACKAGES = frozenset({"zlb", "cloudpickle", "msgspec", "psutil", "pip", "setuptools"})
"""Workers import these for themselves, so their versions say nothing about a call."""


def describe_platform() -> str:
    """Return a text that is equal where the same extension modules work."""
    return f"{sys.platform} {EXTENSION_SUFFIXES[0]}"


def list_packages(sites: Sequence[str] | None = None) -> dict[str, tuple[str, str]]:
    """Return the version and the metadata directory of each installed package. `importlib.metadata` is far slower."""
    found: dict[str, tuple[str, str]] = {}
    for folder in filter(is_installed, map(str, sys.path)) if sites is None else sites:
        with suppress(OSError):  # Python lists directories that do not exist
            for entry in os.listdir(folder):
                if entry.endswith((".dist-info", ".egg-info")) and "-" in (stem := entry.rpartition(".")[0]):
                    name, version, *_ = stem.split("-")
                    version = version.partition("+")[0]  # a label such as +cpu is specific to a machine
                    found.setdefault(name.lower().replace(".", "_"), (version, os.path.join(folder, entry)))
    return found


def list_modules(metadata: str) -> set[str]:
    """Return the modules and regular packages that an installed package provides, also within namespace packages."""
    try:
        with open(os.path.join(metadata, "RECORD"), encoding="utf-8", errors="replace") as file:
            paths = [line.partition(",")[0] for line in file]
    except OSError:  # system packages may lack the list of files
        with suppress(OSError), open(os.path.join(metadata, "top_level.txt"), encoding="utf-8") as file:
            return set(file.read().split())
        return {os.path.basename(metadata).partition("-")[0]}
    code = (path.partition(".")[0] for path in paths if path.endswith((".py", *EXTENSION_SUFFIXES)))
    return {path.removesuffix("/__init__").replace("/", ".") for path in code}


ImportContext = Callable[[ModuleType], AbstractContextManager[object]]
"""Returns the context in which a module's code runs."""


class ProgramFinder:
    """An entry of `sys.meta_path`. `directory` has the modules that the submitter has sent.

    `WorkerProgram` (`worker/program.py`) installs it while it is empty, and fills its public fields later. So an import
    may see any of them at its default:

    * `sent`, `imported` and `foreign` grow with each archive of modules that is unpacked.
    * `is_at_home`, `own` and `watched` are replaced after that, whenever the submitter's settings arrive.
    * `translate` is set at most once, when the worker begins to observe the paths that calls use.
    """

    def __init__(
        self,
        directory: str,
        is_in_copy: Callable[[str], bool],
        around_import: ImportContext,
        libraries: Mapping[str, ImportContext],
    ) -> None:
        self._directory = directory
        self.is_at_home = True
        """Whether this is the submitter's machine, where the original files are used."""
        self._is_in_copy = is_in_copy
        """Whether a file is in the copy of a project. A module from there finds its data through `__file__`."""
        self.translate: Callable[[str], str] | None = None
        """Set in a portable copy with included parts. It replaces their paths in the strings of the copy's modules."""
        self.sent: set[str] = set()
        """The top-level modules and packages that have a copy in `directory`."""
        self.own: frozenset[str] = frozenset()
        """All top-level modules of the program, including those that were not sent."""
        self.imported: dict[str, bytes | CodeType] = {}
        """By full module name: the source or code that the submitter has imported. It runs in place of the file's."""
        self.watched: Collection[str] = ()
        """The modules whose variables the submitter follows."""
        self._around_import = around_import
        """Returns the context in which one of the program's own modules runs."""
        self._libraries = libraries
        """The same for the libraries whose settings travel."""
        self.foreign: set[str] = set()
        """Packages that were compiled for another platform, so that an installed copy is used instead."""
        self._versions: Mapping[str, str] = {}
        self._mismatches: dict[str, str] = {}
        """By module: the warning that its package has another version."""

    def compare_versions(self, theirs: Mapping[str, str], is_on_engine: bool = False) -> None:
        if theirs == self._versions:
            return
        self._versions = theirs
        remedy = (
            "install them on the cluster's workers" if is_on_engine else 'pass requirements="auto" to Grid'
        )
        for name, (version, metadata) in list_packages().items():
            if theirs.get(name, version) != version and name not in WORKER_PACKAGES:
                mismatch = (
                    f"{name} is version {version} there and {theirs[name]} here, so results may differ. "
                    f"To use your versions everywhere, {remedy}."
                )
                self._mismatches |= dict.fromkeys(list_modules(metadata), mismatch)
        for name in self._mismatches.keys() & sys.modules.keys():
            self._report_version(name)

    def find_spec(
        self, name: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        if name.partition(".")[0] == "zlb":  # under `python -m zlb`, its `__main__.py` may be among `sent`
            return None
        spec = self._find_own(name, path) or ask_later_finders(self, name, path, target)
        if spec is None:
            return None
        is_source = type(spec.loader) in (SourceFileLoader, _ImportedLoader)
        if self.translate and is_source and spec.origin and self._is_original(spec.origin):
            spec.loader = _TranslatingLoader(cast(SourceFileLoader, spec.loader), self.translate)
        is_own = name in self.watched or (is_own_spec(spec) and name not in self._libraries)
        if context := self._around_import if is_own else self._libraries.get(name):
            surround_import(spec, context)
        return spec

    def _find_own(self, name: str, path: Sequence[str] | None) -> ModuleSpec | None:
        top = name.partition(".")[0]
        if top not in self.sent and name not in self.imported:
            if name in self.own and (spec := self.find_elsewhere(name)) and spec.origin:
                self.check_origin(name, spec.origin)
            elif name in self._mismatches:
                self._report_version(name)
            return None
        spec = PathFinder.find_spec(name, path)
        if name in self.sent and spec and spec.origin and not self._is_original(spec.origin):
            spec = PathFinder.find_spec(name, [self._directory]) or spec
        if spec and spec.origin and type(spec.loader) is SourceFileLoader:
            if name in self.imported:
                spec.loader = _ImportedLoader(name, spec.origin, self.imported[name])
            elif copy := self._find_unedited_copy(name, spec.origin):
                spec.loader = _ImportedLoader(name, spec.origin, spec.loader.get_data(copy))
                text = f"{spec.origin} was edited after it was submitted, and calls run the submitted code"
                notices.add(text, f"edited {name}")
            elif _is_newer_than_cache(spec):
                spec.loader = _ImportedLoader(name, spec.origin, spec.loader.get_data(spec.origin))
        if spec and spec.origin and name in self.own:
            self.check_origin(name, spec.origin)
        return spec

    def _is_original(self, origin: str) -> bool:
        return (self.is_at_home or self._is_in_copy(origin)) and not is_installed(origin)

    def _find_unedited_copy(self, name: str, origin: str) -> str:
        """Return the file that was sent for a module if `origin` differs from it by now, and otherwise nothing."""
        stem = os.path.join(self._directory, *name.split("."))
        for copy in (os.path.join(stem, "__init__.py"), f"{stem}.py"):
            with suppress(OSError), open(copy, "rb") as sent, open(origin, "rb") as present:
                return "" if sent.read() == present.read() else copy
        return ""

    def check_origin(self, name: str, origin: str) -> None:
        """Warn if one of the program's modules comes from a file that the submitter has not provided."""
        if not origin.startswith(self._directory) and not self._is_original(origin):
            why = "was compiled for another platform" if name in self.foreign else "had not been sent"
            notices.add(
                f"your module {name} {why}, so calls use {origin}, which may be another version",
                f"module {name}",
            )

    def find_elsewhere(self, name: str) -> ModuleSpec | None:
        return ask_finders((finder for finder in sys.meta_path if finder is not self), name, None)

    def _report_version(self, module: str) -> None:
        notices.add(self._mismatches[module], "versions")


def _is_newer_than_cache(spec: ModuleSpec) -> bool:
    """Python compares whole seconds and sizes, so it can run old bytecode here while other machines run the edit."""
    try:
        return os.stat(spec.origin or "").st_mtime_ns >= os.stat(spec.cached or "").st_mtime_ns
    except OSError:  # nothing is cached
        return False


class _TranslatingLoader(SourceFileLoader):
    """A loader that translates the strings in another loader's code. The bytecode cache keeps the original ones."""

    def __init__(self, original: SourceFileLoader, translate: Callable[[str], str]) -> None:
        super().__init__(original.name, original.path)
        self._original = original
        self._translate = translate

    def get_code(self, fullname: str) -> Any:
        return self._convert(self._original.get_code(fullname))

    def _convert(self, constant: object) -> object:
        if isinstance(constant, str):
            return self._translate(constant)
        if isinstance(constant, tuple | frozenset):
            return type(constant)(map(self._convert, constant))
        if isinstance(constant, CodeType):
            return constant.replace(co_consts=tuple(map(self._convert, constant.co_consts)))
        return constant


class _ImportedLoader(SourceFileLoader):
    """A loader that runs the given source or code, whatever the file and its bytecode cache hold by now."""

    def __init__(self, name: str, path: str, imported: bytes | CodeType) -> None:
        super().__init__(name, path)
        self._imported = imported

    def get_code(self, fullname: str) -> CodeType | None:
        if isinstance(self._imported, CodeType):
            substituted_sources[self.path] = b""  # its source is gone
            return self._imported
        substituted_sources[self.path] = self._imported
        return self.source_to_code(self._imported, self.path)
