"""`zlb-peer`: lends this machine's cores to people who submit jobs, until it is stopped."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
from click.core import ParameterSource

from zlb.cli.commands.signals import stop_on_signals
from zlb.cli.options import command as shared
from zlb.cli.options import types
from zlb.cli.options.command import option
from zlb.cli.options.insecure import insecure_option, require_no_grid
from zlb.cli.options.invocation import suggest
from zlb.cli.options.payout_address import PayoutAddressType
from zlb.cli.output.event_log import Journal
from zlb.core import endpoints, humanize
from zlb.core.config import BALANCING_POLICY
from zlb.core.events import DataFetched, Event, FalseResult, Notice, WorkerAccused
from zlb.core.ids import Endpoint
from zlb.drivers.lending import NICE_DEFAULT, NICE_MAX, LendingPolicy

if TYPE_CHECKING:
    from zlb.peer.run_peer import PeerOptions

FETCH_TOLD_BYTES = 10_000_000
"""Input of functions that is smaller is not worth a line."""
WHERE, LENT, WHEN, OUTPUT = "Where", "Resources", "When", "Output"

PORTS_TRIED = 64
"""From the usual one on, if no --listen is given."""

EPILOG = """\b
Examples:
  zlb-peer
  zlb-peer --join 'zlb1:…'
  zlb-peer --peer tcp://127.0.0.1:7001 --slots 2
  zlb-peer --tracker tcp://127.0.0.1:7101 --tracker tcp://127.0.0.1:7102
  zlb-peer --idle-only --max-cpu 50 --quiet-hours 22:00-07:00

On Ctrl-C or SIGTERM the peer returns unfinished work and exits with code 0.
"""


@shared.command(
    "peer", epilog=EPILOG, common=("--join", "--tracker", "--slots", "--functions-from", "--idle-only")
)
@shared.listen_options(
    WHERE,
    "Endpoint to listen on. If the default port is taken, the next free one is used. A grid member reuses "
    "its last public endpoint.",
    default=types.DEFAULT_PEER,
)
@option(
    "--publish",
    type=types.EndpointType(listening=True),
    show_default="a free port of the same host",
    help="Endpoint that publishes load reports.",
)
@insecure_option
@shared.peer_option(WHERE, "A peer of the grid to join; one is enough. Repeatable.")
@option(
    "--join",
    metavar="INVITATION",
    help="Join a grid with an invitation from zlb grid invite; needed only once.",
)
@option(
    "--name",
    type=types.MachineNameType(),
    show_default="random, such as brave-otter",
    help="Name of this machine in the grid.",
)
@option(
    "--beacon",
    is_flag=True,
    help="Discover members of the same grid on the LAN by UDP multicast.",
)
@shared.tracker_option(WHERE, "A tracker to register with; repeatable.")
@option(
    "--slots",
    heading=LENT,
    type=types.SlotsType(),
    show_default="one per core",
    help="Number of worker threads.",
)
@option("--max-cpu", type=types.PercentType(), default=100, help="CPU limit per slot, in percent.")
@option(
    "--nice",
    type=types.NumberType(0, NICE_MAX),
    default=NICE_DEFAULT,
    help="Nice value of the worker threads, 0 to 19.",
)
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
    help="Load balancing policy for tasks; see docs/guides/tasks.md.",
)
@option(
    "--functions-from",
    type=types.FingerprintType(),
    multiple=True,
    help="Run Python functions signed by the key with this fingerprint (zlb keys show); repeatable. Your own key"
    " is always accepted.",
)
@option("--pay-to", type=PayoutAddressType(), help="Bitcoin address for this peer's share of mined blocks.")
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
@shared.state_dir_option(LENT, "Where this machine keeps its identity, measured rates and compiled kernels.")
@option("--json", heading=OUTPUT, is_flag=True, help="One JSON object per line.")
@shared.common_options(
    OUTPUT, quiet="Print only warnings and errors.", verbose="Prefix each line with a UTC timestamp."
)
@click.pass_context
def peer(ctx: click.Context, /, **given: Any) -> None:
    """Run a peer, which executes searches, tasks and Python functions.

    It logs jobs, connections and errors until you press Ctrl-C.
    """
    serve(make_options(ctx, given), given["state_dir"], given)


def make_options(ctx: click.Context, given: Mapping[str, Any]) -> PeerOptions:
    """Validate the options, and join the grid if they include an invitation."""
    from zlb.drivers.system.this_process import hide_argument
    from zlb.membership.grid_membership import find_grid, join_grid
    from zlb.peer.run_peer import PeerOptions
    from zlb.tasks.balancing_policies import load_policy

    state_dir = given["state_dir"]
    invitation = given["join"]
    if invitation:
        hide_argument(invitation)
    if given["insecure"]:
        if invitation or given["functions_from"]:
            raise click.UsageError(
                "--insecure cannot be combined with --join or --functions-from, which need keys"
            )
        require_no_grid(state_dir)
    grid = join_grid(invitation, state_dir, given["name"]) if invitation else find_grid(state_dir)
    listen, peers, functions_from = given["listen"], given["peer"], given["functions_from"]
    if grid is not None and invitation:
        grid.change(lambda record: setattr(record, "functions_from", functions_from))
    elif grid is not None:
        functions_from = functions_from or grid.record.functions_from
    if ctx.get_parameter_source("listen") is ParameterSource.DEFAULT:
        # functions come straight from the machine where their program runs
        usual = types.DEFAULT_OPEN_PEER if grid is not None and functions_from else types.DEFAULT_PEER
        listen = (grid is not None and Endpoint(grid.record.listen)) or find_free_port(Endpoint(usual))
        if listen != types.DEFAULT_PEER and not (grid or peers or given["tracker"]):
            # another peer of this machine: both are to find each other
            peers = (Endpoint(types.DEFAULT_PEER),)
    try:
        policy = load_policy(given["policy"]) if given["policy"] else None
    except ValueError as error:
        raise click.UsageError(str(error)) from None
    return PeerOptions(
        policy=policy,
        listen=listen,
        advertise=given["advertise"],
        publish=given["publish"],
        peers=peers,
        trackers=given["tracker"],
        slots=given["slots"] or None,
        lending=LendingPolicy(
            share=given["max_cpu"] / 100,
            nice=given["nice"],
            idle_only=given["idle_only"],
            quiet=tuple(dict.fromkeys(given["quiet_hours"])),
        ),
        rtt_ns_max=given["max_rtt"],
        idle_ns_max=given["exit_when_idle"],
        functions_from=functions_from,
        grid=grid,
        pay_to=given["pay_to"],
        beacon=given["beacon"],
        insecure=given["insecure"],
    )


def find_free_port(usual: Endpoint) -> Endpoint:
    """Return the usual endpoint, or one at the next port that is free if other peers run here."""
    import socket

    from zlb.drivers.system.sockets import allow_rebinding

    parts = endpoints.parse(usual)
    for port in range(int(parts.port), int(parts.port) + PORTS_TRIED):
        with socket.socket() as probe:
            # as a port of a peer that has just ended
            allow_rebinding(probe)
            try:
                probe.bind((parts.host.replace("*", ""), port))
            except OSError:
                continue
            return Endpoint(f"tcp://{parts.host}:{port}")
    return usual


def serve(options: PeerOptions, state_dir: Path, output: Mapping[str, Any]) -> None:
    """Be a peer until a signal comes, and write what happens as `output` says: `json`, `quiet`, `verbose`."""
    from zlb.drivers.process_setup import prepare_process
    from zlb.drivers.state_dir import State
    from zlb.drivers.system.priorities import lower_session_priority
    from zlb.peer.run_peer import run_peer

    is_alone = not (options.grid or options.peers or options.trackers or options.insecure)
    with (
        PeerJournal(output["json"], output["quiet"], output["verbose"], is_alone) as journal,
        shared.log_lines(journal.say, output["quiet"] or output["json"]),
        State(state_dir, options.trackers, options.lending.share) as state,
        stop_on_signals() as stop,
    ):
        prepare_process(state.kernel_dir())
        lower_session_priority(options.lending.nice)
        run_peer(options, state, journal.on_event, stop)
        journal.bye()


class PeerJournal(Journal):
    """A peer's life. One that `is_alone` when it starts also says how others find it."""

    def __init__(self, as_json: bool, quiet: bool, verbose: bool, is_alone: bool) -> None:
        super().__init__(as_json, quiet, verbose)
        self._is_alone = is_alone

    def on_event(self, event: Event | Any) -> None:
        """Write what people or programs may want to know."""
        from zlb.peer.run_peer import PeerStarted
        from zlb.peer.work_report import WorkBegan, WorkDone

        match event:
            case PeerStarted():
                slots = humanize.count(event.slots, "slot")
                line = f"{event.node} listening on {event.endpoint}, {slots}"
                self.write("listening", line, node=event.node, endpoint=event.endpoint, slots=event.slots)
                if self._is_alone and not (self.as_json or self.quiet):
                    use, share = suggest("submit", "--peer", event.endpoint), suggest("grid", "create")
                    self.say(f"it waits for work from this computer: {use} …; from others: {share}")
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
            case _:
                super().on_event(event)


def main() -> None:
    """The command `zlb-peer`."""
    peer(prog_name="zlb-peer")


if __name__ == "__main__":
    main()
