"""`zlb gateway`: an HTTP balancer that knows what work other gateways have given to the same servers."""

import json
from ipaddress import ip_network
from typing import TYPE_CHECKING, Any

import click
from click.core import ParameterSource

from zlb.cli.options import command as shared
from zlb.cli.options import types
from zlb.cli.options.command import option
from zlb.cli.output.writer import never_blocking
from zlb.core.limits import GATEWAY_SLOTS_MAX, MS, SECOND
from zlb.drivers.extras import require_extra
from zlb.drivers.system import require_posix
from zlb.protocols.gateway.policies import DEFAULT_POLICY, POLICIES

if TYPE_CHECKING:
    from zlb.gateway.access_log import Served

WHERE, WHICH, HAPROXY, OUTPUT = "Where", "Balancing", "With HAProxy", "Output"
REQUESTS_MAX = 256
SOURCES = "backend", "backends_file", "backends_feed", "accept_agents", "haproxy"
"""Options that name servers."""
PROXY_OPTIONS = (
    "listen",
    "cert",
    "share_port",
    "sticky",
    "max_requests",
    "idle_timeout",
    "drain_timeout",
    "access_log",
    "verbose",
)
"""Options that concern the requests which this process forwards."""

EPILOG = """\b
Examples:
  zlb gateway --backend 127.0.0.1:9001 --backend 127.0.0.1:9002
  zlb gateway --backend gpu1:8000 --backend gpu2:8000 --slots 4 --peer tcp://desk2:7501
  zlb gateway --haproxy /run/haproxy/admin.sock
  zlb gateway --tracker tcp://127.0.0.1:7101
  zlb gateway --listen 127.0.0.1:8081 --backends-file servers.txt --peer tcp://127.0.0.1:7501
"""


@shared.command("gateway", variables="ZLB_GATEWAY", epilog=EPILOG)
@option(
    "--listen",
    heading=WHERE,
    type=types.AddressType(listening=True),
    default="127.0.0.1:8080",
    help="Address for HTTP clients.",
)
@option(
    "--backend",
    multiple=True,
    metavar="HOST:PORT",
    help="A backend or its URL, like a line of --backends-file; repeatable.",
)
@option(
    "--backends-file",
    type=types.EXISTING_FILE,
    metavar="PATH",
    help="One backend per line, with options such as slots= or model=. Reloaded on change.",
)
@option(
    "--backends-feed",
    type=types.NodeNameType(),
    metavar="NAME",
    help="Read the backend list from a feed: zlb feed publish NAME --file PATH.",
)
@option(
    "--feed-peer",
    type=types.EndpointType(),
    multiple=True,
    help="A node that knows the feed, if another machine publishes it; repeatable.",
)
@shared.peer_option(
    WHERE,
    "Gossip endpoint of any other gateway with the same backends. Repeatable.",
    envvar=None,
    port=None,
)
@shared.tracker_option(
    WHERE,
    "A tracker through which gateways and agents find each other. Repeatable.",
    envvar=None,
)
@shared.keys_option(WHERE)
@option(
    "--gossip",
    type=types.EndpointType(listening=True),
    default="tcp://127.0.0.1:*",
    help="Endpoint for load gossip between gateways. A non-loopback address needs a grid.",
)
@option(
    "--accept-agents",
    is_flag=True,
    help="Add each backend that runs zlb-agent, for as long as the agent runs.",
)
@option(
    "--status",
    heading=WHERE,
    type=types.AddressType(listening=True),
    help="Address of the status page (HTML or JSON) and of /metrics for Prometheus.",
)
@option(
    "--cert",
    type=types.EXISTING_FILE,
    metavar="PATH",
    help="TLS certificate (PEM). Reloaded when it changes.",
)
@option(
    "--key",
    type=types.EXISTING_FILE,
    metavar="PATH",
    show_default="in the file of --cert",
    help="The certificate's key (PEM).",
)
@option(
    "--trusted-proxy",
    type=ip_network,
    multiple=True,
    metavar="ADDRESS[/BITS]",
    help="Trust the X-Forwarded-* headers from this proxy or network. Repeatable.",
)
@option(
    "--share-port",
    is_flag=True,
    help="Set SO_REUSEPORT, for a successor or for one gateway per core.",
)
@option(
    "--haproxy",
    heading=HAPROXY,
    type=types.EXISTING_FILE,
    metavar="SOCKET",
    help="Do not proxy; manage weights and servers of the HAProxy with this stats socket.",
)
@option(
    "--haproxy-backend",
    metavar="NAME",
    default="",
    show_default="the only one",
    help="Name of the backend section in HAProxy's configuration.",
)
@option(
    "--agent-checks",
    type=types.AddressType(listening=True),
    help="Address that answers agent checks of remote HAProxy instances.",
)
@option(
    "--policy",
    heading=WHICH,
    type=click.Choice(tuple(POLICIES)),
    default=DEFAULT_POLICY,
    help="Load balancing policy.",
)
@option(
    "--check",
    metavar="PATH",
    help="Health check path, requested every 2 s. Three failures mark a backend as down.",
)
@option(
    "--sticky",
    type=click.Choice(["no", "cookie", "address"]),
    default="no",
    help="Sticky sessions, by cookie or by client address.",
)
@option(
    "--slots",
    type=click.IntRange(1, GATEWAY_SLOTS_MAX),
    metavar="N",
    show_default="no limit",
    help="Concurrent requests per backend from all gateways. Further ones are queued.",
)
@option(
    "--queue-timeout",
    type=types.DurationType(),
    default="60s",
    help="Fail a request that has waited this long for a slot or a backend.",
)
@option(
    "--max-requests",
    type=click.IntRange(1),
    metavar="N",
    default=REQUESTS_MAX,
    show_default=f"{REQUESTS_MAX} before their headers",
    help="Concurrent requests per backend from this gateway. Further ones get 503.",
)
@option(
    "--idle-timeout",
    type=types.DurationType(),
    default="60s",
    help="Fail a request that transfers nothing for this long. Raise it for long polling.",
)
@option(
    "--drain-timeout",
    type=types.DurationType(),
    default="60s",
    help="After SIGTERM or Ctrl-C, abort the requests that are still open after this time.",
)
@option(
    "--access-log",
    heading=OUTPUT,
    type=types.FILE,
    metavar="PATH",
    help="Access log file, in the combined format of Apache and nginx.",
)
@option("--json", is_flag=True, help="With -v, a JSON object for each request.")
@shared.common_options(
    OUTPUT, quiet="Print only warnings and errors.", verbose="Log each request and its backend."
)
def gateway(quiet: bool, verbose: bool, **given: Any) -> None:
    """Run an HTTP load balancer that shares its load and queue with other gateways.

    Each request goes to the least loaded backend. Load is the expected duration of the requests in flight,
    including those of other gateways. With --slots, all gateways keep one limit per backend.
    """
    require_posix("the gateway")
    _check(given)
    require_extra("gateway", "aiohttp")
    from zlb.drivers.process_setup import prepare_process
    from zlb.gateway.backend_lines import merge_lists, parse_line
    from zlb.gateway.options import GatewayOptions
    from zlb.gateway.proxy.sessions import Sticky
    from zlb.gateway.serving import run_gateway

    prepare_process()
    options = GatewayOptions(
        listen=given["listen"],
        backends=merge_lists(("--backend", parse_line(line, "--backend")) for line in given["backend"]),
        backends_file=given["backends_file"],
        backends_feed=given["backends_feed"],
        feed_peers=given["feed_peer"],
        status=given["status"],
        gossip=given["gossip"],
        peers=given["peer"],
        trackers=given["tracker"],
        state_dir=shared.chosen_state_dir(),
        requests_max=given["max_requests"],
        limits_streams=_is_given("max_requests"),
        slots=given["slots"] or 0,
        queue_timeout_ns=given["queue_timeout"],
        is_queue_timeout_given=_is_given("queue_timeout"),
        policy=given["policy"],
        accept_agents=given["accept_agents"] or not any(given[name] for name in SOURCES),
        check=given["check"],
        sticky=Sticky(given["sticky"]),
        access_log=given["access_log"],
        certificate=(given["cert"], given["key"] or given["cert"]) if given["cert"] else None,
        share_port=given["share_port"],
        haproxy=given["haproxy"],
        haproxy_backend=given["haproxy_backend"],
        agent_checks=given["agent_checks"],
        idle_timeout_ns=given["idle_timeout"],
        drain_timeout_ns=given["drain_timeout"],
        trusted_proxies=given["trusted_proxy"],
    )

    write = click.get_current_context().with_resource(never_blocking())

    def say(text: str) -> None:
        if not quiet:
            write(text)

    def log(served: Served) -> None:
        request, status, _, address, took_ns, _ = served
        if given["json"]:
            fields = {"event": "request", "method": request.method, "path": request.path, "status": status}
            write(json.dumps(fields | {"server": address, "seconds": took_ns / SECOND}))
        else:
            path = request.path if request.path.isprintable() else ascii(request.path)
            write(f"{request.method} {path or '-'} {status} {address} {took_ns / MS:.1f} ms")

    for warning in _list_ineffective_options(given, verbose):
        click.echo(f"warning: {warning}", err=True)
    run_gateway(options, log if verbose else None, say, write)


def _is_given(name: str) -> bool:
    return click.get_current_context().get_parameter_source(name) is not ParameterSource.DEFAULT


def _list_ineffective_options(given: dict[str, Any], verbose: bool) -> list[str]:
    """Return a warning for each option that is accepted but changes nothing."""
    warnings = []
    if given["haproxy"]:
        names = [name.replace("_", "-") for name in PROXY_OPTIONS if _is_given(name)]
        warnings += [f"--{name} has no effect with --haproxy: configure it in HAProxy" for name in names]
    elif given["haproxy_backend"]:
        warnings.append("--haproxy-backend has no effect without --haproxy")
    if given["json"] and not verbose:
        warnings.append("--json has no effect without -v")
    return warnings


def _check(given: dict[str, Any]) -> None:
    """Refuse options that do not go together."""
    if not any(given[name] for name in (*SOURCES, "tracker")):
        raise click.UsageError("no backend was given: use --backend HOST:PORT or --backends-file PATH")
    if given["feed_peer"] and not given["backends_feed"]:
        raise click.UsageError("--feed-peer needs --backends-feed")
    if given["key"] and not given["cert"]:
        raise click.UsageError("--key needs --cert")
    if given["haproxy"] and given["policy"] != DEFAULT_POLICY:
        raise click.UsageError(
            "--policy has no effect with --haproxy: set balance in HAProxy's configuration"
        )
    if given["haproxy"] and given["slots"]:
        raise click.UsageError("--slots has no effect with --haproxy: set maxconn in HAProxy's configuration")
    if given["haproxy"] and given["trusted_proxy"]:
        raise click.UsageError("--trusted-proxy has no effect with --haproxy: configure it in HAProxy")
    if given["check"] is not None and not given["check"].startswith("/"):
        raise click.UsageError(f"--check takes a path that begins with /, not {given['check']!r}")


def main() -> None:
    """The command `zlb-gateway`."""
    gateway(prog_name="zlb-gateway")


if __name__ == "__main__":
    main()
