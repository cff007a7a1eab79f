"""Writes the temporary files in which outputs arrive, with the permissions that they are to have."""

import os
import stat
from collections import Counter
from collections.abc import Iterable
from contextlib import suppress
from functools import cache, partial
from pathlib import Path
from typing import TYPE_CHECKING

from zlb.drivers.system.fresh_status import fresh_lstat
from zlb.drivers.system.moved_files import move_over_new
from zlb.drivers.system.private_files import copy_access_list, create_file, read_umask, set_owner
from zlb.drivers.system.raw_files import file_type
from zlb.store.blobs import Blob
from zlb.workspace.draft_names import blame_target, name_draft
from zlb.workspace.file_patterns import OUTSIDE, ROOT
from zlb.workspace.outputs.container import Output, OutputRow, read_pieces
from zlb.workspace.outputs.split_container import SplitContainer
from zlb.workspace.places import to_local
from zlb.workspace.warned import warn_once

if TYPE_CHECKING:
    from zlb.workspace.undo.changes import FileChanges


class Drafts:
    """The drafts of one container's files. `close` removes those that have not been put in place."""

    def __init__(self, container: Blob, for_user: Iterable[Output] = ()) -> None:
        self._container = container
        self._paths: list[Path] = []
        self._unwritten: Counter[str] = Counter()
        """The bytes that `write_for_user` has yet to write, by `_name_place`. Room for only some is of no use."""
        for row, content in for_user:
            self._unwritten[_name_place(row)] += content.stop - content.start

    def write_for_user(self, output: Output, target: Path, folder: Path, changes: FileChanges) -> Path:
        """Like `write`, in one of the user's directories."""
        changes.enter_folder(folder)
        place = _name_place(output.row)
        size = output.content.stop - output.content.start
        needed_bytes = self._unwritten[place]
        self._unwritten[place] -= size
        if self._may_move_into(folder):  # the large files need no room then
            needed_bytes = size
        with blame_target(target):
            return changes.retry_with_room(partial(self.write, output, target, folder), folder, needed_bytes)

    def _may_move_into(self, folder: Path) -> bool:
        container = self._container
        return (
            isinstance(container, SplitContainer)
            and os.stat(container.paths[0]).st_dev == folder.stat().st_dev
        )

    def write(self, output: Output, target: Path, folder: Path) -> Path:
        """Return a draft in `folder`, with the output's contents, mode and time."""
        row, content = output
        draft = name_draft(folder / target.name)
        self._paths.append(draft)
        mode = row.mode & 0o777 | stat.S_IRUSR
        existing = None
        with suppress(FileNotFoundError, NotADirectoryError):
            if file_type(status := fresh_lstat(target)) == stat.S_IFREG:
                existing = status
                mode = _choose_mode(row, existing.st_mode)
        try:
            self._fill(draft, content, mode)
        except OSError:
            draft.unlink(missing_ok=True)  # it may be written again
            raise
        if existing:
            _inherit(draft, mode, target, existing, to_local(row.name))
        is_only_mode_new = row.sent == (content.stop - content.start, row.mtime_ns)
        if is_only_mode_new and row.mode & 0o777 & ~draft.stat().st_mode:
            warn_of_withheld_mode(to_local(row.name))
        with suppress(OverflowError):  # a time that cannot be
            os.utime(draft, ns=(row.mtime_ns, row.mtime_ns))
        return draft

    def _fill(self, draft: Path, content: slice, mode: int) -> None:
        container = self._container
        separate = container.find_separate(content) if isinstance(container, SplitContainer) else None
        with open(create_file(draft, mode), "wb") as file:
            if not (separate and move_over_new(separate, draft)):
                file.writelines(read_pieces(container, content))

    def close(self) -> None:
        for draft in self._paths:
            draft.unlink(missing_ok=True)


def _name_place(row: OutputRow) -> str:
    """Return what is equal for outputs that go to one disk. Each outside folder may be on another."""
    if row.name.startswith((os.pardir, OUTSIDE, ROOT)):
        return os.path.dirname(row.name)
    return os.curdir


def _choose_mode(row: OutputRow, existing_mode: int) -> int:
    """A call that was not sent the file has created it. At home, `>` would have left the user's mode."""
    if row.sent is None and row.mode & 0o777 in _list_default_modes():
        return existing_mode & 0o777 | stat.S_IRUSR | stat.S_IWUSR
    return limit_mode(row.mode & 0o777 | stat.S_IRUSR, existing_mode)


@cache
def _list_default_modes() -> tuple[int, ...]:
    """Commands get this program's umask, and calls have their peer's."""
    return 0o644, 0o664, 0o666, 0o666 & ~read_umask()


def _inherit(draft: Path, mode: int, target: Path, existing: os.stat_result, name: str) -> None:
    """Give a draft the group and ACL of the file that it replaces, and then the mode that the umask has withheld."""
    status = draft.stat()
    if (status.st_uid, status.st_gid) != (existing.st_uid, existing.st_gid):
        has_group = set_owner(draft, existing.st_uid, existing.st_gid) or status.st_gid == existing.st_gid
        if not has_group:
            text = f"replaced files, such as {name}, lose their group, because you are not in it"
            warn_once("lost group", f"{text}. An ACL is lost with it")
            return
    try:
        has_list = copy_access_list(target, draft)  # this also sets the target's mode
    except OSError as error:
        warn_once("lost ACL", f"replaced files, such as {name}, lose their ACL: {error.strerror}")
        return
    if has_list or stat.S_IMODE(status.st_mode) != mode:
        with suppress(PermissionError):  # the file system has no modes
            draft.chmod(mode)


def limit_mode(mode: int, existing_mode: int) -> int:
    """Like a file that is overwritten, one that a call has changed never becomes more accessible to others."""
    executable_for_readers = (existing_mode & 0o044) >> 2
    return mode & (existing_mode | stat.S_IRWXU | executable_for_readers)


def warn_of_withheld_mode(name: str) -> None:
    text = "returned files get no more permissions for others than yours had, or than your umask allows"
    warn_once("withheld permissions", f"{text}: use chmod here for {name}")
