"""`zlb run`: run a command once per item, on this machine or the grid."""

from __future__ import annotations

import operator
import os
import signal
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
from click.core import ParameterSource

from zlb.cli.options import command as shared
from zlb.cli.options import types
from zlb.cli.options.run_project import scan_project
from zlb.cli.options.run_request import GROUP_MAX, CommandLimitType, RunCommand, WaitType, read_run
from zlb.cli.options.run_spellings import BlockSizeType, DelimiterType
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.limits import COMMAND_OUTPUT_BYTES_MAX, PIPE_BLOCK_BYTES_MAX, SLOTS_MAX
from zlb.drivers.system.signals import list_stop_signals

if TYPE_CHECKING:
    from zlb.api.command_job import CommandJob
    from zlb.calls.pool.worker_launch import EarlyWorker
    from zlb.cli.output.run_report import RunReport
    from zlb.commands.submitter.running import CommandRun
    from zlb.membership.grid_target import GridTarget

ITEMS, COMMAND, FILES, LIMITS = "Items", "The command", "Files", "Limits"
RESUME, WHERE, OUTPUT = "Resuming", "Where", "Output"
TRIES_MAX = 1000
DEFAULT_BEHAVIOUR = "--bar", "--progress", "--eta", "--will-cite", "--no-notice", "--gnu", "--group"
"""Options of GNU parallel that ask for what zlb does anyway."""
ENGINE_CONFLICTS = {
    "cores": "each command takes one slot of the cluster",
    "label": "only peers have labels",
    "volunteers": "a cluster has no volunteers",
    "verify": "only peers can check each other",
}

EPILOG = """\b
Lists:
  ::: A B    these items      :::: FILE    its lines      otherwise, stdin
  Several lists give all combinations. After :::+ or ::::+ they are paired.
  Without a command, the items are the commands.

\b
Placeholders:
  {} the item    {.} without its extension    {/} without its directory
  {//} its directory    {/.} without both     {#} its number, from 1
  {1}, {2.}, {-1}, {name} the value from one list or column
  {%} its slot, from 1 to -j, which no other running command has
  With --plus: {..} without two extensions, {%SUFFIX}, {#PREFIX}

\b
Examples:
  zlb run 'sort {} | wc -l' ::: *.txt
  zlb run --project 'python train.py {} > out/{/.}.log' ::: configs/*.yaml
  zlb run --send {} --return {}.xz --checkpoint xz.db 'xz -k {}' ::: *.log
  find . -name '*.txt' | zlb run --tag --send {} 'wc -l < {}'
  zlb run --colsep , --header : 'wc -c {reads} > {sample}.n' :::: samples.csv
  zlb run --plus --link 'cat {} > {1%_1.fq.gz}.gz' ::: *_1.fq.gz ::: *_2.fq.gz
  cat *.txt | zlb run --pipe -k --block 10M grep disk

Exit codes: 0 all succeeded, 2 wrong option, 5 unreachable, 6 some failed, 130 Ctrl-C.
"""


@click.command("run", cls=RunCommand, epilog=EPILOG, variables="ZLB_RUN")
@click.argument("words", nargs=-1, metavar="[COMMAND] [::: ITEM...]...", type=click.UNPROCESSED)
@shared.option("-a", "--arg-file", heading=ITEMS, metavar="FILE", multiple=True, help="Like :::: FILE.")
@shared.option("-0", "--null", heading=ITEMS, is_flag=True, help="Items end with NUL, not a newline.")
@shared.option(
    "-d", "--delimiter", heading=ITEMS, type=DelimiterType(), help="Items end with TEXT, such as , or '\\t'."
)
@shared.option("-r", "--no-run-if-empty", heading=ITEMS, is_flag=True, help="Skip blank items.")
@shared.option(
    "-C",
    "--colsep",
    "--col-sep",
    heading=ITEMS,
    metavar="SEP",
    help="Split lines into columns at a character, as in CSV, or at a regular expression.",
)
@shared.option("--header", heading=ITEMS, metavar=":", help="The first line of each list names its columns.")
@shared.option(
    "--link", "--xapply", heading=ITEMS, is_flag=True, help="Pair the lists instead of combining them."
)
@shared.option(
    "-N",
    "-n",
    "--max-replace-args",
    "--max-args",
    "group_size",
    heading=ITEMS,
    type=types.NumberType(0, PIPE_BLOCK_BYTES_MAX),
    help="Give each command N items, as {1}, {2} and so on. With --pipe, N lines.",
)
@shared.option(
    "-L",
    "--max-lines",
    heading=ITEMS,
    type=types.NumberType(1, GROUP_MAX),
    help="With --quote, pass the words of N lines. With --pipe, keep N lines together.",
)
@shared.option(
    "-l",
    "--maxlines",
    "line_count",
    heading=ITEMS,
    type=types.NumberType(0, GROUP_MAX),
    metavar="[N]",
    help="Give each command N lines, or one. A trailing blank continues a line.",
)
@shared.option(
    "--pipe",
    heading=ITEMS,
    is_flag=True,
    help="Cut stdin into blocks of lines, each for one command's stdin.",
)
@shared.option(
    "--block",
    heading=ITEMS,
    type=BlockSizeType(),
    default="1M",
    help="The size of such a block. k is 1000, and K is 1024.",
)
@shared.option(
    "-I", "placeholder", heading=COMMAND, metavar="TEXT", default="{}", help="Stands for the item."
)
@shared.option("--plus", heading=COMMAND, is_flag=True, help="Enable more placeholders; see below.")
@shared.option("--quote", heading=COMMAND, is_flag=True, help="Take each word of the command as it is.")
@shared.option("--shell", heading=COMMAND, metavar="NAME", show_default="bash", help="A POSIX shell to use.")
@shared.option(
    "--env",
    heading=COMMAND,
    metavar="NAME[=VALUE]",
    multiple=True,
    help="Set this variable on every machine, by default to its value here. Repeatable.",
)
@shared.option(
    "--project",
    heading=FILES,
    metavar="[DIR]",
    envvar="ZLB_PROJECT",
    allow_from_autoenv=False,
    help="Run each command in a private copy of this directory, or of DIR above it, and bring its changes back.",
)
@shared.option(
    "--include",
    heading=FILES,
    metavar="PATH",
    multiple=True,
    allow_from_autoenv=False,
    help="Add an outside or left-out directory or file to the project, besides those in ZLB_INCLUDE. Repeatable.",
)
@shared.option(
    "--peer-path",
    heading=FILES,
    metavar="PATH",
    multiple=True,
    allow_from_autoenv=False,
    help="Use each machine's own PATH, like those in ZLB_PEER_PATH. Repeatable.",
)
@shared.option(
    "--conda/--no-conda",
    heading=FILES,
    default=None,
    allow_from_autoenv=False,
    help="Take the active conda or pixi environment along with the project, as ZLB_CONDA=1 does.",
)
@shared.option(
    "--send",
    heading=FILES,
    metavar="PATTERN",
    multiple=True,
    help="A file or directory that the command reads, or a glob; placeholders work. Repeatable.",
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
    "--no-undo",
    heading=FILES,
    is_flag=True,
    help="Keep no former versions of your files for zlb undo. ZLB_UNDO=0 does the same.",
)
@shared.option(
    "--workdir",
    "--wd",
    heading=FILES,
    metavar="DIR",
    help="Run in DIR, on machines that share it. With '...', run anywhere in a temporary directory.",
)
@shared.option(
    "-j",
    "-P",
    "--jobs",
    "--max-procs",
    "jobs",
    heading=LIMITS,
    type=CommandLimitType(),
    default=0,
    show_default="0: all slots",
    help="Run at most N commands at once in the whole grid. +1, -1 and 90% count from local cores.",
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
    "--halt",
    heading=LIMITS,
    metavar="WHEN",
    default="never",
    help="Stop early: now,fail=1 or now,success=1. With soon,fail=10%, running commands finish.",
)
@shared.option(
    "--max-output",
    heading=LIMITS,
    type=types.CountType(),
    metavar="BYTES",
    default=f"{COMMAND_OUTPUT_BYTES_MAX >> 30}Gi",
    help="Kill a command that prints more than this.",
)
@shared.option(
    "--memory",
    heading=LIMITS,
    type=types.CountType(),
    metavar="BYTES",
    help="Memory reservation and limit for each command, such as 2Gi.",
)
@shared.option("--cores", heading=LIMITS, type=types.NumberType(1, SLOTS_MAX), help="Slots for each command.")
@shared.option(
    "--gpus", heading=LIMITS, type=float, metavar="N", help="GPUs for each command, or a share such as 0.25."
)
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
    help="What to do if the checkpoint was written for another command, script or variable.",
)
@shared.option(
    "--label",
    heading=WHERE,
    metavar="NAME",
    multiple=True,
    help="Run only on machines with this label or host name; with 'A|B', either. Repeatable.",
)
@shared.option(
    "--detach",
    heading=WHERE,
    is_flag=True,
    help="Run in the background, print the job id, and exit. zlb wait collects the output and the files.",
)
@shared.option(
    "--keeper",
    heading=WHERE,
    metavar="NAME",
    help="The machine that keeps a detached run. By default the one that is most likely to stay on.",
)
@shared.option(
    "--standby/--no-standby",
    heading=WHERE,
    default=None,
    allow_from_autoenv=False,
    help="Let a second machine continue a detached run if its keeper is lost, as ZLB_STANDBY=1 does.",
)
@shared.option(
    "--name", heading=WHERE, metavar="TEXT", help="A name that the job commands accept in place of the id."
)
@shared.option("--local", heading=WHERE, is_flag=True, help="Run on this machine, even if it is in a grid.")
@shared.peer_option(WHERE, "A peer to run on; the others are discovered. Repeatable.")
@shared.tracker_option(WHERE, "A tracker whose peers to run on; repeatable.")
@shared.engine_option(WHERE)
@shared.keys_option(WHERE)
@shared.option(
    "--wait",
    heading=WHERE,
    type=WaitType(),
    show_default="30s; with --checkpoint, forever",
    help="How long to wait when all peers are gone.",
)
@shared.option(
    "--volunteers",
    heading=WHERE,
    is_flag=True,
    help="Also run on the grid's untrusted machines, which see the command and its files.",
)
@shared.option(
    "--verify",
    heading=WHERE,
    metavar="HOW",
    help="With quorum:N, N machines must agree on output and files; spot:0.05 repeats 5 % on trusted ones.",
)
@shared.option("-k", "--keep-order", heading=OUTPUT, is_flag=True, help="Print in the order of the items.")
@shared.option("--tag", heading=OUTPUT, is_flag=True, help="Begin each line with its item and a tab.")
@shared.option("--tagstring", heading=OUTPUT, metavar="TEXT", help="The same with TEXT; placeholders work.")
@shared.option(
    "--line-buffer", "--lb", "-u", "--ungroup", heading=OUTPUT, is_flag=True, help="Print lines as they come."
)
@shared.option(
    "--json", heading=OUTPUT, is_flag=True, help="Write one JSON object per item, with its output."
)
@shared.option(
    "--joblog",
    heading=OUTPUT,
    metavar="FILE",
    help="Log each item's host, times and exit code. +FILE appends.",
)
@shared.option(
    "-t", "--verbose", heading=OUTPUT, is_flag=True, help="Print each command on stderr, with its output."
)
@shared.option("-v", "--echo", heading=OUTPUT, is_flag=True, help="The same, on stdout.")
@shared.option(
    "--dry-run",
    "--dryrun",
    heading=OUTPUT,
    is_flag=True,
    help="Only print the commands that would run, and list the project.",
)
@shared.option(
    "-q", "--quiet", heading=OUTPUT, is_flag=True, help="Show no progress and no summary of successes."
)
@shared.option(*DEFAULT_BEHAVIOUR, is_flag=True, hidden=True, expose_value=False, help="The default.")
@click.pass_context
def run(ctx: click.Context, /, **flags: Any) -> None:
    """Run a command once for each item, on this machine or the grid.

    The command runs in bash, and its options follow GNU parallel. It gets items as text, never as shell syntax.

    With --project it runs on any machine, in a copy of this directory. Otherwise, a command that names a path here
    runs only on machines that share this directory. With --send or --return it runs on any machine, in a directory
    that has only the files sent. Other commands run anywhere, in an empty directory.
    """
    early_worker = _start_early_worker(flags)  # before the imports below
    from zlb.cli.output.run_report import RunReport

    target = _choose_target(ctx) if flags["engine"] else None  # now, to refuse the options that it excludes
    if target and target.engine is None:
        ctx.params["engine"] = None  # another option has overridden ZLB_ENGINE
    request = read_run(ctx)
    if flags["checkpoint"] and not flags["dry_run"]:
        from zlb.maps.checkpoint.before_resuming import prepare_to_resume

        prepare_to_resume(shared.chosen_state_dir(), flags["checkpoint"], request.list_labels)
    scan_project(ctx, request)
    report = RunReport(ctx, request.describe(flags["json"]), flags["quiet"])
    with _explain_change(flags["checkpoint"]):
        if flags["dry_run"]:
            _show_commands(request, report)
        elif flags["detach"]:
            _detach(ctx, _choose_target(ctx), request)
        else:
            ctx.exit(_run_items(ctx, target or _choose_target(ctx), request, report, early_worker))


def _start_early_worker(flags: dict[str, Any]) -> EarlyWorker | None:
    """Return None unless the commands are going to run on this machine alone."""
    from zlb.calls.packing.resources import cores_here
    from zlb.calls.pool.worker_launch import EarlyWorker
    from zlb.membership.grid_target import may_find_grid

    if any(flags[name] for name in ("dry_run", "detach", "engine", "peer", "tracker")):
        return None
    if not flags["local"] and may_find_grid(shared.chosen_state_dir()):
        return None
    return EarlyWorker(flags["jobs"].commands or cores_here(), ("zlb.commands.execution",))


def _show_commands(request: CommandRun, report: RunReport) -> None:
    from zlb.calls.packing.resources import cores_here
    from zlb.membership.grid_target import GridTarget

    slots = request.options.jobs or cores_here()
    if request.options.checkpoint is None:
        report.show_commands(enumerate(request.items, 1), slots)
        return
    with _open_job(GridTarget(shared.chosen_state_dir(), 1, is_named=True), request) as commands:
        report.show_commands(commands.list_unfinished(), slots)


def _detach(ctx: click.Context, target: GridTarget, request: CommandRun) -> None:
    from zlb.calls.runners import upload_progress
    from zlb.jobs.submitter.start_report import JobStart

    flags = ctx.params
    upload_progress.log.disabled = flags["quiet"]
    with _interrupt_on_signals(), _open_job(target, request) as commands:
        submission = commands.detach(flags["keeper"], flags["json"], flags["standby"])
    job = submission.folder.job
    keeper = submission.keeper
    fields = {"event": "submitted", "job": job, "keeper": keeper.host}
    if keeper.holders:
        fields["standby"] = keeper.holders[1].host
    click.echo(shared.as_json(fields) if flags["json"] else job)
    start = submission.follow_start()
    if flags["quiet"]:
        return
    where = f"is kept by {keeper.describe()}" if keeper.node else "runs in the background on this machine"
    if start in (JobStart.ENDED, JobStart.FAILED) and not keeper.node:
        where = "has already ended"
    shared.complain(ctx, f"{job} {where}: zlb status {job} shows it, and zlb wait {job} collects it")
    if flags["joblog"]:
        shared.complain(ctx, f"zlb wait also writes {flags['joblog']}")
    if start is JobStart.FAILED:
        return
    if start is JobStart.ENDED or (keeper.node and start is JobStart.STARTED):
        shared.complain(ctx, "this machine may be switched off")
    elif not keeper.node:
        shared.complain(ctx, "this machine must stay on until the job has ended")
    elif start is JobStart.QUEUED:
        shared.complain(ctx, "its keeper starts it without this machine, but a mistake in it shows only then")
    elif start is JobStart.ONLY_HERE:
        shared.complain(ctx, "keep this machine on, unless you know that another one can run the items")
    else:
        shared.complain(ctx, f"do not leave before zlb status {job} shows an item running")


def _run_items(
    ctx: click.Context,
    target: GridTarget,
    request: CommandRun,
    report: RunReport,
    early_worker: EarlyWorker | None,
) -> ExitCode:
    from zlb.core.grid_errors import JobFailed

    report.open_job_log(os.fspath(request.options.checkpoint or ""))
    engine = None
    if target.engine is not None:
        from zlb.cli.options.engine import connect_quietly

        with _interrupt_on_signals():
            engine = connect_quietly(ctx)
    commands = _open_job(target._replace(engine=engine), request, early_worker)
    try:
        with (
            _interrupt_on_signals(),
            commands,
            closing(commands.list_outcomes(not ctx.params["quiet"])) as outcomes,
        ):
            for item, outcome in report.select(outcomes, operator.length_hint(request.items)):
                if engine and engine.failure and isinstance(outcome.error, JobFailed):
                    report.failure = engine.failure  # all other items would fail in the same way
                    break
                report.add(item, outcome, commands.spool)
    except KeyboardInterrupt:
        report.job = commands.job_id
        report.finish(commands.attempts.repeated, commands.attempts.lost_ns, is_interrupted=True)
        raise
    except JobFailed as error:  # this machine's disk is full, or the run was cancelled
        report.failure = error
    report.has_halted = commands.has_halted
    report.job = commands.job_id
    return report.finish(commands.attempts.repeated, commands.attempts.lost_ns, is_interrupted=False)


def _open_job(target: GridTarget, request: CommandRun, early_worker: EarlyWorker | None = None) -> CommandJob:
    from zlb.api.command_job import CommandJob
    from zlb.cli.output.run_report import write_bytes

    try:
        name = click.get_current_context().params["name"] or ""
        return CommandJob(
            target, request, write_bytes if request.options.is_live else None, name, early_worker
        )
    except ValueError as error:
        raise click.UsageError(str(error)) from None


@contextmanager
def _explain_change(checkpoint: Path | None) -> Iterator[None]:
    try:
        yield
    except ZlbError as error:
        from zlb.calls.program.submitter.digests import FUNCTION
        from zlb.maps.checkpoint.code_versions import CodeChanged

        if not isinstance(error, CodeChanged):
            raise
        parts = ["the command"] if FUNCTION in error.parts else error.parts
        raise ZlbError(
            f"the checkpoint {checkpoint} was written before a change to {', '.join(parts)}: "
            "pass --if-changed restart to start afresh, or --if-changed reuse to keep the finished items",
            ExitCode.USAGE,
        ) from None


def _choose_target(ctx: click.Context) -> GridTarget:
    from zlb.cli.options.reachable_peers import select_target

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
    if flags["jobs"].is_relative and _has_other_machines(target):
        limit = f"-j counts this machine's cores, so the whole grid runs {flags['jobs'].commands} at once"
        shared.complain(ctx, f"warning: {limit}: leave it out to use all slots")
    return target


def _has_other_machines(target: GridTarget) -> bool:
    from zlb.membership.grid_target import find_target

    if not target.is_named:
        target = find_target((), target.state_dir, 0)
    return bool(target.endpoints or target.engine)


@contextmanager
def _interrupt_on_signals() -> Iterator[None]:
    """Let `kill` and a closed terminal stop the commands, and complete the checkpoint, as Ctrl-C does."""
    former = {number: signal.signal(number, signal.default_int_handler) for number in list_stop_signals()}
    try:
        yield
    finally:
        for number, handler in former.items():
            signal.signal(number, handler)
