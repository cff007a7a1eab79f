"""`zlb grid`: create a grid of machines that trust each other, invite machines, and remove them."""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from zlb.cli.commands import peer
from zlb.cli.options import command as shared
from zlb.cli.options import types
from zlb.cli.options.command import option
from zlb.core import humanize
from zlb.core.errors import ExitCode, ZlbError

if TYPE_CHECKING:
    from zlb.membership.grid_membership import GridMembership

GRID, INVITATION, OUTPUT = "Grid", "Invitation", "Output"
ROLES = "worker", "submitter", "tracker"


@shared.group("grid")
def grid() -> None:
    """Connect machines over encrypted, authenticated links."""


_state_option = shared.state_dir_option(GRID, "Where keys and membership are kept.")
_json_option = option("--json", heading=OUTPUT, is_flag=True, help="One JSON object per line.")
_name_option = option(
    "--name",
    heading=GRID,
    type=types.MachineNameType(),
    show_default="random, such as brave-otter",
    help="Name of this machine in the grid.",
)


def _invitation_options(role: str) -> Callable[[shared.Function], shared.Function]:
    """`--role`, `--uses` and `--expires`."""
    role_option = option(
        "--role",
        heading=INVITATION,
        type=click.Choice(ROLES),
        default=role,
        help="Role of the invited machine: a worker computes, a submitter also submits jobs, a tracker also runs "
        "trackers.",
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
    return lambda function: role_option(uses(expires(function)))


@grid.command("create", common=("--name", "--open", "--role", "--slots", "--functions-from"))
@_name_option
@option(
    "--open",
    "is_open",
    heading=GRID,
    is_flag=True,
    help="Let anyone join as a worker whose results are checked; only members submit jobs.",
)
@shared.listen_options(GRID, "Where other machines reach this one.", default=types.DEFAULT_OPEN_PEER)
@_invitation_options("submitter")
def create(**given: Any) -> None:
    """Create a grid, print the command that joins it, and run a peer.

    It takes the options of zlb peer, and saves the same ones as zlb peer --join for later peers. The grid's
    key stays on this machine, so only this machine can invite and revoke members.
    """
    from zlb.membership.grid_owner import create_grid, require_usable_endpoint

    state_dir: Path = given["state_dir"]
    options = peer.read_options(given)
    require_usable_endpoint(given["listen"])
    made = create_grid(state_dir, given["listen"], given["advertise"], given["name"], given["is_open"])
    peer.remember(made, options)
    _print_invitation(made, given)
    peer.serve(replace(options, grid=made), state_dir, given)


_NOT_FOR_CREATE = {"join", "remember", "insecure", *(param.name for param in create.params)}
create.params[-1:-1] = [
    param for param in peer.peer.params if param.name not in _NOT_FOR_CREATE
]  # before --version


@grid.command("invite")
@_invitation_options("worker")
@_state_option
@_json_option
def invite(**given: Any) -> None:
    """Print a command that joins this machine's grid. Anyone can use it, so treat it as a password."""
    _print_invitation(_find(given), given)


@grid.command("join")
@click.argument("invitation")
@_name_option
@_state_option
def join(**given: Any) -> None:
    """Join a grid without running a peer, for example to submit jobs.

    On a member, a new invitation renews the membership, sets the role and updates the owner's address.
    """
    from zlb.drivers.system.this_process import hide_argument
    from zlb.membership.grid_membership import join_grid

    hide_argument(given["invitation"])
    joined = join_grid(given["invitation"], given["state_dir"], given["name"])
    peer.warn_of_unused_name(given["name"], joined)
    click.echo(f"this machine is now {joined.record.name}")
    click.echo(f"its role is {joined.role.name.lower()}", err=True)


@grid.command("leave")
@_state_option
def leave(**given: Any) -> None:
    """Leave the grid."""
    from zlb.membership.grid_membership import leave_grid

    leave_grid(given["state_dir"])


@grid.command("members")
@_state_option
@_json_option
def members(**given: Any) -> None:
    """List current and revoked members.

    FINGERPRINT is the one that zlb keys show prints on that machine, and that --functions-from takes.
    """
    from zlb.membership.grid_owner import list_members
    from zlb.membership.signing_key import fingerprint
    from zlb.protocols.membership.admission import GridRole, fingerprint_of

    now_s, rows = int(time.time()), []
    for one in list_members(_find(given)):
        state = "removed" if one.is_revoked else "expired" if now_s >= one.expires_s else "member"
        role = GridRole(one.role).name.lower()
        if given["json"]:
            fields: dict[str, Any] = {"event": "member", "name": one.name, "role": role, "state": state}
            fields |= {
                "fingerprint": fingerprint_of(one.curve),
                "signing_fingerprint": fingerprint(one.signing),
                "joined_s": one.joined_s,
                "expires_s": one.expires_s,
            }
            click.echo(shared.as_json(fields))
        rows.append((one.name, role, state, humanize.seconds(now_s - one.joined_s), fingerprint(one.signing)))
    if not given["json"]:
        click.echo("\n".join(humanize.table(("NAME", "ROLE", "STATE", "JOINED", "FINGERPRINT"), rows)))


@grid.command("revoke")
@click.argument("name")
@_state_option
def revoke(**given: Any) -> None:
    """Revoke a machine's key permanently; all members disconnect it."""
    from zlb.membership import grid_owner

    told = grid_owner.revoke(_find(given), given["name"])
    click.echo(f"{given['name']} is removed from the grid")
    if not told:
        click.echo("no peer is reachable: other machines learn of it when a peer runs here again", err=True)


def _find(given: dict[str, Any]) -> GridMembership:
    """Return this machine's place in its grid; raise `ZlbError` if it has none."""
    from zlb.membership.grid_membership import NO_GRID, find_grid

    found = find_grid(given["state_dir"])
    if found is None:
        raise ZlbError(NO_GRID, ExitCode.USAGE)
    return found


def _print_invitation(made: GridMembership, given: dict[str, Any]) -> None:
    from zlb.membership import grid_owner
    from zlb.membership.signing_key import own_key
    from zlb.protocols.membership.permissions import GridRole, Operation, permits

    role = GridRole[given["role"].upper()]
    text = grid_owner.invite(made, role, given["uses"], given["expires"])
    if given["json"]:
        click.echo(shared.as_json({"event": "invitation", "invitation": text}))
        return
    line = f"zlb-peer --join '{text}'" + " --beacon" * made.record.beacon  # a peer hears beacons only with it
    if given.get("quiet"):
        click.echo(line)
        return
    others = "the other computer" if given["uses"] == 1 else f"up to {given['uses']} other computers"
    click.echo(f"type this on {others}:", err=True)
    click.echo(line)
    click.echo("on Linux, add this to run Python functions without access to its files: --sandbox", err=True)
    key = own_key(made.state_dir).fingerprint
    click.echo(f"or this, to run yours with the full rights of its user: --functions-from {key}", err=True)
    if not permits(role, Operation.RETURN_PICKLES):
        click.echo("a worker gets calls only from Grid(volunteers=True) and zlb run --volunteers", err=True)
