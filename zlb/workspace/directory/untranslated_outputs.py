"""Handles a portable copy's path in the files that an item returns.

In a text, zlb puts the user's path in its place, as in the item's stdout. A name or an archive that was built from it
cannot be corrected, so the item fails.
"""

import logging
import os
import stat
from collections.abc import Iterator

from zlb.workspace.directory.running_call import object_to_calls, running
from zlb.workspace.directory.untranslated_data import SEARCHED_BYTES_MAX
from zlb.workspace.project_paths import ProjectPaths

ZIP_MAGIC = b"PK\3\4"
TAR_MAGIC = b"ustar"
TAR_MAGIC_OFFSET = 257
COMPRESSED_MAGICS = (b"\x1f\x8b", b"BZh", b"\xfd7zXZ")
"""Of gzip, bzip2 and xz, which may hold a tar file."""
OFFSET_MAGICS = (b"%PDF",)
"""Of formats that look like text, and that a change of length would damage."""

log = logging.getLogger("zlb")


def check_name(paths: ProjectPaths, name: str) -> None:
    """Fail the item for a name that was built from the copy's path, as by `cp --parents`."""
    if _is_built_from_copy(paths, name):
        # The user's path is put into the text, which gives the name that was meant.
        object_to_calls(
            f"./{name} has another name, with the path of the project's copy: pass relative paths"
        )


def restore_contents(paths: ProjectPaths, name: str, path: str) -> bool:
    """Return whether the file was rewritten. The hidden files of tools stay as they are. Raise `OSError`."""
    if any(part.startswith(".") and part != ".." for part in name.split("/")):
        return False
    with running.call.unfollowed():
        with open(path, "rb") as file:
            start = file.read(SEARCHED_BYTES_MAX)
        if any(_is_built_from_copy(paths, member) for member in _list_members(path, start)):
            object_to_calls(
                f"{name} contains the path of the project's copy instead of yours: pass relative paths"
            )
            return False
        is_text = b"\0" not in start and not start.startswith(OFFSET_MAGICS)
        return is_text and paths.to_home.occurs_in(start) and _rewrite(paths, path)


def _rewrite(paths: ProjectPaths, path: str) -> bool:
    """Leave a file as it is if binary data follows its text."""
    import shutil
    import tempfile

    status = os.stat(path)
    with tempfile.TemporaryFile(dir=running.work_path) as restored:
        with open(path, "rb") as file:
            for line in file:
                if b"\0" in line:
                    return False
                restored.write(os.fsencode(paths.to_home(os.fsdecode(line))))
        restored.seek(0)
        os.chmod(path, status.st_mode | stat.S_IWUSR)
        with open(path, "wb") as file:
            shutil.copyfileobj(restored, file)
    os.chmod(path, status.st_mode)
    os.utime(path, ns=(status.st_atime_ns, status.st_mtime_ns))
    return True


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
