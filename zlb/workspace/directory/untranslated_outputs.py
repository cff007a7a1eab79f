"""Warns of a portable copy's path in the files that an item returns. They are data, so zlb does not rewrite them."""

from __future__ import annotations

import logging
from collections.abc import Iterator

from zlb.workspace.directory.untranslated_data import SEARCHED_BYTES_MAX
from zlb.workspace.notices import DISCARDED_TOPIC, notices
from zlb.workspace.project_paths import ProjectPaths

ZIP_MAGIC = b"PK\3\4"
TAR_MAGIC = b"ustar"
TAR_MAGIC_OFFSET = 257
COMPRESSED_MAGICS = (b"\x1f\x8b", b"BZh", b"\xfd7zXZ")
"""Of gzip, bzip2 and xz, which may hold a tar file."""

log = logging.getLogger("zlb")


def check_name(paths: ProjectPaths, name: str) -> None:
    """Warn of a name that was built from the copy's path, as by `cp --parents`."""
    if _is_built_from_copy(paths, name):
        # `notices` puts the user's path into the text, which gives the name that was meant.
        text = f"./{name} arrives under another name, with the path of the project's copy"
        notices.add(f"{text}: pass relative paths", f"{DISCARDED_TOPIC}: name with the copy")


def check_contents(paths: ProjectPaths, name: str, path: str) -> None:
    """Warn of a text or archive that names the copy. In logs and in the hidden files of tools, that is harmless."""
    is_hidden = any(part.startswith(".") and part != ".." for part in name.split("/"))
    if is_hidden or name.endswith(".log"):
        return
    with open(path, "rb") as file:
        contents = file.read(SEARCHED_BYTES_MAX)
    is_in_text = b"\0" not in contents and paths.to_home.occurs_in(contents)
    if is_in_text or any(_is_built_from_copy(paths, member) for member in _list_members(path, contents)):
        text = f"{name} contains the path of the project's copy instead of yours: write relative paths"
        notices.add(text, f"{DISCARDED_TOPIC}: path of the copy")


def _is_built_from_copy(paths: ProjectPaths, name: str) -> bool:
    return any(copy in f"/{name}" for copy in paths.to_home.replacements)


def _list_members(path: str, start: bytes) -> Iterator[str]:
    """Yield the names in an archive. A tar file has no index, so only its start is decompressed."""
    try:
        if start.startswith(ZIP_MAGIC):
            import zipfile

            with zipfile.ZipFile(path) as zipped:
                yield from zipped.namelist()
        elif start.startswith(COMPRESSED_MAGICS) or start.startswith(TAR_MAGIC, TAR_MAGIC_OFFSET):
            import tarfile

            with tarfile.open(path) as tar:
                for member in tar:
                    yield member.name
                    if member.offset_data + member.size > SEARCHED_BYTES_MAX:
                        break
    except Exception as error:  # noqa: BLE001 - each codec has its own errors, and the file must still be returned
        log.debug("%s is not searched, because it is not a readable archive: %s", path, error)
