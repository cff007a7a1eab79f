"""What `zlb grid create` and `zlb grid invite` print: the commands that add a machine, and who then trusts whom.

People are offered each kind of machine with an invitation of its own, in the same text on a terminal and in a log.
Scripts take the only invitation from stdout, or the first from a log, and must get exactly the default role. So that
one comes first, and the others are printed only if stderr goes to the same place.
"""

import os
import sys
from collections.abc import Mapping
from typing import Any, NamedTuple

import click

from zlb.cli.options import command as shared
from zlb.cli.options.invocation import suggest
from zlb.core import endpoints
from zlb.core.ids import Endpoint
from zlb.drivers.running_nodes import wait_for_running
from zlb.drivers.system.sockets import LOOPBACK
from zlb.membership import grid_owner
from zlb.membership.addresses import list_own_endpoints
from zlb.membership.grid_membership import GridMembership
from zlb.membership.open_ports import is_any_listening
from zlb.membership.signing_key import own_key
from zlb.protocols.membership.permissions import GridRole, Operation, permits


class Way(NamedTuple):
    """A kind of invitation. `option` completes its command."""

    role: GridRole
    heading: str
    option: str = ""
    is_own: bool = False


VOLUNTEER = Way(
    GridRole.WORKER,
    "someone else's machine (Linux) runs your code in a sandbox if you ask for volunteers, and runs no code on yours",
    "--sandbox",
)
OWN = Way(
    GridRole.SUBMITTER,
    "your own machine and your other ones can run any code on each other, with their users' full rights",
    "--trust-owner",
    is_own=True,
)
PLAIN_HEADINGS = {
    "worker": "a worker computes searches, and runs none of your commands or functions",
    "submitter": "a colleague's machine submits jobs, and runs none of your commands or functions",
    "tracker": "a tracker's machine also submits jobs, and runs none of your commands or functions",
}
ADD_OWN = "for your own machines, run zlb grid add HOST... or zlb grid invite --own"
NO_ADDRESS = (
    "warning: this machine has no network address, so its invitations cannot be used; "
    "connect it, or restart its peer with zlb peer --save --advertise tcp://HOST:PORT, and then invite again"
)
KNOCK_S = 1.0
"""How long this machine's peer may take to accept a connection."""


def print_invitations(grid: GridMembership, given: Mapping[str, Any], has_role: bool) -> None:
    """Issue and print invitations as the options say. `has_role`: --role was given."""
    if given["own"]:
        chosen = OWN
    elif given["volunteer"]:
        chosen = VOLUNTEER
    else:
        chosen = None
    plain = Way(GridRole[given["role"].upper()], PLAIN_HEADINGS[given["role"]])
    if given["own"] and has_role:
        chosen = OWN._replace(role=plain.role)
    texts: dict[tuple[GridRole, bool], str] = {}

    def issue(way: Way) -> str:
        if (way.role, way.is_own) not in texts:
            terms = given["uses"], given["expires"], way.is_own
            texts[way.role, way.is_own] = grid_owner.invite(grid, way.role, *terms)
        return texts[way.role, way.is_own]

    def make_command(way: Way) -> str:
        beacon = "--beacon" * grid.record.beacon  # a peer hears beacons only with it
        return " ".join(filter(None, (f"zlb-peer --join '{issue(way)}'", way.option, beacon)))

    def offer(way: Way) -> None:
        machines = "" if given["uses"] == 1 else f" (up to {given['uses']} machines)"
        click.echo(f"{way.heading}{machines}:", err=True)
        click.echo(make_command(way))

    if given["json"]:
        way = chosen or plain
        fields = {"event": "invitation", "invitation": issue(way), "command": make_command(way)}
        click.echo(shared.as_json(fields))
    elif given.get("quiet"):
        click.echo(make_command(chosen or plain))
    elif chosen:
        offer(chosen)
    elif has_role or not (sys.stdout.isatty() or _is_output_merged()):
        offer(plain)
        _explain_role(grid, plain.role)
        if not has_role:
            click.echo(ADD_OWN, err=True)
            click.echo("for someone else's, run zlb grid invite --volunteer", err=True)
    else:
        if plain.role != VOLUNTEER.role:
            offer(plain)
            _explain_role(grid, plain.role)
            click.echo(err=True)
        offer(VOLUNTEER)
        click.echo(err=True)
        if given["uses"] == 1:
            offer(OWN)
            click.echo("or let zlb set up your own machines over SSH: zlb grid add HOST...", err=True)
        else:  # whoever invites twenty volunteers does not mean to give twenty machines full rights
            click.echo(ADD_OWN, err=True)
    if not list_own_endpoints(grid.record):
        click.echo(NO_ADDRESS, err=True)


def warn_if_nobody_admits(grid: GridMembership) -> None:
    """Only the owner's peer admits machines, at the port that invitations name. `zlb grid add` does not start it."""
    wait_for_running(grid.state_dir)  # a script may just have started it
    endpoint = Endpoint(endpoints.with_host(grid.record.listen, LOOPBACK))
    if not is_any_listening([endpoint], KNOCK_S):
        warning = (
            f"warning: nobody can join until a peer runs on this machine; to start it: {suggest('peer')}"
        )
        shared.complain(click.get_current_context(), warning)


def _explain_role(grid: GridMembership, role: GridRole) -> None:
    if permits(role, Operation.RETURN_PICKLES):
        click.echo(f"the results of a {role.name.lower()} can run any code in your programs", err=True)
    else:  # only this role suits a lender, so only it comes with the sandbox
        click.echo("a worker gets calls only from Grid(volunteers=True) and zlb run --volunteers", err=True)
        click.echo("on Linux, add this to run functions without access to its files: --sandbox", err=True)
    key = own_key(grid.state_dir).fingerprint
    click.echo(f"add this to run your functions with its user's rights: --functions-from {key}", err=True)


def _is_output_merged() -> bool:
    """A script that keeps stdout secret may write stderr to a public log."""
    try:
        return os.path.sameopenfile(sys.stdout.fileno(), sys.stderr.fileno())
    except OSError, ValueError:  # they are not files
        return False
