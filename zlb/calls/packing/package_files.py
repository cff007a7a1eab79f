"""Finds the files of one of the program's own packages, and packs them for peers."""

import io
import logging
import os
import sys
from collections.abc import Container, Iterator, Mapping
from importlib.machinery import EXTENSION_SUFFIXES, ModuleSpec
from pathlib import Path
from typing import NamedTuple

from zlb.calls.exchange.installed import is_installed
from zlb.calls.program.common.imports import describe_platform
from zlb.core.limits import PACKAGE_DATA_BYTES_MAX

DATA_FILES_MAX = 10_000
"""A package's directory may also hold a million pictures."""
COMPILED_SUFFIXES = (*EXTENSION_SUFFIXES, ".so", ".pyd", ".dll", ".dylib")
LIBRARY_FOLDERS = frozenset({".libs", ".dylibs"})
"""Where wheel builders put the shared libraries of extension modules."""


class PackageFile(NamedTuple):
    """A file of one of the program's packages."""

    name: str
    """Its name in an archive."""
    path: Path

    @property
    def is_code(self) -> bool:
        return self.name.endswith((".py", *COMPILED_SUFFIXES)) or ".so." in self.name or "/" not in self.name


def find_files(spec: ModuleSpec, submodules: Mapping[str, str]) -> tuple[PackageFile, ...]:
    """Return the files of a top-level module; none if it is installed. Hidden files, such as `.env`, are left out.

    `submodules` has the file of each imported one: an editable install may keep compiled modules in a build directory.
    """
    files: dict[str, Path] = {}
    folders = list(spec.submodule_search_locations or ())
    if not folders and spec.has_location and spec.origin and not is_installed(spec.origin):
        submodules = {spec.name: spec.origin}
    for name, origin in submodules.items():
        stem, _, suffix = Path(origin).name.partition(".")
        files[f"{name.replace('.', '/')}{'/__init__' * (stem == '__init__')}.{suffix}"] = Path(origin)
    for folder in folders:  # a namespace package has several
        if not is_installed(folder):
            # Any directory can be imported as a namespace package, so a mere mention does not send its data.
            with_data = spec.origin is not None or spec.name in sys.modules
            for file in _walk(spec.name, Path(folder), with_data):
                files.setdefault(*file)
    if any(name.endswith(COMPILED_SUFFIXES) for name in files):
        place = Path(next(iter(folders), spec.origin or ""))
        if any(place.parent.glob("*.dist-info/RECORD")):
            # a wheel from `pip install --target`; peers need their own
            return ()
    return tuple(
        PackageFile(*file) for file in files.items() if file[1].is_file() and os.access(file[1], os.R_OK)
    )


def _may_enter(folder: str, name: str, above: set[str]) -> bool:
    """`above` are the real paths of `folder` and its parents. A link to one of them would lead in a circle."""
    if name.startswith((".", "__pycache__")) and name not in LIBRARY_FOLDERS:
        return False
    path = os.path.realpath(Path(folder, name))
    return not is_installed(path) and path not in above


def _walk(package: str, root: Path, with_data: bool) -> Iterator[PackageFile]:
    data_count = 0
    for folder, folders, names in os.walk(root, followlinks=True):
        above = {os.path.realpath(parent) for parent in (Path(folder), *Path(folder).parents)}
        folders[:] = [name for name in folders if _may_enter(folder, name, above)]
        for name in names:
            file = PackageFile(
                Path(package, Path(folder).relative_to(root), name).as_posix(), Path(folder, name)
            )
            if name.startswith(".") or not (file.is_code or with_data):
                continue
            data_count += not file.is_code
            if file.is_code or data_count <= DATA_FILES_MAX + 1:  # one more, so that `pack_files` notices
                yield file


def drop_withheld(files: tuple[PackageFile, ...]) -> tuple[PackageFile, ...]:
    """Return the files without the data that volunteers do not get. Raise `InputError` for an invalid ignore file."""
    from zlb.workspace.inputs.withheld_entries import list_withheld  # few programs have volunteers

    entries: dict[str, dict[str, bool]] = {}  # by the directory that holds the package
    for file in files:
        if not file.is_code:
            path = file.path.absolute()
            *folders, top = path.parents[: file.name.count("/") + 1]
            below = entries.setdefault(str(top), {})
            below.update(dict.fromkeys(map(str, reversed(folders)), True))
            below[str(path)] = False
    withheld = {path for top, below in entries.items() for path in list_withheld(top, below.items())}
    return tuple(file for file in files if str(file.path.absolute()) not in withheld)


def pack_files(files: tuple[PackageFile, ...]) -> tuple[bytes, bytes]:
    """Return a ZIP file, and all its Python source. Warn about data files that exceed the limits."""
    contents = {}
    room = PACKAGE_DATA_BYTES_MAX
    count = 0
    for size, file in sorted((file.path.stat().st_size, file) for file in files):
        if not file.is_code:
            room -= size
            count += 1
        if file.is_code or (room >= 0 and count <= DATA_FILES_MAX):
            contents[file.name] = file.path.read_bytes()
    if omitted := [file.name for file in files if file.name not in contents]:
        text = (
            "data files such as %s are not sent to peers: a package may have %d of them, with %d MiB in all"
        )
        logging.getLogger("zlb").warning(text, omitted[0], DATA_FILES_MAX, PACKAGE_DATA_BYTES_MAX >> 20)
    source = b"\n".join(content for name, content in contents.items() if name.endswith(".py"))
    if b"metadata" in source or b"pkg_resources" in source:  # as in `__version__ = metadata.version(...)`
        contents |= _read_metadata(files[0].path.resolve())
    executables = {file.name for file in files if file.path.stat().st_mode & 0o100}
    is_compiled = any(name.endswith(COMPILED_SUFFIXES) for name in contents)
    return zip_files(contents, executables, describe_platform() if is_compiled else ""), source


def _read_metadata(member: Path) -> dict[str, bytes]:
    """Return the metadata files of the editable install that a file belongs to, if there is one."""
    import json
    from importlib import metadata

    for package in metadata.distributions():
        origin = json.loads(package.read_text("direct_url.json") or "{}")
        is_editable = origin.get("dir_info", {}).get("editable")
        if is_editable and member.as_uri().startswith(origin["url"].rstrip("/") + "/"):
            folder = f"{package.name.replace('-', '_')}-{package.version}.dist-info"
            texts = {name: package.read_text(name) for name in ("METADATA", "entry_points.txt")}
            return {f"{folder}/{name}": text.encode() for name, text in texts.items() if text}
    return {}


def zip_files(files: Mapping[str, bytes], executables: Container[str] = (), platform: str = "") -> bytes:
    """Pack files under their names, and the directories that these lie in. Equal files make equal bytes.

    `platform` becomes the archive's comment: compiled files work only there.
    """
    directories = {f"{parent}/" for name in files for parent in Path(name).parents} - {"./"}
    from zipfile import ZIP_DEFLATED, ZipFile, ZipInfo  # most scripts have no modules

    packed = io.BytesIO()
    with ZipFile(packed, "w", ZIP_DEFLATED) as archive:
        archive.comment = platform.encode()
        for name, content in sorted({**dict.fromkeys(directories, b""), **files}.items()):
            member = ZipInfo(name)
            if name in executables:
                member.external_attr = 0o700 << 16
            archive.writestr(member, content, ZIP_DEFLATED)
    return packed.getvalue()
