"""The part of the fsspec file system that says which files exist.

fsspec's own `exists`, `isdir`, `isfile` and `walk` turn every error into "not there". pyarrow and Dask then leave out a
part of a table, and zarr fills a chunk with zeros. Here a file is absent only if the server has said so.
"""

import errno
import logging
import os
import posixpath
from collections.abc import Callable, Iterable, Iterator
from fnmatch import fnmatchcase
from functools import partial
from pathlib import PurePosixPath
from typing import Any

from fsspec import AbstractFileSystem

from zlb.core.files import Attributes, FileKind, Follow, Lookup
from zlb.drivers.file_names import decode_name, encode_name
from zlb.files.address import SCHEME
from zlb.files.callers import FSSPEC_METHODS, RSYNC, TABLE_READERS, is_called_by
from zlb.files.client import FileClient, link_error
from zlb.files.connection import NoFileServer
from zlb.files.moves import check_dots
from zlb.files.own_addresses import OwnAddresses
from zlb.files.patterns import Use, expand

log = logging.getLogger(__name__)

Info = dict[str, Any]
KINDS = {FileKind.FILE: "file", FileKind.DIRECTORY: "directory", FileKind.SYMLINK: "link"}
ABSENT = errno.ENOENT, errno.ENOTDIR, errno.ENAMETOOLONG, errno.EINVAL
"""The errors that prove that no file has a name."""
LOST_AND_FOUND = "lost+found"
"""The unreadable directory at the top of any disk."""


class Listings(AbstractFileSystem):  # type: ignore[misc]
    """The names and attributes of a server's files."""

    protocol = "zlb"
    root_marker = "/"
    client: FileClient
    addresses: OwnAddresses
    follows_links = True
    """Whether a link stands for its target, as for readers, or for itself, as when a tree is removed."""
    needs_whole_trees = False
    """Whether an unreadable directory is an error, as it is for a copy."""

    def connect(self, client: FileClient, addresses: OwnAddresses) -> None:
        """Use this client. From now on, the instance's `_strip_protocol` refuses the URLs of other servers."""
        self.client = client
        self.addresses = addresses
        self.__dict__["_strip_protocol"] = partial(_strip_own_address, client, addresses)

    @classmethod
    def _strip_protocol(cls, path: Any) -> Any:
        if isinstance(path, list):
            return [cls._strip_protocol(one) for one in path]
        path = os.fspath(path)
        if path.startswith(SCHEME):
            path = path.removeprefix(SCHEME).partition("/")[2]
        return "/" + path.strip("/")

    def info(self, path: str, **options: Any) -> Info:
        """Return the attributes of a path."""
        path = self._strip_protocol(path)
        info = self._describe_all({path: self.client.stat(path)})[0]
        if info["type"] == "link" and is_called_by(TABLE_READERS):
            return _link_as_file(info)
        return info

    def ls(self, path: str, detail: bool = True, **options: Any) -> list[Any]:
        """Return the entries of a directory, or the one file of that name."""
        found = self._list(self._strip_protocol(path))
        return self._describe_all(found) if detail else list(found)

    def exists(self, path: str, **options: Any) -> bool:
        """Return whether anything has that name. Raises `OSError` if the server cannot tell."""
        return self._find_type(path) is not None

    def isdir(self, path: str) -> bool:
        """Like `exists`, for a directory."""
        return self._find_type(path) == "directory"

    def isfile(self, path: str) -> bool:
        """Like `exists`, for a file. A link to the outside may be one, and mappers must not take it for absent."""
        return self._find_type(path) in ("file", "link")

    def walk(
        self,
        path: str,
        maxdepth: int | None = None,
        topdown: bool = True,
        on_error: str | Callable[[OSError], None] | None = None,
        *,
        pattern: str = "/**",
        follow_links: bool = True,
        **options: Any,
    ) -> Iterator[tuple[str, Any, Any]]:
        """Yield each directory with its subdirectories and files. `find`, `glob` and `du` build on this.

        By default, an unreadable directory below `path` is reported and skipped. A link that is not followed is listed
        among the files, and reported if it might hide matches of `pattern`. So is an *alias*, a link to a directory
        that the walk covers anyway, but without a report. `follow_links` concerns the links below `path`.
        """
        if maxdepth is not None and maxdepth < 1:
            raise ValueError("maxdepth must be at least 1")
        shape = dict if options.get("detail") else list
        skipped_links: list[Info] = []
        root = self._strip_protocol(path)

        def visit(top: str, above: list[Info], info: Info | None) -> Iterator[tuple[str, Any, Any]]:
            try:
                info = info or self.info(top)
                if self._is_among(info, above):
                    return
                if follow_links:
                    listing = [self._mark_alias(entry, root, pattern) for entry in self.ls(top)]
                else:
                    listing = [_describe(name, found) for name, found in self._list(top).items()]
            except OSError as error:
                if on_error == "raise" or isinstance(error, NoFileServer):
                    raise
                if callable(on_error):
                    on_error(error)
                elif on_error is None and _may_match_below(pattern, top):
                    self._report_unlisted(error, top, root, pattern)
                return
            directories, files = _split_listing(top, listing)
            entered = shape(directories)  # the caller may prune it
            if topdown:
                yield top, entered, shape(files)
            if len(above) + 1 != maxdepth:
                skipped_links.extend(filter(_is_unresolved, files.values()))
                for name in entered:
                    yield from visit(directories[name]["name"], [*above, info], directories[name])
            if not topdown:
                yield top, entered, shape(files)

        yield from visit(root, [], None)
        if self.follows_links and follow_links and on_error != "omit":
            _report_skipped(skipped_links, root, pattern)

    def find(
        self,
        path: str,
        maxdepth: int | None = None,
        withdirs: bool = False,
        detail: bool = False,
        **options: Any,
    ) -> Any:
        """Return all files of a tree, including the links that cannot be resolved."""
        if is_called_by(RSYNC):
            listed = super().find(path, maxdepth, withdirs, True, follow_links=False, **options)
            infos = {name: self._describe_for_rsync(info) for name, info in listed.items()}
            return infos if detail else list(infos)
        found = super().find(path, maxdepth, withdirs, True, **options)
        if "pattern" not in options and is_called_by(TABLE_READERS):
            root = self._strip_protocol(path)
            _warn_of_repeated(info for name, info in found.items() if not _is_hidden(name, root))
        if not detail:
            return list(found)
        return {name: _link_as_file(info) for name, info in found.items()}

    def glob(self, path: str, maxdepth: int | None = None, **options: Any) -> Any:
        """Return the paths that match."""
        shape = dict if options.pop("detail", False) else list
        found = super().glob(path, maxdepth, detail=True, pattern=self._strip_protocol(path), **options)
        if self.follows_links and options.get("on_error") != "omit":
            _warn_of_repeated(found.values())
        return shape(found)

    def expand_path(
        self,
        path: Any,
        recursive: bool = False,
        maxdepth: int | None = None,
        assume_literal: bool = False,
        **options: Any,
    ) -> Any:
        """Return the paths that names and patterns stand for. See `patterns.py`."""
        use = Use.READ if is_called_by(FSSPEC_METHODS) else Use.UNKNOWN
        return expand(self, path, use, recursive, maxdepth, assume_literal, **options)

    def _describe_for_rsync(self, info: Info) -> Info:
        """`rsync` skips all but files and directories. So call the rest files, whose copies then fail.

        A link to a file stands for that file. Anything else gets a size that no earlier copy has.
        """
        if info["type"] in ("file", "directory"):
            return info
        target = self.info(info["name"])
        if target["type"] == "file":
            return target
        return info | {"type": "file", "size": -1}

    def _report_unlisted(self, error: OSError, directory: str, root: str, pattern: str) -> None:
        """Warn about a directory that cannot be listed, or raise if the caller needs what is in it."""
        if error.errno in (*ABSENT, errno.ENOLINK):  # a broken link hides nothing
            return
        if directory == root or not isinstance(error, PermissionError):
            raise error
        if posixpath.basename(directory) == LOST_AND_FOUND:
            return
        is_copy = self.needs_whole_trees or is_called_by(RSYNC)
        if (is_copy and pattern.endswith("/**")) or _is_table_part(directory, root):
            raise error
        log.warning("an unreadable directory was skipped: %r", directory)

    def _mark_alias(self, entry: Info, root: str, pattern: str) -> Info:
        """Describe a link such as `latest -> v2` as itself, if a walk of `root` would otherwise list files twice."""
        link = entry["name"]
        if not entry["islink"] or entry["type"] != "directory":
            return entry
        _, _, after_stars = pattern.partition("/**/")
        if _is_spelled_out(link, pattern) or "/" in after_stars:  # the real names might not match
            return entry
        tree, target = self._resolve(root), self._resolve(link)
        if target.is_relative_to(tree):
            real_name = str(root / target.relative_to(tree))
            if not _may_match_below(pattern, real_name):
                return entry
            # In a table, the name `key=value` is data, and readers ignore hidden directories.
            adds_rows = "=" in posixpath.basename(link) or _is_hidden(real_name, root)
            if adds_rows and _is_table_part(link, root):
                return entry
        elif not tree.is_relative_to(target):
            return entry
        return _describe(link, self.client.stat(link)) | {"alias": True}

    def _resolve(self, path: str) -> PurePosixPath:
        found = self.client.stat(path, follow_links=True)
        return PurePosixPath("/", decode_name(found.handle.path))

    def _list(self, path: str) -> dict[str, Attributes]:
        try:
            entries = self.client.list(path, follow_links=self.follows_links)
            return {posixpath.join(path, decode_name(entry.name)): entry.attributes for entry in entries}
        except NotADirectoryError:
            return {path: self.client.stat(path)}

    def _find_type(self, path: str) -> str | None:
        try:
            info = self.info(path)
        except OSError as error:
            if error.errno not in ABSENT:
                raise
            return None
        if info["type"] == "link" and info.get("broken"):
            return "other"
        return str(info["type"])

    def _is_among(self, directory: Info, others: list[Info]) -> bool:
        """Compare handles too, because inode numbers repeat where the tree spans several file systems."""
        for other in others:
            if other["ino"] == directory["ino"]:
                first, second = (
                    self.client.stat(one["name"], follow_links=True) for one in (other, directory)
                )
                if first.handle == second.handle:
                    return True
        return False

    def _describe_all(self, found: dict[str, Attributes]) -> list[Info]:
        infos = {path: _describe(path, attributes) for path, attributes in found.items()}
        if self.follows_links:
            links = [path for path, info in infos.items() if info["islink"]]
            lookups = (Lookup(encode_name(path), Follow.ALL) for path in links)
            for path, target in zip(links, self.client.connection.try_all(lookups), strict=True):
                if isinstance(target, Attributes) and target.kind is not FileKind.SYMLINK:
                    infos[path] = _describe(path, target) | {"islink": True}
                elif isinstance(target, OSError) and target.errno == errno.ENOLINK:
                    infos[path]["broken"] = True
        return list(infos.values())


def _split_listing(top: str, listing: list[Info]) -> tuple[dict[str, Info], dict[str, Info]]:
    """Return directories and files by name. If `top` is itself a file, fsspec expects it under an empty name."""
    directories, files = {}, {}
    for info in listing:
        name = info["name"].removeprefix(top).lstrip("/")
        if name and info["type"] == "directory":
            directories[name] = info
        else:
            files[name] = info
    return directories, files


def _is_unresolved(info: Info) -> bool:
    return info.get("type") == "link" and not info.get("alias")


def _is_hidden(path: str, root: str) -> bool:
    return any(name.startswith((".", "_")) for name in path.removeprefix(root).split("/"))


def _is_table_part(path: str, root: str) -> bool:
    """Return whether `root` is being read as a table, and `path` may hold some of its rows."""
    return not _is_hidden(path, root) and is_called_by(TABLE_READERS)


def _is_spelled_out(path: str, pattern: str) -> bool:
    """Return whether `pattern` reaches the depth of `path` before any `**`."""
    return path.count("/") <= pattern.partition("/**")[0].count("/")


def _strip_own_address(client: FileClient, addresses: OwnAddresses, path: Any) -> Any:
    if isinstance(path, list):
        return [_strip_own_address(client, addresses, one) for one in path]
    path = os.fspath(path)
    if path.startswith(SCHEME):
        addresses.check(path)
    path = Listings._strip_protocol(path)
    check_dots(client, path)
    return path


def _link_as_file(info: Info) -> Info:
    """Call an unresolved link a file, which fails when it is read. Readers of tables skip any other type."""
    if _is_unresolved(info):
        return info | {"type": "file"}
    return info


def _report_skipped(links: list[Info], root: str, pattern: str) -> None:
    """Warn about the links that might hide matches of `pattern`, or raise if the caller needs what is behind one.

    The server never looks outside, so a partition on another disk cannot be told from a venv's `bin/python`. A pattern
    such as `table/*/part` asks for what is behind the link, whereas `**` only comes across it.
    """
    links = [link for link in links if _may_match_below(pattern, link["name"])]
    if not links:
        return
    for link in links:
        is_needed = _is_table_part(link["name"], root) or _is_spelled_out(link["name"], pattern)
        if is_needed and not link.get("broken"):
            raise link_error(link["name"])
    log.warning("symbolic links were not followed: %r (%d in all)", links[0]["name"], len(links))


def _warn_of_repeated(infos: Iterable[Info]) -> None:
    """A table or a sum would count such a file twice. Dropping one name would change deliberate repetitions."""
    names: dict[object, str] = {}
    for info in filter(None, infos):
        identity = info["ino"], info["created"], info["mtime"]  # inodes repeat among file systems
        first = names.setdefault(identity, info["name"])
        if first != info["name"]:
            log.warning("%r and %r are the same %s, so it counts twice", first, info["name"], info["type"])
            return


def _may_match_below(pattern: str, directory: str) -> bool:
    for wanted, name in zip(pattern.split("/"), directory.rstrip("/").split("/"), strict=False):
        if wanted == "**":
            return True
        if not fnmatchcase(name, wanted):
            return False
    return True


def _describe(path: str, found: Attributes) -> Info:
    return {
        "name": path,
        "size": found.size,
        "type": KINDS.get(found.kind, "other"),
        "created": found.created_ns / 1e9,
        "mtime": found.modified_ns / 1e9,
        "mode": found.mode,
        "nlink": found.links,
        "ino": found.handle.number,
        "islink": found.kind is FileKind.SYMLINK,
    }
