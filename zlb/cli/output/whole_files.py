"""Files that are written whole or not at all, in directories that are tried before the work begins."""

import os
from collections.abc import Iterable
from errno import EISDIR
from pathlib import Path

from zlb.core.errors import ExitCode, ZlbError
from zlb.drivers.system.durable_files import replace_file


def prepare_directory(out: Path, names: Iterable[str]) -> None:
    """Make the directory `out`, and see that files called `names` can be written there."""
    from tempfile import TemporaryFile

    try:
        out.mkdir(parents=True, exist_ok=True)
        with TemporaryFile(dir=out):
            pass
        for path in (out / name for name in names):
            if path.is_dir():
                raise IsADirectoryError(EISDIR, f"{path.name} is a directory")
    except OSError as error:
        raise ZlbError(f"directory {out}: {error.strerror or error}", ExitCode.USAGE) from None


def write_whole(path: Path, content: bytes) -> None:
    """Write the file, or leave the former one. Raise `ZlbError` (FAILED) if that is not possible."""
    try:
        replace_file(Path(os.path.realpath(path)), content)
    except OSError as error:
        raise ZlbError(f"file {path}: {error.strerror or error}", ExitCode.FAILED) from None
