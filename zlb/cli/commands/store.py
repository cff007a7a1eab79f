"""`zlb store`: the size of this machine's store of files, and emptying it."""

import os
from pathlib import Path

import click

from zlb.cli.options import command as shared
from zlb.cli.options.command import option
from zlb.cli.options.store_option import store_dir_option
from zlb.core import humanize
from zlb.core.errors import ExitCode, ZlbError


@shared.command("store")
@option("--clear", heading="Store", is_flag=True, help="Delete all files that no run or job needs.")
@option(
    "--clear-undo", heading="Store", is_flag=True, help="Delete the former versions that zlb undo restores."
)
@store_dir_option("Store")
@shared.state_dir_option("Store", "Also use the stores of this directory's peers, unless you name a store.")
@option("--json", heading="Output", is_flag=True, help="One JSON object per store.")
def store(clear: bool, clear_undo: bool, store_dir: Path | None, state_dir: Path, json: bool) -> None:
    """Show or empty this machine's store, which keeps inputs and outputs so that they are not sent again."""
    from zlb.store.place import find_store, list_former_stores
    from zlb.store.upkeep import measure
    from zlb.store.used_spaces import list_used_spaces
    from zlb.workspace.undo import upkeep as undo_upkeep

    try:
        if clear_undo:
            undo_upkeep.remove_all(state_dir)
        undo_upkeep.remove_expired(state_dir)
        undo_bytes: int | None = undo_upkeep.measure(state_dir)
        used = [] if store_dir else list_used_spaces(state_dir)
        stores = dict.fromkeys([find_store(), *list_former_stores(), *map(os.path.dirname, used)])
        for former in list_former_stores():
            usage = measure(former)
            if not (usage.cached or usage.pinned):
                del stores[former]
        for directory in stores:
            _report(directory, clear, json, undo_bytes)
            undo_bytes = None  # it belongs to no store, and is listed with the first
    except OSError as error:
        raise ZlbError(f"cannot read the store: {error}", ExitCode.FAILED) from None


def _report(directory: str, clear: bool, json: bool, undo_bytes: int | None) -> None:
    from zlb.store import upkeep
    from zlb.store.scratch import remove_abandoned_pins

    before = usage = upkeep.measure(directory)
    if clear:
        remove_abandoned_pins(directory)
        upkeep.clear(upkeep.list_spaces(directory))
        usage = upkeep.measure(directory)
    deleted = max(0, before.cached + before.pinned - usage.cached - usage.pinned)
    if json:
        fields = {
            "cached_bytes": usage.cached,
            "pinned_bytes": usage.pinned,
            "free_bytes": usage.free,
            "bound_bytes": usage.bound,
            "deleted_bytes": deleted,
            "cached_inodes": usage.cached_inodes,
            "pinned_inodes": usage.pinned_inodes,
            "free_inodes": usage.free_inodes,
            "undo_bytes": undo_bytes or 0,
        }
        click.echo(shared.as_json({"event": "store", "directory": directory, **fields}))
        return
    click.echo(f"directory  {humanize.escape_controls(click.format_filename(directory))}")
    if clear:
        click.echo(f"deleted    {humanize.size(deleted)}")
    click.echo(f"cached     {humanize.size(usage.cached)} of at most {humanize.size(usage.bound)}")
    click.echo(f"in use     {humanize.size(usage.pinned)}")
    if undo_bytes is not None:
        click.echo(f"for undo   {humanize.size(undo_bytes)}")
    click.echo(f"disk free  {humanize.size(usage.free)}")
    if usage.free_inodes is not None:
        counts = f"{usage.cached_inodes:,} cached, {usage.pinned_inodes:,} in use, {usage.free_inodes:,} free"
        click.echo(f"inodes     {counts}")
