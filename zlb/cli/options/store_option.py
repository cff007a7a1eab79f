"""`--store-dir`. It sets its own variable, which is how Python programs and a peer's child processes name the place."""

import os
from collections.abc import Callable
from pathlib import Path

import click

from zlb.cli.options.command import Function, option


def store_dir_option(heading: str) -> Callable[[Function], Function]:
    return option(
        "--store-dir",
        heading=heading,
        callback=_choose_place,
        type=click.Path(path_type=Path, file_okay=False, writable=True),
        metavar="DIR",
        envvar="ZLB_STORE_DIR",
        show_envvar=True,
        show_default="TMPDIR if on a disk, else /var/tmp or ~/.cache/zlb",
        help="Where the files of calls and commands are kept.",
    )


def _choose_place(_ctx: click.Context, _param: click.Parameter, directory: Path | None) -> Path | None:
    if directory is None:
        return None
    from zlb.store.place import PLACE_VARIABLE, find_existing

    absolute = os.path.abspath(os.path.expanduser(directory))
    existing = find_existing(absolute)
    if not (os.path.isdir(existing) and os.access(existing, os.W_OK)):
        raise click.BadParameter(f"{existing!r} is not a writable directory")
    os.environ[PLACE_VARIABLE] = absolute
    return Path(absolute)
