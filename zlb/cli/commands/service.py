"""`zlb service`: runs a peer, and on request a tracker, in the background from each login on.

Without a trust option, `install` keeps the saved ones, and names them. People run it after joining and after each
upgrade: if that ended `--trust-owner` or `--sandbox`, their peers would stop taking work.
"""

import json
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
from click.core import ParameterSource

from zlb.cli.commands.peer import is_wired_by_hand, make_options, peer
from zlb.cli.options import command as shared
from zlb.cli.options.invocation import spell_option, suggest
from zlb.cli.options.types import DEFAULT_TRACKER
from zlb.core.errors import ExitCode, ZlbError
from zlb.drivers.system.services import find_login_service
from zlb.drivers.system.services.base import LoginService

if TYPE_CHECKING:
    from zlb.membership.grid_membership import GridMembership
    from zlb.membership.peer_settings import PeerSettings

EPILOG = """\b
Examples:
  zlb service install --idle-only
  zlb service install --join 'zlb1:…' --max-cpu 50 --nice 19
  zlb service install --with-tracker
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
@shared.option(
    "--with-tracker", is_flag=True, help="Also run this machine's tracker, until zlb service remove."
)
@click.pass_context
def install(ctx: click.Context, /, with_tracker: bool, **given: Any) -> None:
    """Start a peer now and at each login. If it fails to start, nothing is changed.

    It takes the options of zlb peer; run it again to change them. An invitation is used at once and is not stored.
    If you give any of --trust-owner, --functions-from and --sandbox, they replace the saved trust options.

    The peer keeps this terminal's ZLB_* options, and on Linux and macOS its PATH. If it fails within 5 s, the exit code
    is 6.
    """
    from zlb.membership.grid_membership import find_grid
    from zlb.membership.peer_settings import TRUST_OPTIONS, read_settings, remember_limits, remember_settings
    from zlb.peer.member_peer import apply_settings

    if unusable := [word for word in _repeat_options(ctx) if not word.isprintable()]:
        raise click.UsageError(f"{unusable[0]!a} cannot be stored in a service definition")
    member = find_grid(given["state_dir"])
    former = None if member is None else (read_settings(member), member.record.limits)

    def restore_settings() -> None:
        if member is not None and former is not None:
            settings, limits = former
            remember_settings(member, settings, replace=True)
            remember_limits(member, limits)

    options = make_options(
        ctx, given, is_service=True
    )  # reports mistakes while somebody is looking, and joins
    settings = apply_settings(options).settings
    # In the definition, they would outlast a later change of the saved ones.
    arguments = _repeat_options(ctx, omitted=TRUST_OPTIONS if options.grid else ())
    with _open_service("tracker") as tracker:
        has_tracker = with_tracker or tracker.is_own()  # zlb may have moved
    if has_tracker and not (options.grid or options.trackers) and is_wired_by_hand(given):
        arguments += ["--tracker", DEFAULT_TRACKER]  # such a peer looks for none
    try:
        with _open_service() as login:
            login.install(arguments, undo=restore_settings)
    except ZlbError:
        restore_settings()  # it may have failed before it started anything
        raise
    click.echo(f"installed and started the {login.kind} {login.path}")
    click.echo(f"at each login it runs: {suggest('peer', *arguments)}")
    _print_trust(settings, options.grid, given)
    if limits := options.spell_saved_limits():
        remedy = "to end them, install with --remember and any trust options that it should keep"
        click.echo(f"it obeys the saved limits {limits}; {remedy}")
    click.echo(f"log: {login.log}")
    if has_tracker:
        with _open_service("tracker") as tracker:
            _install_tracker(tracker, given["state_dir"], is_in_grid=options.grid is not None)
    if with_tracker and login.starts_at_boot and login.find_warning():
        if obstacle := login.prepare_unattended():
            why = (
                f"both are installed, but they stop at your last logout, and do not start at boot: {obstacle}"
            )
            raise ZlbError(why, ExitCode.FAILED)
        click.echo("both also run without a login, from boot on; to end that: loginctl disable-linger")
    click.echo(f"to remove it: {suggest('service', 'remove')}")
    if warning := login.find_warning():
        click.echo(f"warning: {warning}", err=True)


def _install_tracker(tracker: LoginService, state_dir: Path, is_in_grid: bool) -> None:
    """It is the one that plain `zlb tracker` runs, with the same data. Only a grid's keys let other machines in."""
    arguments = ["--state-dir", str(state_dir.absolute())]
    if is_in_grid:
        arguments += ["--listen", "tcp://*:7101"]
    try:
        tracker.install(arguments)
    except ZlbError as error:
        remedy = "The peer is installed. If a tracker is running here, stop it, and repeat this command"
        raise ZlbError(f"{error}. {remedy}", error.exit_code) from None
    click.echo(f"installed and started the {tracker.kind} {tracker.path}")
    click.echo(f"at each login it runs: {suggest('tracker', *arguments)}")


def _print_trust(settings: PeerSettings, grid: GridMembership | None, given: Mapping[str, Any]) -> None:
    """Say whose code the installed peer runs, and whether saved options that were not given decide that."""
    from zlb.membership.peer_settings import TRUST_OPTIONS, describe_functions

    click.echo(f"this peer runs {describe_functions(settings)}")
    if grid is None or given["save"]:
        return
    saved = [name for name in TRUST_OPTIONS if getattr(grid.record, name) and not given[name]]
    if grid.is_owner and "trust_owner" in saved:  # it is always on there
        saved.remove("trust_owner")
    if saved:
        flags = ", ".join(f"--{name.replace('_', '-')}" for name in saved)
        click.echo(f"saved options stay in force: {flags}; to end them, install with --remember")


@service.command("status")
@shared.option("--json", "as_json", is_flag=True, help="Print one JSON object.")
@click.pass_context
def status(ctx: click.Context, as_json: bool) -> None:
    """Show whether the service is installed and running. The exit code is 6 unless it runs."""
    fields = _describe_service("peer")
    tracker = _describe_service("tracker")
    trackers = {"tracker": tracker} if tracker["installed"] else {}
    services = [fields, *trackers.values()]
    if as_json:
        click.echo(json.dumps({"event": "service", **fields, **trackers}))
    elif not fields["installed"]:
        click.echo(f"not installed; to install it: {suggest('service', 'install')}")
    else:
        for one in services:
            state = "running" if one["running"] else "not running"
            click.echo(f"{state}: {find_login_service().kind} {one['path']}\nlog: {one['log']}")
    ctx.exit(0 if all(one["running"] for one in services) else ExitCode.FAILED)


def _describe_service(role: str) -> dict[str, object]:
    with _open_service(role) as login:
        installed = login.path.exists() if role == "peer" else login.is_own()
        running = installed and login.is_running()
    return {"installed": installed, "running": running, "path": str(login.path), "log": login.log}


@service.command("remove")
def remove() -> None:
    """Stop the peer and any tracker, and remove the service. Keys, grid membership and searches are kept."""
    with _open_service() as login:
        click.echo(f"removed the {login.kind} {login.path}" if login.remove() else "not installed")
    with _open_service("tracker") as tracker:
        if tracker.is_own() and tracker.remove():
            click.echo(f"removed the {tracker.kind} {tracker.path}")


@contextmanager
def _open_service(role: str = "peer") -> Iterator[LoginService]:
    login = find_login_service(role=role)
    try:
        yield login
    except OSError as error:
        raise ZlbError(f"{login.kind} {login.path}: {error.strerror}", ExitCode.FAILED) from None


def _repeat_options(ctx: click.Context, omitted: Collection[str] = ()) -> list[str]:
    """Return the options as arguments that depend on neither our environment nor our working directory."""
    arguments = []
    for param in ctx.command.params:
        assert isinstance(param, click.Option)
        name = param.name or ""
        if name in omitted or name == "with_tracker":
            continue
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
