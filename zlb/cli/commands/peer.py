"""`zlb-peer`: lends this machine's cores to people who submit jobs, until it is stopped."""

import logging
import os
from collections.abc import Mapping
from contextlib import nullcontext
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
from click.core import ParameterSource

from zlb.cli.commands.peer_port import run_at_free_port, run_beside_others
from zlb.cli.commands.signals import drain_on_signal, stop_on_signals
from zlb.cli.options import command as shared
from zlb.cli.options import types
from zlb.cli.options.command import option
from zlb.cli.options.hash_on import find_devices, hash_on_option
from zlb.cli.options.insecure import refuse_insecure
from zlb.cli.options.invocation import suggest
from zlb.cli.options.payout_address import PayoutAddressType
from zlb.cli.options.simd import simd_option
from zlb.cli.options.store_option import store_dir_option
from zlb.cli.output.event_log import EventLog
from zlb.core import endpoints, humanize
from zlb.core.config import BALANCING_POLICY
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.events import (
    DataFetched,
    Event,
    FalseResult,
    NeighbourLost,
    NeighbourUp,
    Notice,
    ServingChanged,
    WorkBegan,
    WorkerAccused,
)
from zlb.core.ids import Endpoint
from zlb.core.labels import read_labels
from zlb.drivers.free_ports import find_free_port
from zlb.drivers.lending import NICE_DEFAULT, NICE_MAX, NO_LIMITS, LendingPolicy, PeerLimits
from zlb.drivers.running_nodes import NAMED_ONLY, NodeEntry
from zlb.drivers.state_dir import is_peer_id
from zlb.drivers.system.gpus import Gpus, find_gpus
from zlb.drivers.system.init_process import leave_process_one
from zlb.drivers.system.signals import outlive_terminal

if TYPE_CHECKING:
    from zlb.membership.grid_membership import GridMembership
    from zlb.peer.run_peer import PeerOptions

log = logging.getLogger(__name__)

FETCH_TOLD_BYTES = 10_000_000
"""Input of functions that is smaller is not worth a line."""
PROBE_S = 1.0
"""How long a peer of this machine may take to accept a connection."""
WHERE, LENT, TRUST, WHEN, OUTPUT = "Where", "Resources", "Whose code", "When", "Output"


EPILOG = """\b
Examples:
  zlb-peer
  zlb-peer --join 'zlb1:…'
  zlb-peer --peer tcp://127.0.0.1:7001 --slots 2
  zlb-peer --tracker tcp://127.0.0.1:7101 --tracker tcp://127.0.0.1:7102
  zlb-peer --tasks model --label expert-1
  zlb-peer --idle-only --max-cpu 50 --quiet-hours 22:00-07:00

On Ctrl-C or SIGTERM the peer returns unfinished work and exits with code 0.
On SIGUSR1 it first lets running functions and commands finish.
Running requests finish in both cases, after SIGTERM for up to 25 s.
"""


@shared.command(
    "peer",
    epilog=EPILOG,
    common=("--join", "--tracker", "--slots", "--sandbox", "--functions-from", "--idle-only"),
)
@shared.listen_options(
    WHERE,
    "Endpoint to listen on. If the default port is taken, the next free one is used.",
    default=types.DEFAULT_PEER,
)
@option(
    "--publish",
    heading=WHERE,
    type=types.EndpointType(listening=True),
    show_default="a free port of the same host",
    help="Endpoint that publishes load reports.",
)
@refuse_insecure
@shared.peer_option(WHERE, "A peer of the grid to join; one is enough. Repeatable.")
@option(
    "--join",
    metavar="INVITATION",
    help="Join a grid with an invitation from zlb grid invite. Needed only once; it also saves the trust options.",
)
@option(
    "--save",
    is_flag=True,
    help="On a grid member: keep the given trust options and limits for later starts, besides those saved before.",
)
@option(
    "--remember",
    is_flag=True,
    help="Like --save, but drop all trust options and limits that were saved before.",
)
@option(
    "--name",
    type=types.MachineNameType(),
    show_default="its host name",
    help="Name of this machine in the grid.",
)
@option(
    "--beacon",
    is_flag=True,
    help="Discover members of the same grid on the LAN by UDP multicast.",
)
@shared.tracker_option(WHERE, "A tracker to register with; repeatable.", show_default="those that it finds")
@option(
    "--slots",
    heading=LENT,
    type=types.SlotsType(),
    show_default="one per core",
    help="Number of searches, tasks and calls that run at once.",
)
@option(
    "--gpus",
    metavar="LIST",
    show_default="all",
    help="The GPUs that calls can ask for: indices or UUIDs such as 0,1, or none.",
)
@option(
    "--keep-gpus",
    is_flag=True,
    help="Let idle workers keep their GPU memory for 10 minutes instead of 2 s.",
)
@option(
    "--label", metavar="NAME", multiple=True, help="A label by which calls can choose this peer; repeatable."
)
@option(
    "--tasks",
    metavar="MODULE",
    multiple=True,
    help="Keep this module imported in each slot, and serve its @zlb.task functions as requests; repeatable.",
)
@option("--requests-only", is_flag=True, help="With --tasks: take no calls, commands, searches or jobs.")
@option("--max-cpu", type=types.PercentType(), default=100, help="CPU limit per slot, in percent.")
@option(
    "--nice",
    type=types.NumberType(0, NICE_MAX),
    default=NICE_DEFAULT,
    help="Nice value of the worker threads, 0 to 19.",
)
@simd_option("")
@hash_on_option("")
@option(
    "--max-rtt",
    type=types.DurationType(),
    show_default="any",
    help="Refuse links with a longer round-trip time.",
)
@option(
    "--policy",
    metavar="NAME",
    show_default=BALANCING_POLICY,
    help="Load balancing policy for requests and zlb tasks, such as random or least-loaded+stealing.",
)
@option("--pay-to", type=PayoutAddressType(), help="Bitcoin address for this peer's share of mined blocks.")
@option(
    "--functions-from",
    heading=TRUST,
    type=types.FingerprintType(),
    multiple=True,
    help="Also run code signed by the key with this fingerprint (zlb keys show). Repeatable.",
)
@option(
    "--trust-owner",
    is_flag=True,
    help="Run Python functions and commands of the grid owner's own machines, with your rights.",
)
@option(
    "--sandbox",
    is_flag=True,
    help="Run any submitter's code, without access to your files or the network. Needs Linux and bubblewrap.",
)
@option(
    "--allow-read",
    type=click.Path(exists=True, path_type=Path),
    metavar="PATH",
    multiple=True,
    help="Let sandboxed code read this file or directory; repeatable.",
)
@option("--allow-network", is_flag=True, help="Let sandboxed code use the network, including loopback.")
@option(
    "--idle-only",
    heading=WHEN,
    is_flag=True,
    help="Pause while the machine is in use or on battery.",
)
@option(
    "--quiet-hours",
    type=types.QuietType(),
    multiple=True,
    help="Pause during these hours (local time, may span midnight); repeatable.",
)
@option(
    "--exit-when-idle",
    type=types.DurationType(),
    show_default="never",
    help="Exit after this time without work; for batch systems and rented machines.",
)
@shared.state_dir_option(LENT)
@store_dir_option(LENT)
@option("--json", heading=OUTPUT, is_flag=True, help="One JSON object per line.")
@shared.common_options(
    OUTPUT, quiet="Print only warnings and errors.", verbose="Prefix each line with a UTC timestamp."
)
@click.pass_context
def peer(ctx: click.Context, /, **given: Any) -> None:
    """Run a peer, which executes commands, Python functions, searches and tasks.

    It logs jobs, connections and errors until you press Ctrl-C. Without --listen, --peer and --tracker, it links with
    the running peers and trackers of the same state directory. A grid member also finds the grid's trackers.
    """
    from zlb.drivers.system.this_process import hide_argument

    if given["join"]:
        hide_argument(given["join"])  # process 1 keeps its own copy of the arguments
    leave_process_one()

    def run(options: PeerOptions) -> None:
        serve(options, given["state_dir"], given, entry)

    entry = _list_peer(given)  # before the slow imports
    options = make_options(ctx, given)
    if ctx.get_parameter_source("listen") is not ParameterSource.DEFAULT:
        run(options)
    elif ParameterSource.COMMANDLINE in map(ctx.get_parameter_source, given):
        run_at_free_port(options, run)  # it may be meant to replace a running peer, so it must not join that
    else:
        run_beside_others(options, run)


def is_wired_by_hand(given: Mapping[str, Any]) -> bool:
    """Return whether the user has said where the peer listens, or whom it dials."""
    has_listen = click.get_current_context().get_parameter_source("listen") is not ParameterSource.DEFAULT
    return has_listen or any(given.get(name) for name in ("peer", "tracker"))


def _list_peer(given: Mapping[str, Any]) -> NodeEntry:
    """List the peer in its state directory until the command ends."""
    is_usual = given["listen"] in (types.DEFAULT_PEER, types.DEFAULT_OPEN_PEER)
    may_rest = given["idle_only"] or given["quiet_hours"]  # a search would wait while its user types
    takes_searches = not (may_rest or given["requests_only"] or is_wired_by_hand(given))
    entry = NodeEntry(given["state_dir"], "peer", takes_searches, group="" if is_usual else NAMED_ONLY)
    return click.get_current_context().with_resource(entry)


def make_options(ctx: click.Context, given: Mapping[str, Any], is_service: bool = False) -> PeerOptions:
    """Validate the options, join the grid if they include an invitation, and save what is to be remembered.

    `is_service`: they are those of `zlb service install`, which restarts the service's peer.
    """
    from zlb.drivers.system.this_process import hide_argument
    from zlb.membership.grid_membership import find_grid
    from zlb.membership.peer_settings import read_settings, remember_limits, remember_settings, replace_trust

    state_dir = given["state_dir"]
    invitation = given["join"]
    if given["remember"] and given["save"]:
        raise click.UsageError("--remember replaces the saved settings and --save adds to them: choose one")
    if invitation:
        hide_argument(invitation)
    options = read_options(given)
    grid = _join(invitation, state_dir, given["name"]) if invitation else find_grid(state_dir)
    for name in ("remember", "save", "trust_owner"):
        if grid is None and given[name]:
            flag = f"--{name.replace('_', '-')}"
            raise click.UsageError(f"{flag} needs a grid: see zlb grid create, or use zlb service install")
    warn_of_unused_name(given["name"], grid)
    if grid is not None and is_service and options.settings.runs_others_code and not given["save"]:
        replace_trust(grid, options.settings)
    saves_options = given["remember"] or given["save"]
    if grid is not None and (invitation or saves_options):
        former = read_settings(grid), grid.record.limits
        remember_settings(grid, options.settings, replace=given["remember"], add=given["save"])
        if saves_options:
            remember_limits(grid, options.limits, add=given["save"])
            options = replace(options, limits=grid.record.limits)
            if not is_service:
                _warn_of_unsaved(ctx)
        if not is_service and (read_settings(grid), grid.record.limits) != former:
            _warn_of_running_peer(grid)
        options = replace(options, functions_from=(), allow_read=())  # the saved ones include them
    options = replace(options, grid=grid)
    if ctx.get_parameter_source("listen") is not ParameterSource.DEFAULT:
        return options
    listen = choose_listen(grid, wants_visitors=options.settings.wants_visitors or bool(options.tasks))
    return replace(options, listen=listen)


def _warn_of_unsaved(ctx: click.Context) -> None:
    from zlb.membership.peer_settings import PeerSettings

    about_this_start = "save", "remember", "join", "name", "state_dir", "json", "quiet", "verbose", "color"
    saved = [*PeerSettings._fields, *PeerLimits.__struct_fields__]
    if endpoints.needs_key(ctx.params["listen"]):  # see `GridMembership.note_peer`
        saved.append("listen")
    flags = [
        parameter.opts[-1]
        for parameter in ctx.command.params
        if parameter.name not in (*saved, *about_this_start)
        and ctx.get_parameter_source(parameter.name or "") is ParameterSource.COMMANDLINE
    ]
    if flags:
        log.warning("not saved: %s. Repeat that at each start, or use zlb service install", ", ".join(flags))


def _warn_of_running_peer(grid: GridMembership) -> None:
    from zlb.membership.open_ports import find_listening

    own_peer = grid.own_peer
    if own_peer and find_listening([own_peer], PROBE_S):
        log.warning("the options are saved, but the peer that is running keeps its own until you restart it")


def _join(invitation: str, state_dir: Path, name: str | None) -> GridMembership:
    from zlb.jobs.control import refuse_while_granted
    from zlb.membership.grid_membership import find_grid, join_grid

    try:
        return join_grid(invitation, state_dir, name, partial(refuse_while_granted, state_dir))
    except ZlbError as error:
        # An old grid file does not record its invitation, so this may be the same line at each start.
        grid = find_grid(state_dir)
        if error.exit_code is not ExitCode.UNREACHABLE or grid is None or grid.record.invitations:
            raise
        log.warning("the invitation was not used, and the peer keeps its present membership: %s", error)
        return grid


def warn_of_unused_name(name: str | None, grid: GridMembership | None) -> None:
    if name and grid is None:
        log.warning("--name has no effect outside a grid: give it with --join or zlb grid create")
    elif name and grid is not None and name != grid.record.name:
        why = "a member's name is fixed and must be unique"
        log.warning("--name %s has no effect (%s): this machine is %s", name, why, grid.record.name)


def choose_listen(grid: GridMembership | None, wants_visitors: bool = False) -> Endpoint:
    """Return where a peer listens without --listen.

    A member that runs functions listens publicly, so that calls need no relay. So does one that advertises an address.
    """
    from zlb.membership.peer_settings import read_settings

    if grid is not None and grid.record.listen:
        return Endpoint(grid.record.listen)
    is_public = grid is not None and (wants_visitors or read_settings(grid).wants_visitors)
    return find_free_port(Endpoint(types.DEFAULT_OPEN_PEER if is_public else types.DEFAULT_PEER))


def read_options(given: Mapping[str, Any]) -> PeerOptions:
    """Return the options that `zlb peer` and `zlb grid create` share. Nothing is changed yet."""
    from zlb.peer.run_peer import PeerOptions, open_sandbox
    from zlb.tasks.balancing_policies import guard_policy, load_policy

    try:
        policy = guard_policy(given["policy"], load_policy(given["policy"])) if given["policy"] else None
        read_labels(given["label"])
        gpus = _read_gpus(given["gpus"])
        tasks = tuple(map(_read_module, given["tasks"]))
    except ValueError as error:
        raise click.UsageError(str(error)) from None
    if (given["allow_read"] or given["allow_network"]) and not given["sandbox"]:
        raise click.UsageError("--allow-read and --allow-network need --sandbox")
    if given["requests_only"] and not tasks:
        raise click.UsageError("--requests-only needs --tasks")
    options = PeerOptions(
        policy=policy,
        listen=given["listen"],
        advertise=given["advertise"],
        publish=given["publish"],
        peers=given["peer"],
        trackers=given["tracker"],
        lending=LendingPolicy(nice=given["nice"], keeps_gpus=given["keep_gpus"]),
        rtt_ns_max=given["max_rtt"],
        idle_ns_max=given["exit_when_idle"],
        functions_from=given["functions_from"],
        pay_to=given["pay_to"],
        beacon=given["beacon"],
        sandbox=given["sandbox"],
        allow_read=tuple(str(path.absolute()) for path in given["allow_read"]),
        allow_network=given["allow_network"],
        trust_owner=given["trust_owner"],
        gpus=gpus,
        tasks=tasks,
        requests_only=given["requests_only"],
        labels=tuple(given["label"]),
        hash_on=find_devices(given["hash_on"]),
    )
    open_sandbox(options, given["state_dir"])  # fail before an invitation is used up or a setting is saved
    return options.with_limits(_read_limits(given))


def _read_limits(given: Mapping[str, Any]) -> PeerLimits:
    has_max_cpu = click.get_current_context().get_parameter_source("max_cpu") is not ParameterSource.DEFAULT
    return PeerLimits(
        slots=given["slots"],
        max_cpu=given["max_cpu"] if has_max_cpu else None,
        idle_only=given["idle_only"],
        quiet_hours=tuple(dict.fromkeys(given["quiet_hours"])),
    )


def _read_module(text: str) -> str:
    """Raise `ValueError` unless it can be the name of a module."""
    if text.endswith(".py") or not all(map(str.isidentifier, text.split("."))):
        raise ValueError(f"--tasks takes the name of a module, such as model for model.py, not {text!r}")
    return text


def _read_gpus(text: str | None) -> Gpus | None:
    """Raise `ValueError` unless this machine has these GPUs."""
    if text is None:
        return None
    return find_gpus([] if text in ("", "none") else [word.strip() for word in text.split(",")])


def serve(
    options: PeerOptions, state_dir: Path, given: Mapping[str, Any], entry: NodeEntry | None = None
) -> None:
    """Be a peer until a signal comes, and log what happens. `given` are the values of the command's options."""
    from zlb.drivers.process_setup import prepare_process
    from zlb.drivers.state_dir import State
    from zlb.drivers.system.directories import PEER_STATE_VARIABLE
    from zlb.drivers.system.gpus import PEER_TOKEN_VARIABLE
    from zlb.drivers.system.priorities import lower_session_priority
    from zlb.membership.peer_readiness import ServingEntry
    from zlb.peer.run_peer import PeerEvent, PeerStarted, run_peer

    def on_event(event: PeerEvent) -> None:
        if isinstance(event, PeerStarted) and entry is not None:
            entry.publish(Endpoint(endpoints.with_host(event.endpoint, "127.0.0.1")), options.grid_id)
        if isinstance(event, ServingChanged):
            serving.update(event.is_serving)
        journal.on_event(event)
        if isinstance(event, PeerStarted) and is_lasting and not is_silent:
            journal.say(f"this peer keeps running if its terminal is closed; to stop it: kill {os.getpid()}")

    os.environ[PEER_TOKEN_VARIABLE] = os.urandom(8).hex()
    if options.grid:
        os.environ[PEER_STATE_VARIABLE] = str(state_dir.absolute())
    entry = entry or _list_peer(given)
    saved = options.grid.record.limits if options.grid else NO_LIMITS
    if saved.idle_only or saved.quiet_hours:
        entry.decline_searches()  # as `_list_peer` does for the options
    options = replace(options, finds_local_nodes=not is_wired_by_hand(given))
    is_alone = not (options.grid or options.peers or options.trackers)
    is_found = entry.takes_searches
    is_silent = given["quiet"] or given["json"]
    with (
        PeerLog(given["json"], given["quiet"], given["verbose"], is_alone, is_found) as journal,
        shared.log_lines(journal.say, is_silent),
        State(state_dir, options.trackers) as state,
        ServingEntry(state_dir) as serving,
        outlive_terminal() if _is_own_machine(options.grid) else nullcontext(False) as is_lasting,
        stop_on_signals() as stop,
        drain_on_signal() as drain,
    ):
        prepare_process(state.kernel_dir())
        lower_session_priority(options.lending.nice)
        run_peer(options, state, on_event, stop, drain)
        journal.bye()


def _is_own_machine(grid: GridMembership | None) -> bool:
    """Return whether this is one of the grid owner's machines, whose peers keep detached jobs overnight."""
    if grid is None:
        return False
    member = grid.read_membership()
    return grid.is_owner or (member is not None and member.is_own)


class PeerLog(EventLog):
    """A peer's life. One that `is_alone` when it starts also says how others find it."""

    def __init__(self, as_json: bool, quiet: bool, verbose: bool, is_alone: bool, is_found: bool) -> None:
        super().__init__(as_json, quiet, verbose)
        self._is_alone = is_alone
        self._is_found = is_found
        """Whether a search that names no peer uses this one."""
        self._machine = ""
        """The name of this machine in its grid."""

    def on_event(self, event: Event | Any) -> None:
        """Write what people or programs may want to know."""
        from zlb.peer.run_peer import PeerStarted, WorkDone

        match event:
            case PeerStarted():
                self._machine = event.node.partition(".")[0]
                slots = humanize.count(event.slots, "slot")
                line = f"{event.node} listening on {event.endpoint}, {slots}"
                self.write("listening", line, node=event.node, endpoint=event.endpoint, slots=event.slots)
                if self._is_alone and not (self.as_json or self.quiet):
                    target = () if self._is_found else ("--peer", event.endpoint)
                    use = suggest("submit", *target)
                    share = suggest("grid", "create")
                    self.say(
                        f"waiting for work; submit from this computer with {use} …; for other computers: {share}"
                    )
            case WorkerAccused(job, node, why, again):  # of a job that it coordinates
                line = humanize.accusation(node, why, f"job {job}", again)
                self.write("accused", line, job=job, peer=node, why=why, again=str(again))
            case FalseResult(node, why):
                super().on_event(Notice(f"{node} returned a false task result: {why}"))
            case WorkBegan(job, coordinator):
                self.write("working", f"working on {job} for {coordinator}", job=job, coordinator=coordinator)
            case DataFetched(_, True, size, from_peers) if size >= FETCH_TOLD_BYTES:
                line = (
                    f"fetched {size / 1e6:.0f} MB of input, {from_peers / 1e6:.0f} MB of it from other peers"
                )
                self.write("fetched", line, bytes=size, from_peers=from_peers)
            case WorkDone(integers, jobs):
                line = (
                    f"tried {humanize.number(integers)} numbers for {humanize.count(jobs, 'job')}. Thank you!"
                )
                self.write("worked", line, integers=str(integers), jobs=jobs)
            case NeighbourUp(node) | NeighbourLost(node, _) if not self.as_json and _is_client(node):
                if self.verbose or node.partition(".")[0] != self._machine:
                    what = "connected" if isinstance(event, NeighbourUp) else f"left: {event.reason}"
                    self.write("client", f"a client on {node} {what}")
            case _:
                super().on_event(event)


def _is_client(node: str) -> bool:
    """Return whether it is a command or program of a grid member. Lines show only the name of the machine."""
    return node.count(".") == 2 and not is_peer_id(node)


def main() -> None:
    """The command `zlb-peer`."""
    peer(prog_name="zlb-peer")


if __name__ == "__main__":
    main()
