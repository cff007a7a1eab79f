"""`zlb undo`: take back what a job has done to the user's files."""

import os
from pathlib import Path
from typing import TYPE_CHECKING

import click

from zlb.cli.options import command as shared
from zlb.cli.options.command import option
from zlb.core import humanize
from zlb.core.errors import ExitCode, ZlbError

if TYPE_CHECKING:
    from zlb.jobs.undo import Undone

EPILOG = """\
Exit codes: 0 all is as before, 2 the job is running, 6 files were left or there is no record, 130 Ctrl-C.
"""


@shared.command("undo", epilog=EPILOG)
@click.argument("job", metavar="[JOB]", required=False)
@option(
    "--dry-run", heading="Output", is_flag=True, help="Only list what would be restored, removed and left."
)
@option("--json", heading="Output", is_flag=True, help="One JSON object per file, and one at the end.")
@shared.state_dir_option("Where", "Where the records of changes are.")
@click.pass_context
def undo(ctx: click.Context, job: str | None, dry_run: bool, json: bool, state_dir: Path) -> None:
    """Restore your files as they were before a job. Files that have changed since are left, and named.

    JOB is an id or a name. It defaults to the last job that has changed files here and is not undone.
    """
    from zlb.jobs import undo as undoing
    from zlb.workspace.undo.upkeep import remove_expired

    try:
        remove_expired(state_dir)
        record = undoing.choose_record(state_dir, job)
        title = record.read_header().title
        undone = undoing.undo(record, dry_run)
    except OSError as error:
        if isinstance(error, ZlbError):
            raise
        raise ZlbError(f"cannot undo: {humanize.text(str(error))}", ExitCode.FAILED) from None
    rows = _list_rows(undone)
    counts = {action: sum(row[0] == action for row in rows) for action in ("restored", "removed", "left")}
    if json:
        for action, path, reason in rows:
            click.echo(
                shared.as_json({"event": "file", "path": path, "action": action, "reason": reason or None})
            )
        facts = {"job": record.job, "dry_run": dry_run, **counts, "kept_as": undone.kept_as or None}
        click.echo(shared.as_json({"event": "undone", **facts}))
    else:
        _print_rows(ctx, rows, dry_run)
        named = f"{record.job} ({humanize.text(title)})" if title else record.job
        shared.complain(ctx, f"{named}: {_summarize(counts, dry_run, undone.kept_as)}")
    ctx.exit(ExitCode.FAILED if counts["left"] else ExitCode.SUCCESS)


def _list_rows(undone: Undone) -> list[tuple[str, str, str]]:
    """Return the action, the path, and the reason for leaving it."""
    from zlb.protocols.undo.steps import ABSENT

    rows = [("left", path, reason) for path, reason in undone.reversal.left.items()]
    for path, entry in undone.reversal.restored.items():
        rows.append(("removed" if entry == ABSENT else "restored", path, ""))
    return sorted(rows, key=lambda row: row[1])


def _print_rows(ctx: click.Context, rows: list[tuple[str, str, str]], is_dry_run: bool) -> None:
    verbs = {"restored": "restore", "removed": "remove", "left": "leave"}
    here = os.path.join(os.path.realpath(os.curdir), "")
    for action, path, reason in rows:
        text = humanize.text(path.removeprefix(here) + (reason and f": {reason}"))
        if is_dry_run:
            click.echo(f"{verbs[action]:8} {text}")
        elif reason:
            click.echo(f"{ctx.command_path}: left {text}", err=True)


def _summarize(counts: dict[str, int], is_dry_run: bool, kept_as: str) -> str:
    text = ", ".join(f"{count:,} {action}" for action, count in counts.items() if count)
    if not text:
        return "nothing is left to undo"
    if is_dry_run:
        return f"{text}, if you leave out --dry-run"
    return f"{text}. zlb undo {kept_as} takes that back" if kept_as else text
