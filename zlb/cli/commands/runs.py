"""The job commands `zlb logs`, `zlb retry` and `zlb forget`."""

from typing import TYPE_CHECKING

import click

from zlb.cli.commands.jobs import control, move, retry_job
from zlb.cli.commands.tracker_connection import open_catalog
from zlb.cli.options import command as shared
from zlb.cli.options.command import option
from zlb.cli.options.completion import JobType
from zlb.core import humanize
from zlb.core.ids import Endpoint

if TYPE_CHECKING:
    from zlb.core.job_summary import Attempt, JobSummary

AT = "Where"


@shared.command("logs")
@click.argument("job", type=JobType(open_only=False), metavar="[JOB|CHECKPOINT]", required=False)
@option("--failed", heading="Which", is_flag=True, help="Show only the items that are still failed.")
@option("-f", "--follow", heading="Which", is_flag=True, help="Go on until the job has ended.")
@shared.tracker_question_options(AT, "One JSON object per item.")
def logs(job: str | None, failed: bool, follow: bool, tracker: tuple[Endpoint, ...], json: bool) -> None:
    """Show each attempt of a map or zlb run: its item, peer, duration and outcome, and the end of its output.

    Items that are still running come last. JOB defaults to this machine's only open job, or its newest.
    """
    from zlb.api.catalog.choice import explain_other_failures
    from zlb.api.status_fields import attempt_fields, running_fields
    from zlb.cli.output.run_status import list_attempt_lines
    from zlb.cli.output.running_output import RunningOutput, list_running_lines

    running = RunningOutput()

    def show_running(latest: JobSummary) -> None:
        if failed:
            return
        for item, output, error in running.take_news(latest):
            has_printed = output or error
            if json and has_printed:
                click.echo(shared.as_json({"event": "running"} | running_fields(item, first_number)))
            elif not json and (has_printed or not follow):
                click.echo("\n".join(list_running_lines(item, first_number, output, error)))

    ctx = click.get_current_context()
    with open_catalog() as catalog:
        run = catalog.find(job, "logs").as_run()
        first_number = int(run.view.read_summary().kind == "commands")
        earlier: dict[str, list[Attempt]] = {}
        attempts = run.list_attempts(
            failed, follow, lambda why: shared.complain(ctx, humanize.text(why)), show_running
        )
        is_empty = True
        for attempt, is_superseded in attempts:
            is_empty = False
            if not json:
                click.echo("\n".join(list_attempt_lines(attempt, first_number, is_superseded)))
            elif is_superseded:
                earlier.setdefault(attempt.item, []).append(attempt)
            else:
                click.echo(
                    shared.as_json(attempt_fields(attempt, first_number, earlier.pop(attempt.item, [])))
                )
        for *before, latest in earlier.values():  # their next attempts have not ended
            click.echo(shared.as_json(attempt_fields(latest, first_number, before)))
        if failed and not (job or json):
            chosen = run.view.read_summary().job
            if is_empty:
                shared.complain(ctx, f"{chosen} has no failed items: zlb jobs lists the other jobs")
            if others := explain_other_failures(catalog.list_runs(), chosen):
                shared.complain(ctx, others)
        if not follow:
            show_running(run.view.read_summary())


@shared.command("retry")
@click.argument("job", type=JobType(open_only=False), metavar="[JOB]", required=False)
@option(
    "--keeper",
    heading=AT,
    metavar="NAME",
    help="Move the job to this machine, and repeat what was not collected. Its present keeper need not answer.",
)
@option(
    "--algo",
    heading="What",
    metavar="FILE.py|NAME",
    allow_from_autoenv=False,  # ZLB_ALGO is the default of new searches
    help="Continue a search with this kernel: a corrected one, or one for a new keeper. Finished ranges still count.",
)
@shared.tracker_question_options(AT, "The job as a JSON object.")
def retry(
    job: str | None, keeper: str | None, algo: str | None, tracker: tuple[Endpoint, ...], json: bool
) -> None:
    """Continue a job that has failed, was cancelled, or has stopped.

    A detached map or command runs its remaining items with the command and the files that were submitted. After a
    change to those, submit the job again.

    A search at the trackers goes on with its id, hits, credit and stored kernel. For a detached kernel file, this also
    renews its keeper's grant.

    JOB defaults to this machine's only open job, or its newest. Beside maps and commands, name an ended search.
    """
    if keeper is None:
        retry_job(job, algo, json)
    elif algo is None:
        move(job, keeper, json)
    else:
        raise click.UsageError("--keeper is for maps and commands, and --algo for searches")


@shared.command("forget")
@click.argument("job", type=JobType(open_only=False))
@shared.tracker_question_options(AT, "One JSON object.")
def forget(job: str, tracker: tuple[Endpoint, ...], json: bool) -> None:
    """Delete a job that has ended: its journal, hits and kernel, and all results that its keeper holds.

    On a terminal, it asks before it deletes results that were not collected.

    If a search's trackers are gone for good, forget it, so that other commands stop waiting for them.
    """
    control(job, "forget", json)
