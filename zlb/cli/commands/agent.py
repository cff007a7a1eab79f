"""`zlb agent`: runs beside a server, and tells gateways how busy it is."""

import threading

import click

from zlb.cli.commands.signals import stop_on_signals
from zlb.cli.options import command as shared
from zlb.cli.options import types
from zlb.cli.output.writer import never_blocking
from zlb.core import endpoints
from zlb.core.ids import Endpoint
from zlb.wire.gateway_messages import ServerLoad

SHOWN_EACH = 10
"""With --verbose, every tenth message is shown: one a second."""

EPILOG = """\b
Examples:
  zlb agent 127.0.0.1:9001 --peer tcp://127.0.0.1:7501
  zlb agent 127.0.0.1:9001 --tracker tcp://127.0.0.1:7101
"""


@shared.command("agent", variables="ZLB_AGENT", epilog=EPILOG)
@click.argument("server", type=types.AddressType(), metavar="HOST:PORT")
@shared.peer_option(
    "Where", "Gossip endpoint of any gateway; the others are discovered. Repeatable.", envvar=None, port=None
)
@shared.tracker_option("Where", "A tracker through which to discover gateways; repeatable.", envvar=None)
@shared.keys_option("Where")
@shared.common_options(
    "Output", quiet="Print only warnings and errors.", verbose="Log the reported load every second."
)
def agent(
    server: tuple[str, int],
    peer: tuple[Endpoint, ...],
    tracker: tuple[Endpoint, ...],
    quiet: bool,
    verbose: bool,
) -> None:
    """Report the load of the local backend HOST:PORT to gateways.

    HOST:PORT must be the address that gateways use for it. Ten times a second the agent reports CPU use, memory use
    and the number of requests in flight, including those of other clients.
    """
    if not peer and not tracker:
        raise click.UsageError("give a gateway with --peer, or the gateways' tracker with --tracker")

    from zlb.gateway.agent import run_agent

    is_over = threading.Event()
    with stop_on_signals() as stop, never_blocking() as write:

        def say(text: str) -> None:
            if not quiet:
                write(text)

        def show(load: ServerLoad) -> None:
            if verbose and load.sequence % SHOWN_EACH == 0:
                requests = "unknown" if load.requests is None else load.requests
                write(f"CPU {load.cpu:.0%}, memory {load.memory:.0%}, requests {requests}")

        stop.on_request(is_over.set)
        run_agent(
            endpoints.join_address(*server), peer, tracker, shared.chosen_state_dir(), say, show, is_over
        )


def main() -> None:
    """The command `zlb-agent`."""
    agent(prog_name="zlb-agent")


if __name__ == "__main__":
    main()
