"""The deprecated `--insecure` flag of peers and trackers."""

from __future__ import annotations

from pathlib import Path

import click

from zlb.cli.options.command import option

insecure_option = option(
    "--insecure",
    is_flag=True,
    help="Deprecated: link with other machines without keys, for searches only. Use zlb grid create.",
)


def require_no_grid(state_dir: Path) -> None:
    """Raise `click.UsageError` on a member of a grid: its links with other machines always have keys."""
    from zlb.membership.grid_membership import find_grid

    if find_grid(state_dir) is not None:
        raise click.UsageError("this machine is in a grid with keys: drop --insecure, or run zlb grid leave")
