"""`zlb grid`: create a grid of machines that trust each other, invite machines, and remove them."""

import time
from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
from click.core import ParameterSource

from zlb.cli.commands import grid_hosts, peer
from zlb.cli.options import command as shared
from zlb.cli.options import types
from zlb.cli.options.command import option
from zlb.core import humanize
from zlb.drivers.system.init_process import leave_process_one

if TYPE_CHECKING:
    from zlb.membership.grid_membership import GridMembership
    from zlb.protocols.membership.certificate_authority import Member

GRID, INVITATION, OUTPUT = "Grid", "Invitation", "Output"
ROLES = "worker", "submitter", "tracker"


@shared.group("grid")
def grid() -> None:
    """Connect machines over encrypted, authenticated links."""


grid.add_command(grid_hosts.add)
grid.add_command(grid_hosts.remove)

_state_option = shared.state_dir_option(GRID, "Where keys and membership are kept.")
_json_option = option("--json", heading=OUTPUT, is_flag=True, help="One JSON object per line.")
_name_option = option(
    "--name",
    heading=GRID,
    type=types.MachineNameType(),
    show_default="its host name",
    help="Name of this machine in the grid.",
)


def _invitation_options(role: str) -> Callable[[shared.Function], shared.Function]:
    """`--own`, `--volunteer`, `--role`, `--uses` and `--expires`."""
    own = option(
        "--own",
        heading=INVITATION,
        is_flag=True,
        help="Invite a machine of your own. Your machines run each other's code with full rights.",
    )
    volunteer = option(
        "--volunteer",
        heading=INVITATION,
        is_flag=True,
        help="Invite someone else's machine: it runs your code in a sandbox, and returns only data.",
    )
    role_option = option(
        "--role",
        heading=INVITATION,
        type=click.Choice(ROLES),
        default=role,
        help="A worker computes. A submitter is trusted, and also submits. A tracker also keeps jobs.",
    )
    uses = option(
        "--uses",
        heading=INVITATION,
        type=click.IntRange(1),
        metavar="N",
        default=1,
        help="Number of machines that can use the invitation.",
    )
    expires = option(
        "--expires",
        heading=INVITATION,
        type=types.DurationType(),
        default="1d",
        help="Lifetime of the invitation.",
    )
    return lambda function: own(volunteer(role_option(uses(expires(function)))))


@grid.command("create", common=("--name", "--open", "--role", "--slots", "--functions-from"))
@_name_option
@option(
    "--open",
    "is_open",
    heading=GRID,
    is_flag=True,
    help="Let anyone compute as a guest whose results are checked; only members submit jobs.",
)
@shared.listen_options(GRID, "Where other machines reach this one.", default=types.DEFAULT_OPEN_PEER)
@_invitation_options("submitter")
def create(**given: Any) -> None:
    """Create a grid, print the command that joins it, and run a peer.

    It takes the options of zlb peer, and saves the same ones as zlb peer --join for later peers. The grid's
    key stays on this machine, so only this machine can invite and revoke members.
    """
    from zlb.cli.output.invitations import print_invitations
    from zlb.membership.grid_owner import create_grid, require_usable_endpoint
    from zlb.membership.peer_settings import remember_settings

    leave_process_one()
    state_dir: Path = given["state_dir"]
    has_role = _check_role(given)
    options = peer.read_options(given)
    require_usable_endpoint(given["listen"])
    made = create_grid(state_dir, given["listen"], given["advertise"], given["name"], given["is_open"])
    remember_settings(made, options.settings, replace=False)
    print_invitations(made, given, has_role)
    peer.serve(replace(options, grid=made), state_dir, given)


_NOT_FOR_CREATE = {"join", "remember", "save", "insecure", *(param.name for param in create.params)}
create.params[-1:-1] = [
    param for param in peer.peer.params if param.name not in _NOT_FOR_CREATE
]  # before --version


@grid.command("invite")
@_invitation_options("worker")
@_state_option
@_json_option
def invite(**given: Any) -> None:
    """Print the commands that add a machine. Anyone can use them, so treat them as passwords."""
    from zlb.cli.output.invitations import print_invitations, warn_if_nobody_admits

    has_role = _check_role(given)
    found = _find(given)
    print_invitations(found, given, has_role)
    warn_if_nobody_admits(found)


@grid.command("invitations")
@_state_option
@_json_option
def invitations(**given: Any) -> None:
    """List the invitations that this machine has issued."""
    from zlb.membership.member_list import read_members
    from zlb.protocols.membership.permissions import read_role

    authority = read_members(_find(given).state_dir)
    now_s = int(time.time())
    rows = []
    for one in authority.record.invitations:
        role = read_role(one.role).name.lower()
        state = authority.find_state(now_s, one)
        used = authority.count_uses(one.id)
        if given["json"]:
            fields = {
                "event": "issued",
                "id": one.id.hex(),
                "role": role,
                "is_own": one.is_own,
                "state": state,
            }
            click.echo(shared.as_json(fields | {"used": used, "uses": one.uses, "expires_s": one.expires_s}))
        left = humanize.seconds(one.expires_s - now_s) if state == "open" else "-"
        rows.append((one.id.hex(), _name_kind(role, one.is_own), f"{used}/{one.uses}", left, state))
    if not given["json"]:
        click.echo("\n".join(humanize.table(("ID", "ROLE", "USED", "EXPIRES IN", "STATE"), rows)))


@grid.command("withdraw")
@click.argument("invitation")
@_state_option
def withdraw(**given: Any) -> None:
    """End an invitation, given as its text or its ID in zlb grid invitations. Those who used it stay members."""
    from zlb.membership import grid_owner

    found = _find(given)
    identifier = grid_owner.withdraw(found, given["invitation"])
    click.echo(f"invitation {identifier.hex()} is withdrawn")
    if found.record.is_open:
        click.echo("the grid is open, so whoever has the invitation can still join as a guest")


@grid.command("join")
@click.argument("invitation")
@_name_option
@_state_option
def join(**given: Any) -> None:
    """Join a grid without running a peer, for example to submit jobs.

    On a member, a new invitation renews the membership, sets the role and updates the owner's address.
    """
    from zlb.drivers.system.this_process import hide_argument
    from zlb.jobs.control import refuse_while_granted
    from zlb.membership.grid_membership import join_grid

    hide_argument(given["invitation"])
    joined = join_grid(
        given["invitation"],
        given["state_dir"],
        given["name"],
        partial(refuse_while_granted, given["state_dir"]),
    )
    peer.warn_of_unused_name(given["name"], joined)
    click.echo(f"this machine is now {joined.record.name}")
    click.echo(f"its role is {joined.role.name.lower()}", err=True)


@grid.command("leave")
@_state_option
def leave(**given: Any) -> None:
    """Leave the grid. This machine's peers stop."""
    from zlb.membership.grid_files import GRID_KEY_FILE
    from zlb.membership.grid_membership import leave_grid
    from zlb.peer.member_peer import wait_for_peers_to_stop

    leave_grid(given["state_dir"])
    wait_for_peers_to_stop(given["state_dir"])
    click.echo("this machine has left the grid, and its peers stop; end its other zlb processes", err=True)
    if (given["state_dir"] / GRID_KEY_FILE).exists():
        click.echo("the grid's key stays here, so zlb grid create brings back the same members", err=True)


@grid.command("members")
@_state_option
@_json_option
def members(**given: Any) -> None:
    """List current and revoked members.

    An added host whose peer does not answer is shown as down.

    FINGERPRINT is the one that zlb keys show prints on that machine, and that --functions-from takes.
    """
    from zlb.hosts.checking import find_down
    from zlb.membership.grid_owner import list_members
    from zlb.membership.host_routes import describe_down
    from zlb.membership.signing_key import fingerprint
    from zlb.protocols.membership.admission import GridRole, fingerprint_of

    now_s = int(time.time())
    rows = []
    found = _find(given)
    listed = list_members(found)
    down = find_down(found)
    for one in listed:
        is_down = any(host.curve == one.curve for host in down)
        if one.is_revoked:
            state = "removed"
        elif now_s >= one.expires_s:
            state = "expired"
        else:
            state = "member"
        role = GridRole(one.role).name.lower()
        if given["json"]:
            fields: dict[str, Any] = {"event": "member", "name": one.name, "role": role, "state": state}
            fields |= {
                "fingerprint": fingerprint_of(one.curve),
                "signing_fingerprint": fingerprint(one.signing),
                "host": one.host or None,
                "is_own": one.is_own,
                "joined_s": one.joined_s,
                "expires_s": one.expires_s,
                "is_down": is_down,
            }
            click.echo(shared.as_json(fields))
        if is_down and state == "member":
            state = "down"
        names = one.name, humanize.text(one.host) or "-"
        joined = humanize.seconds(now_s - one.joined_s)
        rows.append((*names, _name_kind(role, one.is_own), state, joined, fingerprint(one.signing)))
    if not given["json"]:
        click.echo(
            "\n".join(humanize.table(("NAME", "HOST", "ROLE", "STATE", "JOINED", "FINGERPRINT"), rows))
        )
        for line in describe_down(down):
            click.echo(line, err=True)


@grid.command("revoke")
@click.argument("name")
@_state_option
def revoke(**given: Any) -> None:
    """Revoke a machine's keys and the invitations that it used, permanently. All members disconnect it."""
    from zlb.membership import grid_owner
    from zlb.membership.added_hosts import read_hosts
    from zlb.membership.member_list import read_members

    found = _find(given)
    name = grid_owner.find_member_name(found, given["name"])
    before = {one.name for one in grid_owner.list_members(found) if one.is_revoked}
    told = grid_owner.revoke(found, name)
    click.echo(f"{name} {'was already' if name in before else 'is'} removed from the grid")
    authority = read_members(found.state_dir)
    for line in _describe_relatives(authority.members, name, before, found.record.name):
        click.echo(line)
    states = [authority.find_state(int(time.time()), one) for one in authority.record.invitations]
    click.echo("the invitations that it used are withdrawn")
    if "open" in states:
        click.echo("if it has seen others that are still open, withdraw those: see zlb grid invitations")
    if found.record.is_open:
        click.echo("the grid is open, so it can return as a guest with new keys")
    if any(one.is_own for one in authority.members if one.name == name):
        click.echo("as your own machine it could read the grid's key: if it was stolen, create a new grid")
    if any(host.name == name for host in read_hosts(found)):
        click.echo(f"to stop its peer and delete its files too, run: zlb grid remove {name}")
    if not told:
        click.echo(grid_owner.NOBODY_TOLD, err=True)


def _describe_relatives(
    members: list[Member], name: str, revoked_before: set[str], owner: str
) -> Iterator[str]:
    """Yield a line for each other membership that seems to belong to the machine that was revoked."""
    named = [one for one in members if one.name == name]
    hosts = {one.host for one in named if one.host}
    keys = {one.signing for one in named}
    for one in members:
        if not one.is_revoked:
            # A second revocation suggests that the machine was invited again, and has got another name.
            if name in revoked_before and one.host in hosts and one.name != owner:
                yield f"{one.name} has the same host name, and is still a member"
        elif one.signing in keys and one.name != name and one.name not in revoked_before:
            yield f"{one.name} is removed too, because it has the same signing key"


@grid.command("bans")
@_state_option
@_json_option
def bans(**given: Any) -> None:
    """List the machines that get no calls or searches from this one, because they have returned forged results."""
    from zlb.membership.bans import list_bans

    rows = []
    for ban in list_bans(given["state_dir"]).values():
        if given["json"]:
            click.echo(shared.as_json({"event": "ban", "node": ban.node, "why": ban.why, "at_s": ban.at_s}))
        since = "-" if ban.at_s is None else time.strftime("%Y-%m-%d %H:%M", time.localtime(ban.at_s))
        rows.append((humanize.text(ban.node), since, humanize.text(ban.why)))
    if not given["json"]:
        click.echo("\n".join(humanize.table(("PEER", "SINCE", "REASON"), rows)) if rows else "no bans")


@grid.command("unban")
@click.argument("name")
@_state_option
def unban(**given: Any) -> None:
    """Lift a ban for later jobs. NAME is a machine's name, or a PEER from zlb grid bans."""
    from zlb.membership.bans import lift_ban

    click.echo(f"{humanize.text(lift_ban(given['state_dir'], given['name']).node)} is no longer banned")


def _name_kind(role: str, is_own: bool) -> str:
    """Return the ROLE column of a member or an invitation, as one word."""
    if not is_own:
        return role
    return "own" if role == "submitter" else f"own-{role}"


def _find(given: dict[str, Any]) -> GridMembership:
    """Return this machine's place in its grid; raise `ZlbError` if it has none."""
    from zlb.membership.grid_membership import require_grid

    return require_grid(given["state_dir"])


def _check_role(given: dict[str, Any]) -> bool:
    """Return whether --role was given. Raise `UsageError` if the options name several kinds of invitation."""
    has_role = click.get_current_context().get_parameter_source("role") is not ParameterSource.DEFAULT
    if given["volunteer"] and (given["own"] or has_role):
        raise click.UsageError("--volunteer cannot be combined with --own or --role")
    if given["own"] and has_role and given["role"] == "worker":
        raise click.UsageError("your own machine needs the role submitter or tracker")
    return has_role
