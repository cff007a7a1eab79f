"""Fills a worker's view with the files of the shared environment, for commands that search site-packages.

Links to directories would be cheap, but `pip install` would write through them. So the view is an overlay where the
project is one. Elsewhere each file gets a link, which installers replace. That would take seconds for a large
environment, whose packages then stay importable only.
"""

import os
import shutil
import stat
import sys
from collections.abc import Iterator, Sequence
from itertools import islice
from pathlib import Path

from zlb.calls.worker import view_imports
from zlb.core import limits

_HOOK = "_zlb_view"
_NOT_LINKED = "bin", "zlb-packages"
"""The view has its own scripts, and no item needs the trees of a cached environment."""


def fill_view(shared: Path, site: str, view: Path, may_mount: bool) -> str:
    """Create `view` without scripts, or do nothing. `site` is the relative path of site-packages. Raise `OSError`.

    Return what the view's `.pth` file must run after it has added the shared site-packages.
    """
    real = shared.resolve()
    rewritten = [real, real / "bin", real / site]
    if any(folder.resolve() != folder for folder in rewritten):  # writing would follow the link
        return ""
    upper = view.with_name(f"{view.name}-upper")
    if may_mount and _mount_overlay(real, upper, view, rewritten):
        changes = str(upper / site)
    elif _link_files(real, view):
        changes = ""
    else:
        return ""
    for path_file in (view / site).glob("*.pth"):  # the originals run, after those of editable packages
        path_file.unlink()
    hook = view / site / f"{_HOOK}.py"
    hook.unlink(missing_ok=True)
    shutil.copyfile(view_imports.__file__, hook)
    return f"import {_HOOK}; {_HOOK}.install({str(shared / site)!a}, {changes!a})\n"


def _mount_overlay(shared: Path, upper: Path, view: Path, rewritten: Sequence[Path]) -> bool:
    if sys.platform != "linux":
        return False
    from zlb.drivers.system import overlays
    from zlb.drivers.system.owners import is_own

    for folder in rewritten:  # a user namespace cannot copy up what other users or groups own
        status = folder.stat()
        if not (is_own(folder) and status.st_gid == os.getegid() and status.st_mode & stat.S_IWUSR):
            return False
    work = view.with_name(f"{view.name}-work")
    for folder in (upper, work, view):
        folder.mkdir(parents=True, exist_ok=True)
    try:
        overlays.mount_overlay(str(shared), str(upper), str(work), str(view))
    except OSError:  # not every file system can be a layer
        return False
    shutil.rmtree(view / "bin")
    for path in view.iterdir():
        if not path.exists():  # a relative link that leads outside; the caller links what is missing
            path.unlink()
    return True


def _link_files(shared: Path, view: Path) -> bool:
    entries = list(islice(_walk(str(shared), _NOT_LINKED), limits.VIEW_FILES_MAX + 1))
    if len(entries) > limits.VIEW_FILES_MAX:
        return False
    view.mkdir(parents=True, exist_ok=True)
    folders = []
    for entry in entries:
        target = str(view) + entry.path.removeprefix(str(shared))
        if entry.is_symlink():
            destination = Path(os.path.realpath(entry))
            if destination.is_relative_to(shared):  # such as lib64
                destination = view / destination.relative_to(shared)
            os.symlink(destination, target)
        elif entry.is_dir():
            os.mkdir(target)
            folders.append(target)
        else:
            _link_file(entry.path, target)
    for folder in folders:
        os.utime(folder, (view_imports.UNCHANGED_TIME, view_imports.UNCHANGED_TIME))
    return True


def _walk(folder: str, skipped: Sequence[str] = ("__pycache__",)) -> Iterator[os.DirEntry[str]]:
    """Yield each directory before its entries."""
    for entry in list(os.scandir(folder)):
        if entry.name not in skipped:
            yield entry
            if entry.is_dir(follow_symlinks=False) and os.access(entry, os.R_OK):
                yield from _walk(entry.path)


def _link_file(source: str, target: str) -> None:
    try:
        os.link(source, target)
    except OSError:  # another file system, or another owner
        os.symlink(source, target)
