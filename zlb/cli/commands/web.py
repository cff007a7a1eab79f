"""`zlb web`: serves the dashboard, metrics and the lending page."""

import re
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING, Any

import click

from zlb.cli.commands.signals import stop_on_signals
from zlb.cli.options import command as shared
from zlb.cli.options import web_options
from zlb.cli.options.command import option
from zlb.cli.options.reachable_peers import find_endpoints, reaching_peers
from zlb.cli.options.web_options import PORT
from zlb.core.ids import Endpoint

if TYPE_CHECKING:
    from zlb.drivers.stop_token import StopToken
    from zlb.membership.grid_target import GridTarget
    from zlb.web.routes import WebApp

SERVER, LENDING = "Server", "Browser volunteers"


@shared.command("web")
@reaching_peers("Grid")
@web_options.site_options(SERVER, f"127.0.0.1:{PORT}; with --lend 0.0.0.0:{PORT}")
@option(
    "--token", envvar="ZLB_WEB_TOKEN", show_envvar=True, show_default="random", help="A fixed access token."
)
@option("--json", is_flag=True, help="Print the links as a JSON object.")
@option("--lend", heading=LENDING, is_flag=True, help="Print a link and QR code for browsers to volunteer.")
@option("--offer", multiple=True, metavar="JOB", help="Offer only this job, or 'mining'; repeatable.")
@web_options.link_options()
def web(**given: Any) -> None:
    """Serve a live dashboard of the grid, with JSON and Prometheus routes.

    Starts a peer if no grid is named or running. Ctrl-C ends it.
    """
    web_options.check_options(given)
    if given["offer"] and not given["lend"]:
        raise click.UsageError("--offer needs --lend")
    for job in given["offer"]:
        if not re.fullmatch(r"mining|j-[0-9A-Z]{6}", job):
            raise click.UsageError(f"--offer takes a job id such as j-7Q2MXK, or 'mining', not {job!r}")
    if given["token"] is not None and not re.fullmatch(r"[\w-]{16,128}", given["token"], re.ASCII):
        raise click.UsageError("--token must have 16 to 128 letters, digits, - or _")
    options = web_options.read_options(given)
    from zlb.drivers.process_setup import prepare_process
    from zlb.tracker.lookup import find_trackers
    from zlb.web.server import serve

    possible: tuple[Endpoint, ...] = ()
    if given["tracker"] or not given["peer"]:
        possible = find_trackers(shared.chosen_state_dir(), given["tracker"]).endpoints
    options = options._replace(
        token=given["token"] or "",
        offers=given["offer"],
        possible_trackers=() if given["tracker"] else possible,
    )
    prepare_process()
    with (
        stop_on_signals() as stop,
        _reach_grid(given["peer"], given["tracker"], possible, stop) as (target, started),
    ):
        serve(target, options, partial(_announce, given["json"], options.listen[0], started), stop)


@contextmanager
def _reach_grid(
    peers: tuple[Endpoint, ...],
    trackers: tuple[Endpoint, ...],
    possible: tuple[Endpoint, ...],
    stop: StopToken,
) -> Iterator[tuple[GridTarget, Endpoint | None]]:
    """Yield the grid, and the endpoint of the peer that had to be started, if any.

    `peers` and `trackers` are what the user has named, and `possible` are the trackers of the lookup.
    """
    from zlb.membership.grid_target import GridTarget
    from zlb.membership.peer_status import survey

    target = GridTarget(shared.chosen_state_dir(), 0, peers, is_named=True)
    if trackers:
        target = target._replace(trackers=possible)
    elif not peers:
        peers = find_endpoints((), ())
        found = survey((*peers, *possible), target.state_dir, only_who=True)
        target = target._replace(
            peers=peers, trackers=tuple(node.endpoint for node in found if node.is_tracker)
        )
        if not found:
            with _run_peer(target, stop) as endpoint:
                yield target._replace(peers=(endpoint,)), endpoint
            return
    yield target, None


@contextmanager
def _run_peer(target: GridTarget, stop: StopToken) -> Iterator[Endpoint]:
    """Run a peer in a thread. If it fails, request `stop` and raise its error."""
    from concurrent.futures import ThreadPoolExecutor
    from queue import SimpleQueue

    from zlb.cli.commands.peer import choose_listen
    from zlb.cli.commands.peer_port import run_at_free_port
    from zlb.core import endpoints
    from zlb.drivers.process_setup import prepare_process
    from zlb.drivers.state_dir import State
    from zlb.drivers.stop_token import StopToken
    from zlb.membership.grid_membership import find_grid
    from zlb.peer.run_peer import PeerOptions, PeerStarted, run_peer

    grid, stop_peer = find_grid(target.state_dir), StopToken()
    options = PeerOptions(choose_listen(grid), grid=grid)
    started: SimpleQueue[Endpoint | None] = SimpleQueue()

    def on_event(event: object) -> None:
        if isinstance(event, PeerStarted):
            started.put(event.endpoint)

    def run() -> None:
        try:
            run_at_free_port(options, lambda chosen: run_peer(chosen, state, on_event, stop_peer))
        finally:
            started.put(None)
            stop.request()

    with State(target.state_dir) as state, ThreadPoolExecutor(1) as thread:
        prepare_process(state.kernel_dir())
        peer = thread.submit(run)
        try:
            if endpoint := started.get():
                yield Endpoint(endpoints.with_host(endpoint, "127.0.0.1"))
        finally:
            stop_peer.request()
        peer.result()


def _announce(as_json: bool, host: str, peer: Endpoint | None, url: str, app: WebApp) -> None:
    from zlb.browsers.access import is_loopback
    from zlb.browsers.site import WILDCARDS
    from zlb.cli.output.lending_link import print_link
    from zlb.core import endpoints

    if not is_loopback(host):
        where = f"all interfaces ({host})" if host in WILDCARDS else host
        click.echo(
            f"Listening on {where}; --listen changes that. It needs the token in a printed link.",
            err=True,
        )
    public_url = f"{app.page.origin}/#token={app.access.token}" if app.access.public.netloc else None
    if as_json:
        fields = {"url": url, "lend_url": app.page.url or None, "peer": peer, "public_url": public_url}
        click.echo(shared.as_json({"event": "listening", **fields}))
        return
    click.echo(f"Dashboard: {url}")
    if public_url:
        click.echo(f"Public address: {public_url}")
    if peer:
        click.echo(
            f"Started a peer, as none was running. Commands reach it with --peer {endpoints.shown(peer)}"
        )
    if app.page.record is not None:
        print_link(app.page.url, app.page.record.link.expires_at)
        if not (app.grid.node.offers_by_default or app.grid.node.offers):
            click.echo("The grid is closed: offer jobs to browsers on the dashboard, or with --offer.")
