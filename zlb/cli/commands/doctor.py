"""`zlb doctor`: what is wrong with this machine or its grid, and what to do."""

import sys
from functools import partial
from pathlib import Path

import click

from zlb.cli.options import command as shared
from zlb.cli.options.command import option
from zlb.cli.output.terminal import highlight, unfiltered
from zlb.core import humanize
from zlb.core.errors import ExitCode


@shared.command("doctor")
@shared.state_dir_option("Machine", "Where keys and membership are kept.")
@option("--probe", is_flag=True, help="Only check that this machine's peer answers; for health checks.")
@option("--ready", is_flag=True, help="Like --probe, and check that the peer serves its --tasks.")
@option("--json", "as_json", heading="Output", is_flag=True, help="One JSON object per line.")
@click.pass_context
def doctor(ctx: click.Context, state_dir: Path, probe: bool, ready: bool, as_json: bool) -> None:
    """Diagnose keys, clock, versions, membership and connectivity, and suggest fixes.

    The exit code is 0 if nothing is wrong, otherwise 6.
    """
    from zlb.membership.machine_checks import check_machine
    from zlb.membership.peer_probe import probe_peers
    from zlb.membership.peer_readiness import check_readiness
    from zlb.tracker.roll_call import find_missing

    check = probe_peers if probe else partial(check_machine, ask_trackers=find_missing)
    if ready:
        check = check_readiness
    problems = 0
    for finding in check(state_dir):
        problems += finding.is_problem
        if as_json:
            click.echo(shared.as_json({"event": "finding"} | finding._asdict()))
            continue
        if finding.is_problem:
            mark = "✗"
        elif finding.remedy:
            mark = "·"
        else:
            mark = "✓"
        details = f" {finding.topic:8} {humanize.shorten(finding.text)}"
        click.echo(highlight("", mark, details, {"✗": "red", "✓": "green"}.get(mark)), unfiltered(sys.stdout))
        if finding.remedy:
            click.echo(f"{'':11}→ {finding.remedy}")
    ctx.exit(ExitCode.FAILED if problems else ExitCode.SUCCESS)
