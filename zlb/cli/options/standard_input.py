"""Lets `-` stand for standard input in `--words` and `--digests`."""

import os
import sys
from collections.abc import Iterable
from pathlib import Path
from typing import IO, Any

import click

from zlb.cli.options.puzzle_types import warn

DASH = "-"


class FileOrStdin(click.Path):
    """The path of a file, or for `-` the stream of stdin. A file of that name wins, as scripts may rely on it."""

    def __init__(self) -> None:
        super().__init__(exists=True, dir_okay=False, path_type=Path)

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        if value != DASH:
            return super().convert(value, param, ctx)
        if os.path.exists(DASH) and not os.path.isdir(DASH):
            warn("reading the file named '-', and not standard input: write ./- or /dev/stdin")
            return super().convert(value, param, ctx)
        if sys.stdin is None:
            self.fail("standard input is closed", param, ctx)
        return sys.stdin.buffer


def is_stdin(file: Path | IO[bytes] | None) -> bool:
    """Return whether a value of `FileOrStdin` is standard input, by any of its names."""
    if isinstance(file, Path):
        return file.as_posix() in ("/dev/stdin", "/dev/fd/0")
    return file is not None


def refuse_second_reader(files: Iterable[Path | IO[bytes] | None]) -> None:
    """It would find nothing. Only `/dev/stdin` may be repeated, because a redirected file is then opened anew."""
    readers = list(filter(is_stdin, files))
    if len(readers) > 1 and not all(isinstance(reader, Path) for reader in readers):
        raise click.UsageError("standard input can be read only once: give the other list as a file")
