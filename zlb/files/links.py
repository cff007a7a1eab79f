"""Resolves symbolic links on the server, without looking at anything outside the exported directory.

Calling `realpath` and checking its result would touch outside paths, and its errors would tell which of them exist.
So the kernel follows no link here. A link's text is read and interpreted as names below the root, and `..` only drops
the last of those names. The result is a path that the client could have named itself, and it is opened like any other,
with `O_NOFOLLOW` at each step. A concurrent rename can therefore fail a request, but never lead it outside.
"""

import errno
import os
import stat
from collections.abc import Callable
from contextlib import AbstractContextManager
from pathlib import Path

from zlb.core.files import split_names
from zlb.core.limits import FILE_LINKS_MAX
from zlb.drivers.system.errors import os_error

Names = list[bytes]


class LinkResolver:
    """The links below `root`. `open_directory` opens a directory there, and follows no link."""

    def __init__(self, root: Path, open_directory: Callable[[Names], AbstractContextManager[int]]) -> None:
        self._open_directory = open_directory
        self._root_spellings = [split_names(bytes(path)) for path in (root.resolve(), root.absolute())]

    def resolve(self, names: Names) -> Names:
        """Return the names that lead to the same file without a link.

        Raises ELOOP for a link that leaves the root, and ENOLINK for a broken or circular one. ENOENT and ENOTDIR,
        which clients take for absence, only ever concern one of `names`.
        """
        links_left = FILE_LINKS_MAX

        def step(directory: Names, name: bytes) -> Names:
            nonlocal links_left
            with self._open_directory(directory) as fd:
                if name in (b"", b"."):
                    return directory
                if name == b"..":
                    if not directory:
                        raise os_error(errno.ELOOP)
                    return directory[:-1]
                if not stat.S_ISLNK(os.stat(name, dir_fd=fd, follow_symlinks=False).st_mode):
                    return [*directory, name]
                text = os.readlink(name, dir_fd=fd)
            if not links_left:
                raise os_error(errno.ENOLINK)
            links_left -= 1
            try:
                if text.startswith(b"/"):
                    return walk([], self._strip_root(split_names(text)))
                return walk(directory, text.split(b"/"))
            except FileNotFoundError, NotADirectoryError:
                raise os_error(errno.ENOLINK) from None

        def walk(reached: Names, remaining: Names) -> Names:
            for name in remaining:
                reached = step(reached, name)
            return reached

        return walk([], names)

    def _strip_root(self, absolute: Names) -> Names:
        for root in self._root_spellings:
            if absolute[: len(root)] == root:
                return absolute[len(root) :]
        raise os_error(errno.ELOOP)
