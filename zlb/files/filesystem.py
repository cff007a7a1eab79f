"""Makes `zlb://HOST/path` usable in every program that opens files through fsspec: pandas, pyarrow, Dask and others.

fsspec finds this class by its entry point; nobody needs to import it.
"""

import errno
import io
import logging
import os
import time
from datetime import UTC, datetime
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from fsspec.callbacks import DEFAULT_CALLBACK
from fsspec.compression import compr
from fsspec.core import get_compression
from fsspec.implementations.local import LocalFileSystem, make_path_posix
from fsspec.utils import isfilelike

from zlb.core.errors import ExitCode, ZlbError
from zlb.core.files import Attributes, FileKind, SetModified
from zlb.drivers.file_names import encode_name
from zlb.drivers.system.errors import os_error
from zlb.files.address import SCHEME, show_address
from zlb.files.callers import FOR_ZARR, MOUNT, RSYNC, ZARR, MethodWithZarrVariant, is_called_by
from zlb.files.client import FileClient, link_error
from zlb.files.connection import PATIENCE_NS
from zlb.files.copying import MODES_LOST, find_replaceable, is_special
from zlb.files.dry_run import DryRun, check_listed_exist, pair_copies, unzip
from zlb.files.fsspec_file import CompressedWriter, MountedWriter, ZlbFile
from zlb.files.listings import Listings
from zlb.files.moves import MovePlan, Pair, check_distinct_targets, check_sources_survive, choose_target
from zlb.files.own_addresses import OwnAddresses, find_list_head, read_address
from zlb.files.patterns import Use, expand, find_pattern
from zlb.files.permissions import ALL_BITS, directory_mode
from zlb.files.transfers import CopySource, OnProgress, download, open_local, retry_if_replaced, stage
from zlb.files.trees import RemoteTree

log = logging.getLogger(__name__)

BLOCK_BYTES = 4 << 20
"""How much a file reads ahead, in eight parallel requests, and how much it collects before it writes."""
PORT_IN_URL = "port_in_url"
"""Marks the options that were read from a URL with a port. Beside that URL, one without a port is another server's."""
NO_HOST = (
    "a zlb:// URL has no host, and options cannot supply one. If it was built from a listed path, use "
    "fs.unstrip_protocol(path); if a library has built it, pass that library the local path from zlb.files.fetch(url)"
)


class _InstanceCache(type(Listings)):  # type: ignore[misc]
    """Makes instances that differ only in `PORT_IN_URL` equal, with one transaction, as fsspec's users expect."""

    def __call__(cls, *arguments: Any, **options: Any) -> Any:
        if not options.get(PORT_IN_URL):
            return super().__call__(*arguments, **options)
        twin = super().__call__(*arguments, **{key: options[key] for key in options if key != PORT_IN_URL})
        files = super().__call__(*arguments, **options)
        files._shared, files._fs_token_ = twin._shared, twin._fs_token
        return files


def _share(name: str) -> Any:
    return property(lambda self: self._shared[name], lambda self, value: self._shared.update({name: value}))


class ZlbFileSystem(Listings, metaclass=_InstanceCache):
    """The files of the server at `host` and `port`.

    `patience_s`: how long a server that went away is waited for. `auto_mkdir`: whether a new file creates the
    directories above it, as with fsspec's local files. `state_dir` holds this machine's keys.
    """

    blocksize = BLOCK_BYTES
    _intrans = _share("_intrans")
    _transaction = _share("_transaction")

    def __init__(
        self,
        host: str = "127.0.0.1",
        port: int | None = None,
        patience_s: float = PATIENCE_NS / 1e9,
        auto_mkdir: bool = False,
        state_dir: str | None = None,
        **options: Any,
    ) -> None:
        if not host:
            raise ZlbError(NO_HOST, ExitCode.USAGE)
        self._shared: dict[str, Any] = {}
        super().__init__(**options)
        self.auto_mkdir = auto_mkdir
        address = f"{SCHEME}{host}:{port}" if port else f"{SCHEME}{host}"
        client = FileClient(address, int(patience_s * 1e9), state_dir)
        self.connect(client, OwnAddresses(client, is_port_an_option=PORT_IN_URL not in options))

    @staticmethod
    def _get_kwargs_from_urls(path: str) -> dict[str, Any]:
        if path.startswith(SCHEME) and (head := find_list_head()):
            first, options = head
            if read_address(first) != read_address(path):
                ZlbFileSystem(**options | _read_server(first)).addresses.check(path)
        if is_called_by(ZARR):
            return _read_server(path) | {FOR_ZARR: True}
        return _read_server(path)

    def unstrip_protocol(self, name: str) -> str:
        """Return the address of a path."""
        return show_address(self.client.endpoint, encode_name(self._strip_protocol(name)).lstrip(b"/"))

    def du(self, path: str, *arguments: Any, **options: Any) -> Any:
        """Return the size of a tree. As for the `du` command, a link counts as itself and not as its target."""
        return DryRun(self, follows_links=False).du(path, *arguments, **options)

    def mkdir(self, path: str, create_parents: bool = True, **options: Any) -> None:
        """Create a directory."""
        path = self._strip_protocol(path)
        try:
            self.client.make_directory(path)
        except FileNotFoundError:
            if not create_parents:
                raise
            self.makedirs(self._parent(path), exist_ok=True)
            self.client.make_directory(path)

    def makedirs(self, path: str, exist_ok: bool = False) -> None:
        """Create a directory and those above it."""
        path = self._strip_protocol(path)
        if exist_ok and self.isdir(path):
            return
        try:
            self.mkdir(path)
        except FileExistsError:  # another writer may have been faster
            if not (exist_ok and self.isdir(path)):
                raise

    def rmdir(self, path: str) -> None:
        """Remove an empty directory."""
        self.client.remove_directory(self._strip_protocol(path))

    def rm_file(self, path: str) -> None:
        """Remove a file, or an empty directory."""
        path = self._strip_protocol(path)
        try:
            self.client.remove(path)
        except IsADirectoryError:
            self.client.remove_directory(path)
        except NotADirectoryError:
            if self.exists(path):  # it lies behind a link, and zarr would take this error for "already gone"
                raise link_error(path) from None
            raise

    def _remove(
        self, path: Any, recursive: bool = False, maxdepth: int | None = None, *, assume_literal: bool = False
    ) -> None:
        """Remove files or trees. A link is removed itself, and its target stays."""
        plan = DryRun(self, follows_links=False)
        for name in reversed(expand(plan, path, Use.REMOVE, recursive, maxdepth, assume_literal)):
            self.rm_file(name)

    def _remove_names(self, path: Any, recursive: bool = False, maxdepth: int | None = None) -> None:
        self._remove(path, recursive, maxdepth, assume_literal=True)

    rm = MethodWithZarrVariant(_remove, variant=_remove_names)

    def copy(
        self,
        path1: Any,
        path2: Any,
        recursive: bool = False,
        maxdepth: int | None = None,
        on_error: str | None = None,
        **options: Any,
    ) -> None:
        """Copy within the server. Nothing is copied if one source would overwrite another, or its copy."""
        on_error = on_error or "raise"  # a recursive copy of fsspec would skip missing files
        plan = DryRun(self, follows_links=True)
        if recursive and on_error == "raise":
            check_listed_exist(plan, path1)
        plan.copy(*pair_copies(plan, path1, plan, path2, recursive, maxdepth), recursive, on_error=on_error)
        if recursive:
            plan.refuse_links()
        check_distinct_targets(plan.files)
        check_sources_survive(plan.files)
        if recursive and isinstance(path1, list) and not isinstance(path2, list):
            plan.warn_of_listed(path1)
        if recursive:  # fsspec would take a missing target directory for a missing source
            self._make_parents(plan.pairs)
        super().copy(*unzip(plan.pairs), recursive=recursive, on_error=on_error, **options)

    def get(
        self,
        rpath: Any,
        lpath: Any,
        recursive: bool = False,
        callback: Any = DEFAULT_CALLBACK,
        maxdepth: int | None = None,
        **options: Any,
    ) -> None:
        """Download files or trees. Nothing is copied if two files would get the same name."""
        lpath = make_path_posix(lpath) if isinstance(lpath, str | os.PathLike) else lpath
        plan = DryRun(self, follows_links=True)
        if recursive:
            check_listed_exist(plan, rpath)
        plan.get(*pair_copies(plan, rpath, LocalFileSystem(), lpath, recursive, maxdepth))
        if recursive:
            plan.refuse_links(allowed=rpath if isinstance(rpath, list) else [rpath])
        check_distinct_targets([pair for pair in plan.files if not _is_stream(pair.target)])
        super().get(*unzip(plan.pairs), callback=callback, **options)

    def put(
        self,
        lpath: Any,
        rpath: Any,
        recursive: bool = False,
        callback: Any = DEFAULT_CALLBACK,
        maxdepth: int | None = None,
        **options: Any,
    ) -> None:
        """Upload files or trees. Nothing is copied if two files would get the same name."""
        lpath = make_path_posix(lpath) if isinstance(lpath, str | os.PathLike) else lpath
        plan = DryRun(self, follows_links=True)
        if recursive:
            check_listed_exist(LocalFileSystem(), lpath)
        plan.put(*pair_copies(LocalFileSystem(), lpath, plan, rpath, recursive, maxdepth))
        if recursive:
            plan.refuse_links(allowed=map(make_path_posix, lpath if isinstance(lpath, list) else [lpath]))
        check_distinct_targets(plan.files)
        super().put(*unzip(plan.pairs), callback=callback, **options)

    def pipe_file(self, path: str, value: bytes, *arguments: Any, **options: Any) -> None:
        """Store a whole file. Like `put_file`, it creates missing directories, which zarr relies on."""
        try:
            super().pipe_file(path, value, *arguments, **options)
        except FileNotFoundError:
            self.makedirs(self._parent(path), exist_ok=True)
            super().pipe_file(path, value, *arguments, **options)

    def cp_file(self, path1: str, path2: str, **options: Any) -> None:
        """Copy a file or create a directory within the server, with the permissions of the source."""
        path1 = self._strip_protocol(path1)

        def copy() -> None:
            found = self._find_source(path1)
            if found.kind is FileKind.DIRECTORY:
                self._make_directory_like(path2, found.mode)
                return
            if self.auto_mkdir:
                self.makedirs(self._parent(path2), exist_ok=True)
            with self.client.open(path1, "rb") as file:
                self._store(CopySource(file, found.size, found.mode & ALL_BITS), path2, DEFAULT_CALLBACK)

        retry_if_replaced(copy)

    def put_file(
        self,
        lpath: Any,
        rpath: str,
        callback: Any = DEFAULT_CALLBACK,
        mode: str = "overwrite",
        **options: Any,
    ) -> None:
        """Upload a file as `zlb files put` does, or create a directory."""
        if mode == "create" and self.exists(rpath):
            raise os_error(errno.EEXIST, rpath)
        if os.path.isdir(lpath):
            self._make_directory_like(rpath, os.stat(lpath).st_mode)
            return
        with open_local(Path(os.fsdecode(lpath))) as source:
            self.makedirs(self._parent(rpath), exist_ok=True)
            # Threads and transactions may put the same file twice at once, so the temporary name must be random.
            self._store(source._replace(identity=""), rpath, callback)

    def get_file(
        self,
        rpath: str,
        lpath: Any = None,
        callback: Any = DEFAULT_CALLBACK,
        outfile: Any = None,
        **options: Any,
    ) -> None:
        """Download a file as `zlb files get` does, or create a directory. Streams and devices are written to."""
        if outfile is None and isfilelike(lpath):
            outfile = lpath
        if outfile is not None:  # older releases of fsspec take a stream for a path
            with self.open(rpath, "rb", **options) as source:
                callback.set_size(source.size)
                while data := source.read(self.blocksize):
                    outfile.write(data)
                    callback.relative_update(len(data))
            return
        if _is_stream(lpath):
            super().get_file(rpath, lpath, callback=callback, **options)
            return
        rpath, target = self._strip_protocol(rpath), Path(os.fsdecode(lpath))
        found = self._find_source(rpath)
        target.parent.mkdir(parents=True, exist_ok=True)
        if found.kind is FileKind.DIRECTORY:
            target.mkdir(directory_mode(found.mode), exist_ok=True)
        else:
            callback.set_size(found.size)
            download(self.client, encode_name(rpath), find_replaceable(target), _report_to(callback))

    def _find_source(self, path: str) -> Attributes:
        """Return what a copy of `path` reads. `rsync` has not listed what is in a linked directory."""
        found = self.client.stat(path, follow_links=True)
        is_directory = found.kind is FileKind.DIRECTORY
        if is_directory and is_called_by(RSYNC) and self.client.stat(path).kind is FileKind.SYMLINK:
            raise OSError(errno.ELOOP, "rsync does not follow symbolic links to directories", path)
        return found

    def _store(self, source: CopySource, path: str, callback: Any) -> None:
        callback.set_size(source.size)
        name = encode_name(self._strip_protocol(path)).lstrip(b"/")
        staged = stage(self.client, source, name, _report_to(callback))
        if not staged.keeps_mode:
            log.warning(MODES_LOST)
        if self._intrans:
            self.transaction.files.append(staged)
        else:
            staged.commit()

    def _make_directory_like(self, path: str, source_mode: int) -> None:
        path = self._strip_protocol(path)
        if not self.isdir(path):
            self.makedirs(self._parent(path), exist_ok=True)
            RemoteTree(self.client).make_directories({encode_name(path).lstrip(b"/"): source_mode})

    def _make_parents(self, pairs: list[Pair]) -> None:
        """Create the directories that the targets need, except those that are targets themselves."""
        targets = {pair.target for pair in pairs}
        for parent in sorted({self._parent(target) for target in targets} - targets):
            self.makedirs(parent, exist_ok=True)

    def mv(
        self, path1: Any, path2: Any, recursive: bool = False, maxdepth: int | None = None, **options: Any
    ) -> None:
        """Move files or directories by renaming them. Nothing is moved if that would lose one of them."""
        has_list = isinstance(path1, list) or isinstance(path2, list)
        if has_list or maxdepth is not None or find_pattern(self, path1, Use.REMOVE):
            pairs = DryRun(self, follows_links=False).pair_moves(path1, path2, recursive, maxdepth)
            plan = MovePlan(self.client, pairs, merges=True)
            if not self._may_create(path2) and not any(self.isdir(pair.source) for pair in pairs):
                self.info(path2)  # it must exist: in `mv("*.csv", "all.csv")`, no directory was meant
            self._make_parents(plan.renames)
        else:
            source, target = self._strip_protocol(path1), self._strip_protocol(path2)
            if os.fspath(path2).endswith("/"):
                target += "/"
            pair = Pair(source, choose_target(self.client, source, target))
            plan = MovePlan(self.client, [pair], merges=False)
            if self._may_create(path2):
                self._make_parents(plan.renames)
        for pair in plan.renames:
            self._rename(pair)
        for directory in plan.emptied:
            self.rmdir(directory)

    def _may_create(self, target: Any) -> bool:
        """Return whether a move to `target` creates the directories that it needs."""
        return self.auto_mkdir or isinstance(target, list) or os.fspath(target).endswith("/")

    def _rename(self, pair: Pair) -> None:
        """Rename, or copy and remove where the server's directory spans several file systems."""
        try:
            self.client.rename(*pair)
        except OSError as error:
            if error.errno != errno.EXDEV or self._intrans:  # a transaction could still discard the copies
                raise
            sources = DryRun(self, follows_links=False).find(pair.source, withdirs=True)
            targets = [pair.target + source.removeprefix(pair.source) for source in sources]
            self.copy(sources, targets, recursive=True, on_error="raise")
            for source in reversed(sources):
                self.rm_file(source)

    def touch(self, path: str, truncate: bool = True, **options: Any) -> None:
        """Create an empty file. With `truncate` false, one that exists only gets the present time."""
        path = self._strip_protocol(path)
        found = self.create(path)
        if truncate:
            self.client.resize(found.handle, 0, path)
        else:
            self.client.connection.ask(SetModified(found.handle, time.time_ns()), path)

    def created(self, path: str) -> datetime:
        """Return when the file was created."""
        return datetime.fromtimestamp(self.info(path)["created"], UTC)

    def modified(self, path: str) -> datetime:
        """Return when its content changed last."""
        return datetime.fromtimestamp(self.info(path)["mtime"], UTC)

    def ukey(self, path: str) -> str:
        """Return a text that changes whenever the content does."""
        found = self.client.stat(self._strip_protocol(path), follow_links=True)
        return f"{found.handle.number}-{found.handle.generation}-{found.version}"

    def cat_file(self, path: str, start: int | None = None, end: int | None = None, **options: Any) -> bytes:
        """Return the bytes from `start` to `end`; negative ones count from the end of the file."""
        path = self._strip_protocol(path)

        def read() -> bytes:
            found = self.client.stat(path, follow_links=True)
            begin, stop, _ = slice(start, end).indices(found.size)
            return self.client.read(found.handle, begin, max(stop - begin, 0), path)

        return retry_if_replaced(read)

    def open(
        self,
        path: str,
        mode: str = "rb",
        block_size: int | None = None,
        cache_options: dict[str, Any] | None = None,
        compression: str | None = None,
        **options: Any,
    ) -> Any:
        """Open a file. Unlike in fsspec, a written file never outlives its compressor or text wrapper.

        The garbage collector would close it later, when it can no longer tell that its writer has failed.
        """
        if "r" in mode:
            return super().open(path, mode, block_size, cache_options, compression, **options)
        text = {key: options.pop(key) for key in ("encoding", "errors", "newline") if key in options}
        binary_mode = mode if "b" in mode else mode.replace("t", "") + "b"
        raw = file = super().open(path, binary_mode, block_size, cache_options, **options)
        try:
            if codec := get_compression(self._strip_protocol(path), compression):
                file = CompressedWriter(compr[codec](file, mode=mode[0]), file)
            if "b" not in mode:
                file = io.TextIOWrapper(file, **text)
        except BaseException:  # such as an unknown encoding
            raw.discard()
            raise
        return file

    def _open(
        self,
        path: str,
        mode: str = "rb",
        block_size: int | None = None,
        autocommit: bool = True,
        cache_options: dict[str, Any] | None = None,
        **options: Any,
    ) -> ZlbFile:
        kind = MountedWriter if mode == "wb" and is_called_by(MOUNT) else ZlbFile
        return kind(
            self, path, mode, block_size or BLOCK_BYTES, autocommit, cache_options=cache_options, **options
        )

    def create(self, path: str, exclusive: bool = False) -> Attributes:
        """Create a file, or return the one that is there. With `auto_mkdir`, create its directories, too."""
        try:
            return self.client.create(path, exclusive)
        except FileNotFoundError:
            if not self.auto_mkdir:
                raise
        self.makedirs(self._parent(path), exist_ok=True)
        return self.client.create(path, exclusive)


def _read_server(url: str) -> dict[str, Any]:
    """Return the options that name the server of a URL."""
    if not url.startswith(SCHEME):
        return {}
    address = urlsplit(url.partition("#")[0]).netloc
    host, _, port = address.rpartition(":")
    if not host or port.endswith("]"):
        return {"host": address}
    return {"host": host, "port": int(port), PORT_IN_URL: True}


def _report_to(callback: Any) -> OnProgress:
    return lambda done, _size: callback.absolute_update(done)


def _is_stream(target: Any) -> bool:
    return isfilelike(target) or is_special(Path(os.fsdecode(target)))
