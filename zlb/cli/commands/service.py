"""`zlb service`: runs a peer in the background from each login on."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import click
from click.core import ParameterSource

from zlb.cli.commands.peer import make_options, peer
from zlb.cli.options import command as shared
from zlb.cli.options.invocation import spell_option, suggest
from zlb.core.errors import ExitCode, ZlbError
from zlb.drivers.system.services import find_login_service
from zlb.drivers.system.services.base import LoginService

EPILOG = """\b
Examples:
  zlb service install --idle-only
  zlb service install --join 'zlb1:…' --max-cpu 50 --nice 19
"""


@shared.group("service")
def service() -> None:
    """Start a peer at login, as a systemd user unit, a launchd agent or a scheduled task."""


@service.command(
    "install",
    epilog=EPILOG,
    params=[param for param in peer.params if param.name != "version"],
    common=("--join", "--tracker", "--idle-only", "--max-cpu"),
)
@click.pass_context
def install(ctx: click.Context, /, **given: Any) -> None:
    """Start a peer now and at each login. If it fails to start, nothing is changed.

    It takes the options of zlb peer; run it again to change them. An invitation is used at once and is not stored.
    """
    from zlb.peer.member_peer import apply_settings

    arguments = _repeat_options(ctx)
    if unusable := [word for word in arguments if not word.isprintable()]:
        raise click.UsageError(f"{unusable[0]!a} cannot be stored in a service definition")
    apply_settings(make_options(ctx, given))  # reports mistakes while somebody is looking, and joins
    with _open_service() as login:
        login.install(arguments)
    click.echo(f"installed and started the {login.kind} {login.path}")
    click.echo(f"at each login it runs: {suggest('peer', *arguments)}")
    click.echo(f"log: {login.log}")
    click.echo(f"to remove it: {suggest('service', 'remove')}")
    if warning := login.find_warning():
        click.echo(f"warning: {warning}", err=True)


@service.command("status")
@shared.option("--json", "as_json", is_flag=True, help="Print one JSON object.")
@click.pass_context
def status(ctx: click.Context, as_json: bool) -> None:
    """Show whether the service is installed and running. The exit code is 6 unless it runs."""
    with _open_service() as login:
        installed = login.path.exists()
        running = installed and login.is_running()
    if as_json:
        click.echo(
            json.dumps(
                {
                    "event": "service",
                    "installed": installed,
                    "running": running,
                    "path": str(login.path),
                    "log": login.log,
                }
            )
        )
    elif installed:
        click.echo(f"{'running' if running else 'not running'}: {login.kind} {login.path}\nlog: {login.log}")
    else:
        click.echo(f"not installed; to install it: {suggest('service', 'install')}")
    ctx.exit(0 if running else ExitCode.FAILED)


@service.command("remove")
def remove() -> None:
    """Stop the peer and remove the service. Keys and grid membership are kept."""
    with _open_service() as login:
        click.echo(f"removed the {login.kind} {login.path}" if login.remove() else "not installed")


@contextmanager
def _open_service() -> Iterator[LoginService]:
    login = find_login_service()
    try:
        yield login
    except OSError as error:
        raise ZlbError(f"{login.kind} {login.path}: {error.strerror}", ExitCode.FAILED) from None


def _repeat_options(ctx: click.Context) -> list[str]:
    """Return the options as arguments that depend on neither our environment nor our working directory."""
    arguments = []
    for param in ctx.command.params:
        assert isinstance(param, click.Option)
        name = param.name or ""
        value = ctx.params.get(name)
        if isinstance(value, Path):
            arguments += spell_option(param, value.absolute())
        elif isinstance(param.type, click.Path) and param.multiple:
            arguments += spell_option(param, [path.absolute() for path in value or ()])
        elif (
            name not in ("join", "remember", "save")
            and ctx.get_parameter_source(name) is not ParameterSource.DEFAULT
        ):
            arguments += spell_option(param, value if param.is_flag else ctx.meta[shared.RAW_VALUES][name])
    return arguments
