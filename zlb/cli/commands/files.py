"""`zlb files`: share a directory, and work with the files of other machines."""

import errno
import os
import posixpath
import stat
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from zlb.cli.commands.signals import stop_on_signals
from zlb.cli.options import command as shared
from zlb.cli.options import types
from zlb.cli.options.command import option
from zlb.cli.output.status_line import StatusLine
from zlb.core import humanize
from zlb.core.endpoints import with_key
from zlb.core.errors import ExitCode, ZlbError
from zlb.drivers.file_names import decode_name, encode_name
from zlb.drivers.system.errors import is_closed_pipe

if TYPE_CHECKING:
    from zlb.core.events import Event
    from zlb.core.files import Attributes
    from zlb.drivers.stop_token import StopToken
    from zlb.files import FileClient
    from zlb.files.serving import ServerAccess, SharingStarted

DEFAULT_LISTEN = "tcp://127.0.0.1:7201"
DEFAULT_BLOCKS = "tcp://127.0.0.1:7202"
REASONS = {
    errno.EROFS: "the server is read-only unless started with zlb files serve --writable",
    errno.ENOTSUP: "not a regular file, but a pipe, device or socket",
}
"""What a server means by an error, where the usual words for it would leave people guessing."""
NAMESAKE = FileExistsError(errno.EEXIST, "it would replace another source of the same name")

EPILOG = """\b
Examples:
  zlb files serve data                       share the directory data, to be read on this machine
  zlb files ls zlb://127.0.0.1/
  zlb files get zlb://lab/words.txt .
  zlb files put results.csv zlb://lab/in/
"""


def _server_options(default_listen: str) -> Callable[[shared.Function], shared.Function]:
    """Who reaches a server, and where."""
    listen = shared.listen_options("Network", "Endpoint to listen on.", default=default_listen)
    volunteers = option("--volunteers", is_flag=True, help="Also let the grid's volunteers read the files.")
    keys = shared.keys_option("Network")
    return lambda function: listen(volunteers(keys(function)))


def _choose_access(given: dict[str, Any]) -> ServerAccess:
    from zlb.files.serving import ServerAccess

    return ServerAccess(given["listen"], shared.chosen_state_dir(), given["volunteers"])


@shared.group("files", epilog=EPILOG)
def files() -> None:
    """Share a directory, and use the files of other machines: zlb://HOST/path.

    get and put follow links to files. They report what they leave out, and the exit code is then 6. Directory copies
    skip files of equal size and modification time.
    """


@files.command("serve")
@click.argument("directory", type=types.EXISTING_DIRECTORY, metavar="DIR")
@option("--writable", heading="Files", is_flag=True, help="Allow writes. The default is read-only.")
@option(
    "--quota",
    type=types.CountType(),
    metavar="BYTES",
    help="With --writable: maximum total size of all files, such as 10G.",
)
@_server_options(DEFAULT_LISTEN)
@option("-q", "--quiet", heading="Output", is_flag=True, help="Do not print the address.")
def serve(directory: Path, writable: bool, quota: int | None, quiet: bool, **given: Any) -> None:
    """Share the directory DIR until Ctrl-C: DIR/a.csv is zlb://HOST/a.csv.

    Clients cannot leave DIR. Reads follow the symbolic links that stay inside it, and writes follow none. This
    machine's state directory and zlb's keys are never served.

    --quota counts the apparent size of files, and writes beyond it fail with EDQUOT.
    """
    from zlb.files.serving import serve_directory

    if quota is not None and not writable:
        raise click.UsageError("--quota needs --writable")
    may = "read and write" if writable else "read"
    with _show_serving(f"{directory} is {{}}, to {may}", quiet) as (on_event, stop):
        serve_directory(directory, writable, quota, _choose_access(given), on_event, stop)


@files.command("serve-blocks")
@click.argument("directory", type=types.EXISTING_DIRECTORY, metavar="DIR")
@_server_options(DEFAULT_BLOCKS)
@option("-q", "--quiet", heading="Output", is_flag=True, help="Do not print the address.")
def serve_blocks(directory: Path, quiet: bool, **given: Any) -> None:
    """Run a storage server, which keeps numbered files in DIR, until Ctrl-C.

    `zlb files serve-names` adds names and directories. DIR must be empty at the first start.
    """
    from zlb.files.serving import serve_numbered_files

    with _show_serving(f"{directory} has the numbered files of {{}}", quiet) as (on_event, stop):
        serve_numbered_files(directory, _choose_access(given), on_event, stop)


@files.command("serve-names")
@click.argument("address", metavar="ZLB://HOST:PORT")
@_server_options(DEFAULT_LISTEN)
@option("-q", "--quiet", heading="Output", is_flag=True, help="Do not print the address.")
def serve_names(address: str, quiet: bool, **given: Any) -> None:
    """Run a directory server for the `zlb files serve-blocks` at ZLB://HOST:PORT, until Ctrl-C.

    Clients transfer data directly, so they must be able to reach that address. This server stores nothing itself.

    Either server may be restarted, but only one directory server may modify a tree.
    """
    from zlb.files.address import parse_address
    from zlb.files.serving import serve_names

    endpoint, _ = parse_address(address)
    with _show_serving("the directories are {}", quiet) as (on_event, stop):
        serve_names(endpoint, _choose_access(given), on_event, stop)


@files.command("ls")
@click.argument("address", metavar="ZLB://HOST/PATH")
@option(
    "-l", "--long", heading="Output", is_flag=True, help="Also show permissions, size and modification time."
)
@shared.keys_option("Network")
def list_files(address: str, long: bool) -> None:
    """List a directory, or one file."""
    with _remote(address) as (client, path):
        found = client.stat(path, follow_links=path.endswith(b"/"))
        if not _is_directory(found):
            _print_entry(path.rstrip(b"/").rpartition(b"/")[2], found, long)
            return
        for entry in client.list(path):
            _print_entry(entry.name, entry.attributes, long)


@files.command("tree")
@click.argument("address", metavar="ZLB://HOST/PATH")
@shared.keys_option("Network")
def tree(address: str) -> None:
    """List a directory recursively, as a tree."""
    with _remote(address) as (client, path):
        click.echo(encode_name(address))
        _draw_tree(client, path, b"")


@files.command("cat")
@click.argument("addresses", metavar="ZLB://HOST/PATH...", nargs=-1, required=True)
@shared.keys_option("Network")
def cat(addresses: tuple[str, ...]) -> None:
    """Write files to stdout."""
    for address in addresses:
        with _remote(address) as (client, path), client.open(path, "rb") as file:
            while data := file.read(8 << 20):
                sys.stdout.buffer.write(data)
    sys.stdout.buffer.flush()


@files.command("get")
@click.argument("addresses", metavar="ZLB://HOST/PATH...", nargs=-1, required=True)
@click.argument("typed_target", metavar="TARGET", type=click.Path())
@option("-q", "--quiet", heading="Output", is_flag=True, help="Show no progress.")
@shared.keys_option("Network")
def get(addresses: tuple[str, ...], typed_target: str, quiet: bool) -> None:
    """Copy files, or whole directories, from a server to TARGET.

    Repeat the command to resume an interrupted copy.
    """
    from zlb.files import copying

    target, copied = Path(typed_target), set[bytes]()
    lacks_directory = typed_target.endswith(("/", os.sep)) and not target.is_dir()
    if len(addresses) > 1 and not target.is_dir():
        raise click.UsageError(f"{target} is not a directory, but there are several files to copy")
    if not target.parent.is_dir():
        raise ZlbError(f"there is no directory {target.parent}", ExitCode.USAGE)
    with _report_skipped() as on_skip:
        for address in dict.fromkeys(addresses):
            shown = address.rstrip("/").rpartition("/")[2]
            with _remote(address) as (client, path), _progress(shown, quiet) as on_progress:
                name = posixpath.basename(path.rstrip(b"/"))
                if lacks_directory and not _is_directory(client.stat(path, follow_links=True)):
                    raise ZlbError(f"there is no directory {target}", ExitCode.USAGE)
                if name in copied and not _is_remote_directory(client, path):
                    on_skip(address, NAMESAKE)
                    continue
                copied.add(name)
                copying.get(client, path, target, on_progress, on_skip, into=len(addresses) > 1)


@files.command("put")
@click.argument("sources", type=types.ExistingPath(dir_okay=True), nargs=-1, required=True)
@click.argument("address", metavar="ZLB://HOST/PATH")
@option("-q", "--quiet", heading="Output", is_flag=True, help="Show no progress.")
@shared.keys_option("Network")
def put(sources: tuple[Path, ...], address: str, quiet: bool) -> None:
    """Copy files, or whole directories, to a server.

    Each file is replaced atomically. Repeat the command to resume an interrupted copy.
    """
    from zlb.files import copying

    with _report_skipped() as on_skip, _remote(address) as (client, path):
        into = path.endswith(b"/") or not path or _is_remote_directory(client, path)
        if len(sources) > 1 and not into:
            raise click.UsageError(f"{address} is not a directory, but there are several files to copy")
        copied = set[str]()
        for source in dict.fromkeys(sources):
            if source.name in copied and not source.is_dir():
                on_skip(source, NAMESAKE)
                continue
            copied.add(source.name)
            with _progress(source.name, quiet) as on_progress:
                copying.put(client, source, path, on_progress, on_skip, into=len(sources) > 1)


@files.command("mkdir")
@click.argument("addresses", metavar="ZLB://HOST/PATH...", nargs=-1, required=True)
@shared.keys_option("Network")
def mkdir(addresses: tuple[str, ...]) -> None:
    """Create directories."""
    for address in addresses:
        with _remote(address) as (client, path):
            client.make_directory(path)


@files.command("rm")
@click.argument("addresses", metavar="ZLB://HOST/PATH...", nargs=-1, required=True)
@option("-r", "--recursive", heading="Files", is_flag=True, help="Remove directories and their contents.")
@shared.keys_option("Network")
def remove(addresses: tuple[str, ...], recursive: bool) -> None:
    """Remove files."""
    for address in addresses:
        with _remote(address) as (client, path):
            if not (recursive and _is_directory(found := client.stat(path))):
                client.remove(path)
            elif found.handle == client.stat(b"").handle:
                raise ZlbError(
                    f"{address} is the server's root: name a file or directory in it", ExitCode.USAGE
                )
            else:
                client.remove_tree(path)


@files.command("mv")
@click.argument("address", metavar="ZLB://HOST/PATH")
@click.argument("to", metavar="ZLB://HOST/PATH")
@shared.keys_option("Network")
def move(address: str, to: str) -> None:
    """Rename a file or directory, or move it into another directory of the same server."""
    from zlb.files.address import parse_address
    from zlb.files.moves import MovePlan, Pair, choose_target

    with _remote(address) as (client, path):
        endpoint, new = parse_address(to)
        if endpoint != client.endpoint:
            raise ZlbError(
                "source and target must be on the same server: use get and put instead", ExitCode.USAGE
            )
        source = decode_name(path)
        try:
            target = choose_target(client, source, decode_name(new))
            for pair in MovePlan(client, [Pair(source, target)], merges=False).renames:
                client.rename(*pair)
        except OSError as error:
            if error.filename is not None:
                error.filename = encode_name(error.filename)  # bytes mark a path as remote
            raise


@contextmanager
def _show_serving(
    started: str, quiet: bool
) -> Iterator[tuple[Callable[[Event | SharingStarted], None], StopToken]]:
    """What a server tells its events, and what ends it. `started` is said when it serves, with the address in it."""
    from zlb.core.events import EndpointSilent, NeighbourRefused
    from zlb.drivers.curve import own_curve_key
    from zlb.drivers.dns import show_own
    from zlb.drivers.process_setup import prepare_process
    from zlb.files.address import show_address
    from zlb.files.serving import SharingStarted
    from zlb.membership.grid_membership import name_own_address

    refused: list[str] = []

    def on_event(event: Event | SharingStarted) -> None:
        if isinstance(event, SharingStarted) and not quiet:
            click.echo(started.format(show_address(show_own(event.endpoint))))
            if named := name_own_address(shared.chosen_state_dir(), event.endpoint):
                keyed = with_key(show_own(event.endpoint), own_curve_key(shared.chosen_state_dir()).public)
                urls = ", or without DNS as ".join(dict.fromkeys(map(show_address, (named, keyed))))
                click.echo(f"members of the grid reach it as {urls}", err=True)
        elif isinstance(event, NeighbourRefused):
            refused.append(f"{show_address(event.where)} {event.detail}")
        elif isinstance(event, EndpointSilent):
            click.echo(f"no file server answers at {show_address(event.endpoint)} yet; waiting", err=True)

    prepare_process()
    with stop_on_signals() as stop:
        yield on_event, stop
    if refused:
        raise ZlbError(refused[0], ExitCode.FAILED)


@contextmanager
def _remote(address: str) -> Iterator[tuple[FileClient, bytes]]:
    """The server of that address, and the path there. What goes wrong becomes one line."""
    from zlb.drivers.system.this_process import keep_freed_memory
    from zlb.files import FileClient
    from zlb.files.address import parse_address, show_address
    from zlb.files.connection import NoFileServer
    from zlb.files.moves import check_dots

    endpoint, path = parse_address(address)
    keep_freed_memory()
    with FileClient(address, state_dir=shared.chosen_state_dir()) as client:
        try:
            check_dots(client, decode_name(path))
            yield client, path
        except NoFileServer as error:
            raise ZlbError(str(error.strerror), ExitCode.UNREACHABLE) from None
        except OSError as error:
            if is_closed_pipe(error):
                raise
            name = error.filename
            if isinstance(name, bytes):
                name = show_address(endpoint, name.lstrip(b"/"))
            why = _explain(error)
            raise ZlbError(f"{humanize.text(str(name))}: {why}" if name else why, ExitCode.FAILED) from None


@contextmanager
def _report_skipped() -> Iterator[Callable[[Path | str, OSError | None], None]]:
    """Print each entry that a copy skips, and fail at the end if there was any."""
    failures = 0

    def on_skip(path: Path | str, error: OSError | None) -> None:
        nonlocal failures
        failures += 1
        why = "a pipe, a device, or a link that leads to no file" if error is None else _explain(error)
        if error and isinstance(error.filename, bytes):
            why += " (on the server)"
        click.echo(f"left out {humanize.text(str(path))}: {why}", err=True)

    yield on_skip
    if failures:
        raise ZlbError(
            f"{humanize.count(failures, 'file')} could not be copied; all others were", ExitCode.FAILED
        )


def _explain(error: OSError) -> str:
    """Return what went wrong, in words that also fit a server's errors."""
    why = error.strerror or str(error)
    return REASONS.get(error.errno or 0, why) if isinstance(error.filename, bytes) else why


def _is_directory(found: Attributes) -> bool:
    return found.kind.name == "DIRECTORY"


def _is_remote_directory(client: FileClient, path: bytes) -> bool:
    try:
        return _is_directory(client.stat(path))
    except FileNotFoundError:
        return False


def _draw_tree(client: FileClient, path: bytes, indent: bytes) -> None:
    entries = list(client.list(path))
    for number, entry in enumerate(entries, 1):
        is_last = number == len(entries)
        click.echo(indent + ("└── " if is_last else "├── ").encode() + _shown_name(entry.name))
        if _is_directory(entry.attributes):
            below = indent + ("    " if is_last else "│   ").encode()
            _draw_tree(client, path.rstrip(b"/") + b"/" + entry.name, below)


def _print_entry(name: bytes, found: Attributes, long: bool) -> None:
    line = _shown_name(name) + b"/" * _is_directory(found)
    if long:
        kinds = {"DIRECTORY": stat.S_IFDIR, "SYMLINK": stat.S_IFLNK, "FILE": stat.S_IFREG}
        rights = stat.filemode(kinds.get(found.kind.name, 0) | found.mode)
        when = time.strftime("%Y-%m-%d %H:%M", time.localtime(found.modified_ns / 1e9))
        line = f"{rights}  {found.size:>14,}  {when}  ".encode() + line
    click.echo(line)


def _shown_name(name: bytes) -> bytes:
    """Return the name, on a terminal without control characters."""
    return humanize.text(decode_name(name)).encode() if sys.stdout.isatty() else name


@contextmanager
def _progress(name: str, quiet: bool) -> Iterator[Callable[[int, int], None]]:
    """Meanwhile one line on a terminal says how far a copy is."""
    began, line, speed = time.monotonic_ns(), StatusLine(quiet), humanize.Speed()

    def show(done: int, size: int) -> None:
        per_s = speed.after(time.monotonic_ns() - began, done)
        left = f", {humanize.seconds((size - done) / per_s)} left" if per_s else ""
        line.show(
            lambda: f"{humanize.text(name)}  {humanize.share(done, size)}, {humanize.number(per_s)}B/s{left}"
        )

    try:
        yield show
    finally:
        line.clear()
