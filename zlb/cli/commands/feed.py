"""`zlb feed`: publish values under a name, and follow them from anywhere."""

import threading
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from zlb.cli.commands import feed_inputs, feed_outputs
from zlb.cli.commands.feed_outputs import complain
from zlb.cli.commands.signals import stop_on_signals
from zlb.cli.options import command as shared
from zlb.cli.options import types
from zlb.cli.options.command import option
from zlb.cli.output.writer import never_blocking
from zlb.core import endpoints
from zlb.core.complaint import Complaint
from zlb.core.config import FeedConfig, Polling, PushConfig, TableMode
from zlb.core.errors import ErrorCode, ExitCode, ZlbError
from zlb.core.events import Event, FeedMissing, FeedUpdated, FeedWarning, NeighbourRefused, Notice
from zlb.core.limits import FEED_CHILDREN_MAX, FEED_PERIOD_NS_MIN
from zlb.core.refusals import RefusalFilter

if TYPE_CHECKING:
    from zlb.core.ids import Endpoint
    from zlb.feeds.options import FeedOptions
    from zlb.feeds.publishing import FeedReplica

WHAT, WHERE, OUTPUT = "What", "Where", "Output"
FIRST_VALUE_S = 12.0
"""A follower that has no value by then says so. A feed that is missing altogether is reported sooner."""

PUBLISH_EPILOG = """\b
Examples:
  zlb feed publish temperature --every 1s --command 'cat /sys/class/thermal/thermal_zone0/temp'
  zlb feed publish config --file /etc/myapp.conf
  tail -F prices.csv | zlb feed publish prices --listen 'tcp://*:7301'
"""
FOLLOW_EPILOG = """\b
Examples:
  zlb feed follow temperature
  zlb feed follow config --exec 'cat > myapp.conf && systemctl reload myapp'
  zlb feed follow prices --wait --json
"""


SERVE_EPILOG = """\b
Examples:
  zlb feed serve temperature --every 1s --command 'cat /sys/class/thermal/thermal_zone0/temp'
  zlb feed serve config --file /etc/myapp.conf --listen 'tcp://*:7301'  --peer tcp://other.example.org:7301
"""


class PeriodType(types.DurationType):
    """A time between two values."""

    def parse(self, text: str) -> int:
        """The time in ns."""
        period_ns = super().parse(text)
        if period_ns < FEED_PERIOD_NS_MIN:
            raise ValueError(f"the period must be at least 10ms, not {text}")
        return period_ns


def _place_options(
    listen_help: str, peer_help: str, listen_default: str
) -> Callable[[shared.Function], shared.Function]:
    """What publishers and followers have in common."""
    peer = shared.peer_option(WHERE, peer_help, envvar="ZLB_FEED_PEERS", port=None)
    listen = shared.listen_options(WHERE, listen_help, show_default=listen_default)
    state = shared.state_dir_option(
        WHERE, "Directory with this machine's keys and the endpoints of its publishers."
    )
    volunteers = option(
        "--volunteers", heading=WHERE, is_flag=True, help="Also serve the feed to the grid's volunteers."
    )
    return lambda function: peer(listen(volunteers(state(function))))


def _children_option(function: shared.Function) -> shared.Function:
    """How many others a node of a tree serves."""
    return option(
        "--children",
        heading=WHERE,
        type=click.IntRange(0, FEED_CHILDREN_MAX),
        metavar="K",
        default=FeedConfig().children_max,
        help="Fan-out: serve at most K followers directly; they forward to the rest.",
    )(function)


def _value_options(function: shared.Function) -> shared.Function:
    """Where values come from."""
    command = option(
        "--command",
        heading=WHAT,
        metavar="CMD",
        help="Publish the output of this shell command, once per --every.",
    )
    every = option(
        "--every", heading=WHAT, type=PeriodType(), default="1s", help="Time between two runs of --command."
    )
    file = option(
        "--file",
        heading=WHAT,
        type=types.FILE,
        metavar="PATH",
        help="Publish the content of this file, whenever it changes.",
    )
    return command(every(file(function)))


@shared.group("feed")
def feed() -> None:
    """Publish and subscribe without a broker."""


@feed.command("publish", epilog=PUBLISH_EPILOG)
@click.argument("name", type=types.NodeNameType())
@_value_options
@_place_options(
    "Endpoint for followers. With a non-loopback address, the members of your grid find the feed by name.",
    "A waiting follower to connect to; the others are discovered. Repeatable.",
    "a free local port, the same each time",
)
@_children_option
@shared.common_options(
    OUTPUT, quiet="Print only warnings and errors.", verbose="Log joins, leaves and polls."
)
def publish(command: str | None, every: int, file: Path | None, **given: Any) -> None:
    """Publish values under NAME until Ctrl-C: lines of stdin, unless --command or --file is given.

    A follower that joins later gets the latest value at once. The last line of stdin is still served after EOF.
    """
    _check_input(command, file)
    from zlb.drivers.dns import show_own
    from zlb.feeds.publishing import FeedPublisher

    config = FeedConfig(
        children_max=given["children"], steady_ns=every if command else 0, traces=given["verbose"]
    )
    with stop_on_signals() as stop:
        publisher = FeedPublisher(_make_options(given, config), _tell_notices(given["verbose"]))

        def put(value: bytes, _number: int) -> None:
            with suppress(ZlbError):  # the publisher has failed, and `run` raises the same error
                publisher.publish(value)

        if not given["quiet"]:
            click.echo(f"{given['name']} is published at {show_own(publisher.endpoint)}")
        _start_input(command, every, file, put, publisher.fail)
        publisher.run(stop)


@feed.command("serve", epilog=SERVE_EPILOG)
@click.argument("name", type=types.NodeNameType())
@_value_options
@_place_options(
    "Endpoint for followers and other servers. A non-loopback address needs a grid.",
    "Another server of the feed; the others are discovered. Repeatable.",
    "a free port of this machine",
)
@option(
    "--heartbeat",
    heading=WHERE,
    type=PeriodType(),
    default="250ms",
    help="Heartbeat interval. A server that misses three is considered dead.",
)
@option(
    "--table",
    type=click.Choice([str(mode) for mode in TableMode]),
    default=str(TableMode.BROADCAST),
    help="Share follower assignments as changes, as full lists, or in the Raft log of --tracker.",
)
@shared.tracker_option(WHERE, "For --table log: any of the trackers; repeatable.")
@shared.common_options(
    OUTPUT, quiet="Print only warnings and errors.", verbose="Log followers and their assignments."
)
def serve(
    command: str | None,
    every: int,
    file: Path | None,
    heartbeat: int,
    table: str,
    tracker: tuple[Endpoint, ...],
    **given: Any,
) -> None:
    """Push the feed NAME to followers, as one of several replicated servers.

    Start it on several machines with the same --command or --file. Without either, it pushes what zlb feed publish
    publishes on this machine.
    """
    _check_input(command, file)
    from zlb.drivers.dns import show_own
    from zlb.feeds.feed_records import FeedRecord
    from zlb.feeds.publishing import FeedReplica
    from zlb.tracker.lookup import find_trackers

    is_logged = table == TableMode.LOG
    if is_logged:
        tracker = find_trackers(shared.chosen_state_dir(), tracker).own
    if is_logged and not tracker:
        raise click.UsageError("--table log needs --tracker, or ZLB_TRACKERS")
    source = click.get_current_context().get_parameter_source("tracker")
    if not is_logged and source is click.core.ParameterSource.COMMANDLINE:
        raise click.UsageError("--tracker needs --table log")
    push = PushConfig(heartbeat, table=TableMode(table))
    options = _make_options(given, FeedConfig(), push=push, trackers=tracker if is_logged else ())
    if command is None and file is None and FeedRecord(options.feed, options.state_dir).read() is None:
        text = f"the feed has no source: give --command or --file, or start zlb feed publish {options.feed}"
        raise ZlbError(text, ExitCode.USAGE)
    with stop_on_signals() as stop:
        replica = FeedReplica(options, _tell_notices(given["verbose"]))

        if not given["quiet"]:
            click.echo(f"{given['name']} is served at {show_own(replica.endpoint)}")
        if command is None and file is None:
            _relay(replica, options)
        else:
            _start_input(command, every, file, replica.publish, replica.fail, replica.report_source)
        replica.run(stop)


@feed.command("follow", epilog=FOLLOW_EPILOG)
@click.argument("name", type=types.NodeNameType())
@option(
    "--every",
    heading=WHAT,
    type=PeriodType(),
    default="100ms",
    help="Minimum interval between values; faster updates are skipped.",
)
@option(
    "--poll",
    type=click.Choice([str(polling) for polling in Polling]),
    default=str(Polling.LONG),
    help="Poll at a random phase, phase-locked to the parent, or by long polling.",
)
@_place_options(
    "Endpoint on which this follower forwards the feed.",
    "A node of the feed: its source, or another follower; repeatable.",
    "a free local port; none if --peer is remote",
)
@_children_option
@option(
    "--push",
    heading=WHERE,
    is_flag=True,
    help="Treat --peer as a server of zlb feed serve. Not needed without --peer.",
)
@option(
    "--wait", heading=WHERE, is_flag=True, help="If the feed is not found, wait for it instead of exiting."
)
@option("--once", heading=OUTPUT, is_flag=True, help="Exit after the first value.")
@option(
    "--exec",
    "command",
    metavar="CMD",
    help="Run this shell command for each value, which it reads from stdin, instead of printing it.",
)
@option("--json", is_flag=True, help="One JSON object per value.")
@option(
    "--raw",
    is_flag=True,
    help="Write the exact bytes of each value: no added newline, no escaping on a terminal.",
)
@shared.common_options(
    OUTPUT, quiet="Print only warnings and errors.", verbose="Log changes of parent and children."
)
@click.pass_context
def follow(
    ctx: click.Context, /, every: int, poll: str, once: bool, command: str | None, **given: Any
) -> None:
    """Print each new value of the feed NAME until Ctrl-C, and serve the feed to others meanwhile.

    The command of --exec has ZLB_FEED and ZLB_VERSION set. While it runs, only the latest value is kept. With --once,
    its exit code is passed on.
    """
    from zlb.feeds.following import FeedFollower

    render = feed_outputs.as_json if given["json"] else feed_outputs.as_lines
    if given["raw"]:
        if given["json"] or command is not None:
            raise click.UsageError("--raw cannot be combined with --json or --exec")
        render = feed_outputs.as_bytes
    config = FeedConfig(
        children_max=given["children"], period_ns=every, polling=Polling(poll), traces=given["verbose"]
    )
    with stop_on_signals() as stop:
        output = (
            feed_outputs.Printer(render, stop)
            if command is None
            else feed_outputs.CommandRunner(command, stop)
        )
        tell = _tell_notices(given["verbose"])

        def on_event(event: Event) -> None:
            if isinstance(event, FeedUpdated) and not (once and output.taken):
                output.take(event)
                if once:
                    stop.request()
            if isinstance(event, FeedMissing) and given["wait"]:
                timer.cancel()
                complain(f"still waiting, because {event.why}")
            tell(event)

        def explain_silence() -> None:
            if not output.taken:
                complain(f"{given['name']} has no value yet; still waiting. Check its publisher's messages")

        timer = threading.Timer(FIRST_VALUE_S, explain_silence)
        timer.daemon = True
        timer.start()
        try:
            options = _make_options(given, config, is_pushed=given["push"] or None)
            FeedFollower(options, on_event, waits=given["wait"]).run(stop)
        finally:
            timer.cancel()
            code = output.close(waits=once)
    ctx.exit(code)


@feed.command("demo")
@click.argument("what", type=click.Choice(["tree", "replicas"]))
def demo(what: str) -> None:
    """Simulate a feed, and print what each node does.

    In the demo "tree", followers form three levels and receive an update. In "replicas", one of four servers is killed
    and restarted.
    """
    from zlb.sim.scenarios import feed_demos

    for line in {"tree": feed_demos.play_tree, "replicas": feed_demos.play_replicas}[what]():
        click.echo(line)


def _check_input(command: str | None, file: Path | None) -> None:
    if command is not None and file is not None:
        raise click.UsageError("--command and --file cannot be combined")


def _start_input(
    command: str | None,
    every: int,
    file: Path | None,
    put: feed_inputs.Publish,
    fail: Callable[[str, ExitCode], None],
    on_failing: Callable[[bool], None] | None = None,
) -> None:
    """Publish values from now on, in a thread of its own. A refused one ends the feed, which would be stale."""
    complaint = Complaint(complain)

    def report(problem: str) -> None:
        complaint(problem)
        if on_failing:
            on_failing(bool(problem))

    def try_to_put(value: bytes, number: int) -> None:
        try:
            put(value, number)
        except ValueError as error:
            fail(f"{error}: share large data with zlb files serve", ExitCode.FAILED)

    target: Callable[..., None] = feed_inputs.publish_lines
    arguments: tuple[Any, ...] = (try_to_put,)
    if command is not None:
        target, arguments = feed_inputs.publish_output, (command, every, try_to_put, report)
    elif file is not None:
        target, arguments = feed_inputs.publish_file, (file, _withhold_keys(file, try_to_put, fail), report)
    threading.Thread(target=target, args=arguments, daemon=True).start()


def _withhold_keys(
    file: Path, put: feed_inputs.Publish, fail: Callable[[str, ExitCode], None]
) -> feed_inputs.Publish:
    """Check each content, because the path may lead to another file by then."""
    from zlb.membership.key_filter import KeyFilter

    state_dir = shared.chosen_state_dir()

    def put_unless_key(content: bytes, number: int) -> None:
        if KeyFilter.for_server(state_dir).withholds(file, content):
            fail(f"{file} is one of zlb's keys, or lies in its state directory", ExitCode.FAILED)
        else:
            put(content, number)

    return put_unless_key


def _relay(replica: FeedReplica, options: FeedOptions) -> None:
    """Push what is published on this machine."""
    from zlb.feeds.following import FeedFollower
    from zlb.protocols.feeds.pull_source import Update

    def on_event(event: Event) -> None:
        match event:
            case FeedUpdated():
                replica.relay(Update(*event[1:]))
            case FeedMissing(_, why):
                replica.fail(why, ExitCode.UNREACHABLE)
            case FeedWarning(_, text):
                complain(text)

    FeedFollower(replace(options, peers=(), listen=None, advertise=None, is_pushed=False), on_event).start()


def _make_options(given: dict[str, Any], config: FeedConfig, **more: Any) -> FeedOptions:
    from zlb.drivers.process_setup import prepare_process
    from zlb.feeds.options import FeedOptions

    prepare_process()
    return FeedOptions(
        feed=given["name"],
        peers=given["peer"],
        listen=given["listen"],
        advertise=given["advertise"],
        config=config,
        state_dir=given["state_dir"],
        admits_volunteers=given["volunteers"],
        **more,
    )


def _tell_notices(verbose: bool) -> Callable[[Event], None]:
    """Return a handler of events that reports warnings and refusals, and if `verbose` all notices."""
    write = click.get_current_context().with_resource(never_blocking(to_stderr=True))
    refusals = RefusalFilter()

    def tell(event: Event) -> None:
        if refusals.is_repeated(event):
            return
        match event:
            case NeighbourRefused(where, ErrorCode.DENIED | ErrorCode.VERSION, why):
                write(f"zlb feed: {endpoints.shown(where)} refused: {why}")
            case FeedWarning(_, text):
                write(f"zlb feed: {text}")
            case Notice(text) if verbose:
                write(f"zlb feed: {text}")

    return tell
