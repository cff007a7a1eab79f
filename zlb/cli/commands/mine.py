"""`zlb mine`: mines Bitcoin for a node or a pool."""

from collections.abc import Mapping
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Any

import click
from click.core import ParameterSource

from zlb.cli.commands.signals import stop_on_signals
from zlb.cli.options import command as shared
from zlb.cli.options import hash_on, types
from zlb.cli.options.command import option
from zlb.cli.options.payout_address import PayoutAddressType
from zlb.cli.options.puzzle_types import HexType
from zlb.cli.options.reachable_peers import select_target
from zlb.core.limits import SECOND
from zlb.drivers.system.this_process import hide_argument
from zlb.kernels.hashes.bitcoin import HEADER_BYTES
from zlb.membership.grid_target import GridTarget, find_grid_peers
from zlb.mining.options import (
    COINBASE_BYTES_MAX,
    COINBASE_BYTES_MIN,
    SHARE_DIFFICULTY,
    PoolOptions,
    SoloOptions,
)
from zlb.mining.urls import POOL_SCHEMES, RPC_SCHEMES, ServerUrl, parse_url

SOLO, SERVER, POOL, WHERE, OUTPUT = "Solo mining", "Stratum server", "Pool mining", "Where", "Output"
NEEDS = {
    "rpc": ("cookie", "address", "blocks", "every", "refresh", "window", "serve"),
    "serve": ("share_difficulty", "min_difficulty", "max_coinbase", "serve_only"),
    "pool": ("user", "password", "pool_ca", "shares"),
}
EPILOG = """\b
Examples:
  zlb mine --rpc http://127.0.0.1:18443 --cookie node/regtest/.cookie --address bcrt1… --blocks 101
  zlb mine --pool stratum+tcp://127.0.0.1:3333 --user NAME

Options can also be environment variables, such as ZLB_MINE_PASSWORD.
"""


class ServerUrlType(types.TextType[ServerUrl]):
    """The type of an option that takes a server's URL with one of `schemes`."""

    name = "url"

    def __init__(self, schemes: Mapping[str, int]) -> None:
        self._schemes = schemes

    def parse(self, text: str) -> ServerUrl:
        url = parse_url(text.strip(), self._schemes)
        if url.password:
            hide_argument(text.rpartition("@")[0])
        return url


def _target_options(function: shared.Function) -> shared.Function:
    local = option(
        "--local",
        type=types.SlotsType(),
        is_flag=False,
        flag_value="cores",
        envvar="ZLB_LOCAL",
        metavar="[N]",
        help="Hash on N local threads (default: one per core). Implied if no peer is named or found.",
    )
    peer = shared.peer_option(WHERE, "A peer to mine on; the others are discovered. Repeatable.")
    tracker = shared.tracker_option(WHERE, "A tracker whose peers to mine on; repeatable.")
    state_dir = shared.state_dir_option(WHERE, "Where credit, found blocks and this machine's keys are kept.")
    return peer(tracker(local(hash_on.hash_on_option(WHERE)(state_dir(function)))))


@shared.group(
    "mine",
    variables="ZLB_MINE",
    epilog=EPILOG,
    invoke_without_command=True,
    subcommand_metavar="[grind HEADER]",
)
@option(
    "--rpc", heading=SOLO, type=ServerUrlType(RPC_SCHEMES), help="The node: http://[USER:PASSWORD@]HOST:PORT."
)
@option("--cookie", type=click.Path(path_type=Path), metavar="FILE", help="The node's .cookie file.")
@option("--address", type=PayoutAddressType(), help="Address that receives what is not paid to peers.")
@option("--blocks", type=types.CountType(), help="Stop after this many accepted blocks.")
@option("--every", type=types.DurationType(), help="Mine one block per interval (regtest and signet).")
@option(
    "--refresh",
    type=types.DurationType(),
    default="30s",
    help="Interval for updating transactions and payouts.",
)
@option(
    "--window",
    type=types.CountType(),
    metavar="HASHES",
    show_default="the work of two blocks, at least 2**32",
    help="Number of recent hashes over which a reward is split.",
)
@option(
    "--serve",
    heading=SERVER,
    type=types.AddressType(listening=True),
    help="Let Stratum miners join at this address.",
)
@option(
    "--share-difficulty",
    type=types.FiniteRange(1e-9, 1e14),
    default=SHARE_DIFFICULTY,
    metavar="D",
    help="A miner's initial difficulty, which then adapts.",
)
@option(
    "--min-difficulty",
    type=types.FiniteRange(0, 1e14),
    default=0.0,
    metavar="D",
    help="Never ask a miner for easier shares, even if that misses blocks.",
)
@option(
    "--max-coinbase",
    type=click.IntRange(COINBASE_BYTES_MIN, COINBASE_BYTES_MAX),
    default=COINBASE_BYTES_MAX,
    metavar="BYTES",
    help="Size limit of the coinbase; NerdMiner needs 255. Payouts that do not fit are deferred.",
)
@option("--serve-only", is_flag=True, help="Leave all hashing to the Stratum miners.")
@option(
    "--pool",
    heading=POOL,
    type=ServerUrlType(POOL_SCHEMES),
    multiple=True,
    help="stratum+tcp://[USER:PASSWORD@]HOST:PORT, or stratum+ssl:// for TLS. Repeat it for fallbacks.",
)
@option("--user", metavar="NAME", help="The worker name at the pool.")
@option("--password", default="x", help="The worker's password.")
@option("--pool-ca", type=types.EXISTING_FILE, help="Trust this PEM certificate instead of the system's.")
@option("--shares", type=types.CountType(), help="Stop after this many accepted shares.")
@_target_options
@option("--json", heading=OUTPUT, is_flag=True, help="One JSON object per event.")
@shared.common_options(
    OUTPUT, quiet="Print only blocks, warnings and errors.", verbose="Log each change of work."
)
@click.pass_context
def mine(ctx: click.Context, /, **given: Any) -> None:
    """Mine Bitcoin blocks for a node and pay peers in the coinbase, or work for a Stratum pool.

    Each accepted block is a line on stdout: its height, a tab, and its hash. CPUs earn nothing on the main network.
    """
    typed = _find_typed(ctx)
    if ctx.invoked_subcommand is not None:
        if typed:
            raise click.UsageError("options must come after grind")
        return
    options = _choose_source(given, typed)
    target, found = None, ""
    if not (given["serve_only"] and given["serve"]):
        target, found = _choose_target(ctx, uses_own_peers=True)

    from zlb.cli.output.mining_display import MiningDisplay
    from zlb.drivers.process_setup import prepare_process
    from zlb.drivers.state_dir import State
    from zlb.mining import run
    from zlb.mining.events import MiningNotice, MiningWarning

    output = shared.OutputOptions(given["json"], quiet=given["quiet"], verbose=given["verbose"])
    with (
        closing(MiningDisplay(output)) as display,
        shared.log_lines(lambda line: display.on_event(MiningWarning(line)), warnings_only=True),
        State(given["state_dir"]) as state,
        stop_on_signals() as stop,
    ):
        prepare_process(state.kernel_dir())
        if found:
            display.on_event(MiningNotice(found))
        run.mine(options, target, state, display.on_event, stop)
        display.summarise()


@mine.command("grind")
@click.argument("header", type=HexType(HEADER_BYTES))
@_target_options
@click.pass_context
def grind(ctx: click.Context, /, header: bytes, **_: Any) -> None:
    """Find a nonce for HEADER and print the solved header, as a signet miner's --grind-cmd.

    Run Bitcoin Core's contrib/signet/miner with --grind-cmd='zlb mine grind'. Do not use its calibrate command, which
    would time zlb's start-up. Choose its --nbits from the sha256d rate of zlb bench, at 2^32 hashes per unit of
    difficulty.
    """
    from zlb.mining.grind import grind_header

    with stop_on_signals() as stop:
        try:
            # The peers of this machine would earn nothing here, and may be busy.
            target, _found = _choose_target(ctx, uses_own_peers=False)
            click.echo(grind_header(header, target, stop).hex())
        except ValueError as error:
            raise click.UsageError(str(error)) from None


def _find_typed(ctx: click.Context) -> set[str]:
    return {name for name in ctx.params if ctx.get_parameter_source(name) is ParameterSource.COMMANDLINE}


def _choose_target(ctx: click.Context, uses_own_peers: bool) -> tuple[GridTarget, str]:
    """Return where to hash, and a line that says what was found. Own peers are those that run on this machine."""
    from zlb.search.default_target import find_default_target

    given = ctx.params
    target = select_target(
        given["state_dir"], given["local"], given["peer"], given["tracker"], _find_typed(ctx)
    )
    found = ""
    is_chosen = target.is_named or hash_on.is_typed(ctx)
    if not is_chosen and uses_own_peers:
        target, found = find_default_target(target, bypass="this process coordinates the mining")
    elif not is_chosen:
        target = target._replace(peers=find_grid_peers(target.state_dir))
    return hash_on.add_devices(ctx, target), found


def _choose_source(given: dict[str, Any], typed: set[str]) -> SoloOptions | PoolOptions:
    """The command line wins over the environment."""
    sources = typed & {"rpc", "pool"} or {name for name in ("rpc", "pool") if given[name]}
    if len(sources) != 1:
        raise click.UsageError("give either --rpc, to mine for a node, or --pool")
    given |= {"pool": ()} if "rpc" in sources else {"rpc": None, "serve": None}
    for needed, names in NEEDS.items():
        if not given[needed] and (extra := typed.intersection(names)):
            raise click.UsageError(f"--{min(extra).replace('_', '-')} needs --{needed}")
    if given["serve_only"] and typed & {"local", "hash_on", "peer", "tracker"}:
        raise click.UsageError("--serve-only cannot be combined with --local, --hash-on, --peer or --tracker")
    if given["pool"]:
        return _read_pool_options(given, typed)
    if given["address"] is None:
        raise click.UsageError("--rpc needs --address")
    if bool(given["cookie"]) == bool(given["rpc"].user):
        raise click.UsageError("--rpc needs either --cookie or USER:PASSWORD@ in its URL")
    same = (
        "rpc",
        "cookie",
        "address",
        "blocks",
        "window",
        "serve",
        "share_difficulty",
        "min_difficulty",
        "max_coinbase",
    )
    every_s = (given["every"] or 0) / SECOND
    refresh_s = given["refresh"] / SECOND
    if refresh_s < 0.1:
        raise click.UsageError(f"--refresh must be at least 100ms, not {refresh_s * 1000:g}ms")
    return SoloOptions(**{name: given[name] for name in same}, every_s=every_s, refresh_s=refresh_s)


def _read_pool_options(given: dict[str, Any], typed: set[str]) -> PoolOptions:
    user = given["user"] or ""
    password = given["password"]
    if not (user + password).isprintable():
        raise click.UsageError("--user and --password must be printable text")
    if "password" in typed:
        for separator in "=\0":
            hide_argument(f"--password{separator}{password}")
    pools = tuple(
        replace(url, user=url.user or user, password=url.password or password) for url in given["pool"]
    )
    if not all(url.user for url in pools):
        raise click.UsageError("--pool needs --user")
    if given["pool_ca"] and not any(url.uses_tls for url in pools):
        raise click.UsageError("--pool-ca needs a stratum+ssl:// pool")
    return PoolOptions(pools, given["pool_ca"], given["shares"])
