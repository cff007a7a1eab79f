"""Runs a miner until it is done or stopped."""

import asyncio
from contextlib import suppress
from typing import Any

from zlb.drivers.async_waits import run_until
from zlb.drivers.extras import require_extra
from zlb.drivers.state_dir import State
from zlb.drivers.stop_token import StopToken
from zlb.membership.grid_target import GridTarget
from zlb.mining.events import OnMiningEvent
from zlb.mining.options import PoolOptions, SoloOptions
from zlb.mining.pool import PoolMining
from zlb.mining.rig import Reporter, open_rig
from zlb.mining.rpc import NodeRpc
from zlb.protocols.mining.addresses import POOL


def mine(
    options: SoloOptions | PoolOptions,
    target: GridTarget | None,
    state: State,
    on_event: OnMiningEvent,
    stop: StopToken,
) -> None:
    """Block while `target` hashes; with None only Stratum miners do. Raise `ZlbError`."""
    stopping = asyncio.Event()
    failures: list[BaseException] = []

    def on_failure(loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        """asyncio would log a failed callback and carry on, perhaps without a block."""
        error = context.get("exception")
        if error is None or isinstance(error, OSError):
            report.warn_sparingly(context["message"])
        else:
            failures.append(error)
            stopping.set()

    def request_stop() -> None:
        with suppress(RuntimeError):  # the loop has already ended
            loop.call_soon_threadsafe(stopping.set)

    with asyncio.Runner() as runner:
        loop, report = runner.get_loop(), Reporter(on_event)
        loop.set_exception_handler(on_failure)
        stop.on_request(request_stop)
        runner.run(_mine(options, target, state, report, stopping))
    if failures:
        raise failures[0]


async def _mine(
    options: SoloOptions | PoolOptions,
    target: GridTarget | None,
    state: State,
    report: Reporter,
    stopping: asyncio.Event,
) -> None:
    if isinstance(options, PoolOptions):
        async with open_rig(POOL, target, state, report, stopping) as rig:
            await PoolMining(options, rig).run()
        return
    require_extra("mining", "btclib")
    from zlb.mining.solo import SoloMining, identify_chain

    rpc = NodeRpc(options.rpc, options.cookie, report.say)
    if chain := await run_until(stopping, identify_chain(rpc, options, report, stopping)):
        async with open_rig(chain, target, state, report, stopping, options.address) as rig:
            report.say(f"mining on {chain} for {options.address}")
            await SoloMining(options, rpc, rig).run()
