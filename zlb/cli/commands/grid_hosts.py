"""`zlb grid add` and `zlb grid remove`: set up your own machines over SSH."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from zlb.cli.commands.peer import peer
from zlb.cli.options import command as shared
from zlb.cli.options import types
from zlb.cli.options.command import option
from zlb.cli.options.typed_words import read_typed
from zlb.core.devices import CPU
from zlb.core.ids import Endpoint

if TYPE_CHECKING:
    from zlb.hosts.adding import PeerWishes
    from zlb.hosts.visits import HostReport

PEER_WORDS = "zlb.peer_words"
"""The key in `click.Context.meta` of the arguments after `--`."""
NOT_FOR_HOSTS = "join", "name", "state_dir", "insecure", "save", "remember", "help", "version"
NO_NAMES = "name at least one host, or use --hosts FILE"
EPILOG = """\b
Examples:
  zlb grid add lab1 lab2 me@gpu-box
  zlb grid add --tracker lab1 lab2 lab3
  zlb grid add --hosts hosts.txt -- --slots 4 --idle-only
"""


class AddCommand(shared.CliCommand):
    """A command that sets the arguments after `--` aside, which click would mix with the hosts."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        if "--" in args:
            position = args.index("--")
            ctx.meta[PEER_WORDS] = args[position + 1 :]
            args = args[:position]
        return super().parse_args(ctx, args)


_hosts_option = option(
    "--hosts",
    type=click.File("rb"),
    metavar="FILE",
    help="A file with one host per line; # starts a comment.",
)
_state_option = shared.state_dir_option("", "Where this machine keeps the grid's key.")
_json_option = option("--json", is_flag=True, help="One JSON object per host.")


@click.command("add", cls=AddCommand, epilog=EPILOG)
@click.argument("names", nargs=-1, metavar="[HOST]... [-- PEER_OPTIONS]")
@_hosts_option
@option(
    "--tracker",
    is_flag=True,
    allow_from_autoenv=False,
    help="Also run a tracker on each of these hosts. Three keep detached searches going while one is down.",
)
@option(
    "--package",
    multiple=True,
    metavar="REQUIREMENT",
    help="Also install this package for your functions, in this machine's version. Repeatable; '' means none.",
)
@option(
    "--install-dir",
    metavar="DIR",
    help="Install the packages in this directory of each host; '' means its home directory.",
)
@_state_option
@_json_option
@click.pass_context
def add(ctx: click.Context, /, **given: Any) -> None:
    """Install this zlb on your own machines over SSH, and keep a peer running on each.

    It creates the grid if there is none. A host needs Linux or macOS, and python3, but no root, open port or internet.
    Your machines can then run any code on each other.

    Repeat it to upgrade or repair hosts, or to apply a changed environment. Without names, it visits all added hosts.
    A host keeps its --package, its --install-dir and the options of zlb peer after -- until you give new ones.
    """
    from zlb.cli.output.host_reports import print_step
    from zlb.hosts.adding import add_hosts
    from zlb.hosts.destinations import check_destination
    from zlb.hosts.packages import check_packages

    try:
        destinations = [
            check_destination(name) for name in _list_names(given) or _list_added(given["state_dir"])
        ]
    except ValueError as error:
        raise click.UsageError(str(error)) from None
    wishes = _read_peer_options(ctx.meta.get(PEER_WORDS))
    wishes = wishes._replace(
        install_dir=_check_install_dir(given["install_dir"]), adds_trackers=given["tracker"]
    )
    if given["package"]:
        wishes = wishes._replace(packages=check_packages([text for text in given["package"] if text]))
    if wishes.advertise and len(destinations) > 1:
        raise click.UsageError("--advertise is the address of one host: add that host alone")
    listen = Endpoint(types.DEFAULT_OPEN_PEER)
    _finish(ctx, add_hosts(given["state_dir"], listen, destinations, wishes, print_step))


@shared.command("remove")
@click.argument("names", nargs=-1, metavar="HOST...")
@_hosts_option
@option("--force", is_flag=True, help="Give up uncollected results, and revoke hosts that ssh cannot reach.")
@_state_option
@_json_option
@click.pass_context
def remove(ctx: click.Context, /, **given: Any) -> None:
    """Stop the peers of added hosts, delete what zlb grid add installed, and revoke their keys.

    A host's tracker leaves the cluster first. That is refused if the others would have no majority.
    """
    from zlb.cli.output.host_reports import print_step
    from zlb.hosts.removing import remove_hosts
    from zlb.membership.grid_membership import require_grid

    names = _list_names(given)
    if not names:
        raise click.UsageError(NO_NAMES)
    _finish(ctx, remove_hosts(require_grid(given["state_dir"]), names, given["force"], print_step))


def _list_names(given: Mapping[str, Any]) -> list[str]:
    from zlb.hosts.destinations import read_destinations

    names = list(given["names"])
    if given["hosts"] is not None:
        names += read_destinations(given["hosts"])
    return list(dict.fromkeys(names))


def _list_added(state_dir: Path) -> list[str]:
    from zlb.membership.added_hosts import read_current_hosts
    from zlb.membership.grid_membership import find_grid

    grid = find_grid(state_dir)
    hosts = [] if grid is None else read_current_hosts(grid)
    if not hosts:
        raise click.UsageError(NO_NAMES)
    return [host.destination for host in hosts]


def _check_install_dir(text: str | None) -> str | None:
    """The path becomes an argument of `env` in a service definition, and no shell expands it."""
    if not text:
        return text
    if not text.isprintable() or "=" in text or "$" in text:
        raise click.UsageError("--install-dir cannot contain $, = or control characters")
    return text


def _read_peer_options(words: list[str] | None) -> PeerWishes:
    """Find mistakes before any host is changed. Only a host can check paths and devices."""
    from zlb.hosts.adding import PeerWishes

    if words is None:
        return PeerWishes()
    for word in words:
        if not word.isprintable():
            raise click.UsageError(f"{word!a} cannot be stored in a service definition")
    ctx = click.Context(peer, info_name="zlb peer", **peer.context_settings)
    typed = read_typed(ctx, words)
    typed.warn_of_repeats()
    if rest := typed.arguments:
        raise click.UsageError(f"{rest[0]!r} is not an option of zlb peer: name the hosts before --")
    parsed = {}
    for param, values in typed.options.items():
        if param.name in NOT_FOR_HOSTS:
            raise click.UsageError(f"{param.opts[0]} cannot be given to the peers of added hosts")
        if not isinstance(param.type, click.Path):
            parsed[param.name] = param.type_cast_value(ctx, values if param.multiple else values[-1])
    uses_devices = parsed.get("hash_on", CPU) != CPU
    return PeerWishes(tuple(words), parsed.get("advertise", ""), uses_devices=uses_devices)


def _finish(ctx: click.Context, reports: Sequence[HostReport]) -> None:
    from zlb.cli.output import host_reports

    if ctx.params["json"]:
        host_reports.print_json(reports)
    else:
        host_reports.print_table(reports)
    ctx.exit(max((report.error.exit_code for report in reports if report.error is not None), default=0))
