"""`zlb run`: run a command once per item, on this machine or the grid."""

from __future__ import annotations

import os
import signal
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager
from itertools import product
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
from click.core import ParameterSource

from zlb.cli.options import command as shared
from zlb.cli.options import types
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.limits import SECOND, SLOTS_MAX
from zlb.drivers.system.signals import list_stop_signals

if TYPE_CHECKING:
    from zlb.api.grid import Grid
    from zlb.calls.commands.items import CommandPlan
    from zlb.calls.commands.template import Item
    from zlb.cli.output.run_report import RunReport
    from zlb.membership.grid_target import GridTarget

FILES, LIMITS, RESUME, WHERE, OUTPUT = "Input and files", "Limits", "Resuming", "Where", "Output"
TRIES_MAX = 1000
ENGINE_CONFLICTS = {
    "cores": "each command takes one slot of the cluster",
    "volunteers": "a cluster has no volunteers",
    "verify": "only peers can check each other",
}

EPILOG = """\b
Placeholders:
  {} the item    {.} without its extension    {/} without its directory
  {//} its directory    {/.} without both     {#} its number, from 1
  {1}, {2.} the value from the first or second list after :::

\b
Examples:
  zlb run 'wc -l {}' ::: *.txt
  zlb run --send {} --return {}.xz --checkpoint xz.db 'xz -k {}' ::: *.log
  find . -name '*.wav' | zlb run --send {} --return {.}.flac 'flac {}'

Exit codes: 0 all succeeded, 2 wrong option, 5 unreachable, 6 some failed, 130 Ctrl-C.
"""


@shared.command("run", epilog=EPILOG, variables="ZLB_RUN")
@click.argument("words", nargs=-1, metavar="COMMAND [::: ITEM...]...", type=click.UNPROCESSED)
@shared.option(
    "-0", "--null", heading=FILES, is_flag=True, help="Items on stdin end with NUL, not a newline."
)
@shared.option(
    "--send",
    heading=FILES,
    metavar="PATH",
    multiple=True,
    help="A file or directory that the command reads; placeholders work. Repeatable.",
)
@shared.option(
    "--return",
    "returns",
    heading=FILES,
    metavar="PATTERN",
    multiple=True,
    help="A file that the command must write, or a glob; placeholders work. Repeatable.",
)
@shared.option(
    "-j",
    "--jobs",
    heading=LIMITS,
    type=types.NumberType(0, SLOTS_MAX),
    default=0,
    show_default="0: all slots",
    help="Run at most N commands at once, on all machines together.",
)
@shared.option("--timeout", heading=LIMITS, type=types.DurationType(), help="Kill a command after this long.")
@shared.option(
    "--retries",
    heading=LIMITS,
    type=types.NumberType(1, TRIES_MAX),
    default=1,
    help="Try a failing command N times in all. A crash of its peer does not count.",
)
@shared.option(
    "--memory",
    heading=LIMITS,
    type=types.CountType(),
    metavar="BYTES",
    help="Memory to reserve for each command, such as 2Gi; also the limit of its processes together.",
)
@shared.option("--cores", heading=LIMITS, type=types.NumberType(1, SLOTS_MAX), help="Slots for each command.")
@shared.option(
    "--checkpoint",
    heading=RESUME,
    type=click.Path(dir_okay=False, path_type=Path),
    help="Save results in this file, so that repeating the command skips the items that succeeded.",
)
@shared.option(
    "--if-changed",
    heading=RESUME,
    type=click.Choice(["error", "restart", "reuse"]),
    default="error",
    help="What to do if the checkpoint was written for another command.",
)
@shared.option("--local", heading=WHERE, is_flag=True, help="Run on this machine, even if it is in a grid.")
@shared.peer_option(WHERE, "A peer to run on; the others are discovered. Repeatable.")
@shared.tracker_option(WHERE, "A tracker whose peers to run on; repeatable.")
@shared.engine_option(WHERE)
@shared.keys_option(WHERE)
@shared.option(
    "--volunteers",
    heading=WHERE,
    is_flag=True,
    help="Also run on workers and guests of the grid, which see the command and its files.",
)
@shared.option(
    "--verify",
    heading=WHERE,
    metavar="HOW",
    help="With quorum:N, N machines must agree on output and files; spot:0.05 repeats 5 % on trusted ones.",
)
@shared.option("-k", "--keep-order", heading=OUTPUT, is_flag=True, help="Print in the order of the items.")
@shared.option("--tag", heading=OUTPUT, is_flag=True, help="Begin each line with its item and a tab.")
@shared.option(
    "--json", heading=OUTPUT, is_flag=True, help="Write one JSON object per item, with its output."
)
@shared.option("--dry-run", heading=OUTPUT, is_flag=True, help="Print the commands instead of running them.")
@shared.option(
    "-q", "--quiet", heading=OUTPUT, is_flag=True, help="Show no progress and no summary of successes."
)
@click.pass_context
def run(ctx: click.Context, /, **flags: Any) -> None:
    """Run a command once for each item, on this machine or the grid.

    Items follow ':::', or are the lines of stdin. They are always text, never shell syntax. Options go before the
    command, which runs in sh. With --send or --return it runs in a directory that has only the files sent.
    """
    from zlb.cli.output.run_report import RunReport

    if flags["if_changed"] != "error" and flags["checkpoint"] is None:
        raise click.UsageError("--if-changed needs --checkpoint")
    if flags["tag"] and flags["json"]:
        raise click.UsageError("--tag and --json cannot be combined: each object names its item")
    target = _choose_target(ctx) if flags["engine"] else None  # now, to refuse the options that it excludes
    flags = ctx.params
    _check_verification(flags)
    plan, items = _read_plan(flags)
    report = RunReport(ctx, plan.command, flags["tag"], flags["json"], flags["quiet"], flags["volunteers"])
    if flags["dry_run"]:
        report.show_commands(items)
        return
    from zlb.calls.map.checkpoint.map_checkpoint import CodeChanged

    try:
        with _interrupt_on_signals():
            _run_items(ctx, target or _choose_target(ctx), plan, items, report)
    except CodeChanged:
        raise ZlbError(
            f"the checkpoint {flags['checkpoint']} was written for another command or other --send files: "
            "pass --if-changed restart to start afresh, or --if-changed reuse to accept its results",
            ExitCode.USAGE,
        ) from None
    except KeyboardInterrupt:
        report.finish(flags["checkpoint"], is_interrupted=True)
        raise
    ctx.exit(report.finish(flags["checkpoint"], is_interrupted=False))


run.allow_interspersed_args = False  # the command's own options are not ours


def _run_items(
    ctx: click.Context, target: GridTarget, plan: CommandPlan, items: Iterable[Item], report: RunReport
) -> None:
    from zlb.calls.commands.running import run_commands
    from zlb.core.grid_errors import JobFailed

    flags, engine = ctx.params, None
    if target.engine is not None:
        from zlb.cli.options.engine import connect_quietly

        engine = connect_quietly(ctx)
    resuming = {"checkpoint": flags["checkpoint"], "if_changed": flags["if_changed"]}
    with _open_grid(flags, target._replace(engine=engine), plan) as grid:
        outcomes = run_commands(grid, plan, items, flags["keep_order"], not flags["quiet"], **resuming)
        with closing(outcomes):
            for item, outcome in outcomes:
                if engine and engine.failure and isinstance(outcome.error, JobFailed):
                    report.failure = engine.failure  # all other items would fail in the same way
                    return
                report.add(item, outcome)


def _check_verification(flags: dict[str, Any]) -> None:
    if flags["local"] and flags["volunteers"]:
        raise click.UsageError("--local and --volunteers cannot be combined")
    if flags["verify"] is None:
        return
    from zlb.search.request import parse_call_verification

    try:
        _, share = parse_call_verification(flags["verify"])
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="--verify") from None
    if share and not flags["volunteers"]:
        raise click.UsageError("--verify spot checks volunteers, so it needs --volunteers")


def _read_plan(flags: dict[str, Any]) -> tuple[CommandPlan, Iterable[Item]]:
    from zlb.calls.commands.items import make_plan, read_items, split_sources

    try:
        command, sources = split_sources(flags["words"])
        plan = make_plan(command, len(sources) or 1, flags["send"], flags["returns"])
    except ValueError as error:
        raise click.UsageError(str(error)) from None
    if sources and flags["null"]:
        raise click.UsageError("-0 is for items on stdin, not for those after :::")
    if not sources and os.isatty(0):
        raise click.UsageError("there are no items: list them after :::, or pipe them to stdin")
    return plan, list(product(*sources)) if sources else read_items(0, flags["null"])


def _choose_target(ctx: click.Context) -> GridTarget:
    from zlb.cli.options.search_request import select_target

    flags = ctx.params
    typed = {name for name in flags if ctx.get_parameter_source(name) is ParameterSource.COMMANDLINE}
    is_local = flags["local"] or os.environ.get("ZLB_LOCAL")
    target = select_target(
        shared.chosen_state_dir(),
        types.ONE_PER_CORE if is_local else None,
        flags["peer"],
        flags["tracker"],
        typed,
        flags["engine"],
    )
    if target.engine is not None:
        from zlb.cli.options.engine import drop_conflicts

        drop_conflicts(ctx, ENGINE_CONFLICTS)
        if flags["memory"]:
            shared.complain(ctx, "warning: on an engine, --memory limits each command but reserves nothing")
    return target


def _open_grid(flags: dict[str, Any], target: GridTarget, plan: CommandPlan) -> Grid:
    from zlb.api.command_grid import CommandGrid

    timeout = flags["timeout"] and flags["timeout"] / SECOND
    try:
        grid = CommandGrid(
            target,
            flags["jobs"] or None,
            plan.common_files,
            flags["retries"],
            flags["volunteers"],
            flags["verify"],
        )
        return grid.options(timeout=timeout, memory=flags["memory"], cores=flags["cores"])
    except ValueError as error:
        raise click.UsageError(str(error)) from None


@contextmanager
def _interrupt_on_signals() -> Iterator[None]:
    """Let `kill` and a closed terminal stop the commands, and complete the checkpoint, as Ctrl-C does."""
    former = {number: signal.signal(number, signal.default_int_handler) for number in list_stop_signals()}
    try:
        yield
    finally:
        for number, handler in former.items():
            signal.signal(number, handler)
