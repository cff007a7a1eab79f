"""What `zlb grid add` and `zlb grid remove` print: progress and notes on stderr, and the result on stdout."""

from collections.abc import Sequence

import click

from zlb.cli.options.command import as_json
from zlb.core import humanize
from zlb.hosts.visits import HostReport

AFTER_REBOOT = {
    "boot": "yes",
    "login": "from the next login",
    "never": "no",
    "uncertain": "uncertain",
    None: "-",
}


def print_step(destination: str, text: str) -> None:
    click.echo(f"{destination}: {humanize.text(text)}", err=True)


def print_json(reports: Sequence[HostReport]) -> None:
    for report in reports:
        fields = {
            "event": "host",
            "destination": report.destination,
            "outcome": report.outcome,
            "host": report.host or None,
            "name": report.name or None,
            "python": report.python or None,
            "restart": report.restart,
            "tracker": report.is_tracker,
            "error": None if report.error is None else str(report.error),
            "notes": report.notes,
        }
        click.echo(as_json(fields))


def print_table(reports: Sequence[HostReport]) -> None:
    """Print a row for each host. Errors and notes follow, each once with all hosts that it concerns."""
    head = "HOST", "RESULT", "PYTHON", "SURVIVES A REBOOT"
    columns = len(head) if any(report.restart for report in reports) else 2
    rows = [_make_row(report)[:columns] for report in reports]
    click.echo(err=True)
    click.echo("\n".join(humanize.table(head[:columns], rows)))
    remarks = [(str(report.error), report) for report in reports if report.error is not None]
    remarks += [(note, report) for report in reports for note in report.notes]
    concerned: dict[str, list[str]] = {}
    for text, report in remarks:
        concerned.setdefault(text, []).append(report.destination)
    if concerned:
        click.echo(err=True)
    for text, destinations in concerned.items():
        print_step(", ".join(destinations), text)


def _make_row(report: HostReport) -> tuple[str, ...]:
    name = report.destination
    if report.host and report.host != name.rpartition("@")[2]:
        name += f" ({humanize.text(report.host)})"
    return name, report.outcome, humanize.text(report.python) or "-", AFTER_REBOOT[report.restart]
