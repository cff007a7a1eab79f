"""Writes spares. Each file is a hard link where that is possible, and otherwise a copy. All raise `OSError`.

A *spare* is the kept copy of a user's file that an item has moved or removed: see this package's `__init__.py`.
"""

import json
import os
import shutil
import stat
from collections.abc import Callable, Mapping
from pathlib import Path

from zlb.workspace.draft_names import name_draft, remove_draft

INDEX_NAME = "index"
INDEX_FORMAT = 1
"""Only users read an index."""
SparePaths = Mapping[str, str]
"""The path of each entry to keep, by its name in the spare. A directory precedes its contents."""
Layout = Callable[[str, SparePaths], None]
"""Fills an empty directory."""


def make_spare(folder: str, paths: SparePaths, layout: Layout, mode: int = 0o700) -> None:
    """Leave nothing after a failure. The files may come from a private directory, hence the default `mode`."""
    try:
        os.makedirs(folder, mode)
        layout(folder, paths)
    except OSError:
        shutil.rmtree(folder, ignore_errors=True)
        raise


def keep_named(folder: str, paths: SparePaths) -> None:
    for name, path in paths.items():
        target = os.path.join(folder, name)
        if not os.path.lexists(target):  # else it has come with its directory
            duplicate(path, target)


def keep_numbered(folder: str, paths: SparePaths) -> None:
    """For a spare among the user's data, where `find -name '*.csv'` must not match it. An index has the names."""
    files: dict[str, str] = {}
    links = {}
    directories = []
    for name, path in paths.items():
        if os.path.islink(path):
            links[name] = os.readlink(path)
        elif os.path.isdir(path):
            directories.append(name)
        else:
            files[str(len(files) + 1)] = name
    index = {"format": INDEX_FORMAT, "files": files, "links": links, "directories": directories}
    Path(folder, INDEX_NAME).write_text(json.dumps(index, indent=2) + "\n", encoding="ascii")
    for number, name in files.items():
        duplicate(paths[name], os.path.join(folder, number))


def duplicate(source: str, target: str) -> None:
    """Replace nothing, and leave no partial file."""
    os.makedirs(os.path.dirname(target), exist_ok=True)
    mode = os.lstat(source).st_mode
    if stat.S_ISDIR(mode):
        os.makedirs(target, exist_ok=True)
        for name in os.listdir(source):
            duplicate(os.path.join(source, name), os.path.join(target, name))
        shutil.copystat(source, target)
    elif stat.S_ISLNK(mode):
        os.symlink(os.readlink(source), target)
    elif stat.S_ISREG(mode):
        try:
            os.link(source, target)
        except FileExistsError:
            raise
        except OSError:  # the file systems differ, or have no hard links
            _copy_file(source, target)


def _copy_file(source: str, target: str) -> None:
    draft = name_draft(Path(target))
    try:
        draft.touch(0o600)
        shutil.copy2(source, draft)
        draft.rename(target)
    finally:
        remove_draft(draft)
