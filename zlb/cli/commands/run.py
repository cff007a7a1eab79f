"""`zlb run`: run a command once per item, on this machine or the grid.

`run_options.py` declares the options, and `run_request.py` turns them into a `CommandRun`. This module chooses where
that runs, and then prints its commands, detaches it, or runs it. Imports are inside functions so that the first worker
process starts while they load.
"""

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
from zlb.cli.options.run_options import RunFlags
from zlb.cli.options.run_request import RunCommand, read_run
from zlb.core.errors import ExitCode, ZlbError
from zlb.drivers.system.signals import list_stop_signals

if TYPE_CHECKING:
    from zlb.api.command_job import CommandJob
    from zlb.calls.pool.worker_launch import EarlyWorker
    from zlb.cli.output.run_report import RunReport
    from zlb.commands.submitter.running import CommandRun
    from zlb.jobs.early_runner import EarlyRunner
    from zlb.membership.grid_target import GridTarget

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
@RunFlags.declare
@click.pass_context
def run(ctx: click.Context, /, **_values: Any) -> None:
    """Run a command once for each item, on this machine or the grid.

    The command runs in bash, and its options follow GNU parallel. It gets items as text, never as shell syntax.

    With --project it runs on any machine, in a copy of this directory. Otherwise, a command that names a path here
    runs only on machines that share this directory. With --send or --return it runs on any machine, in a directory
    that has only the files sent. Other commands run anywhere, in an empty directory.
    """
    flags = RunFlags(ctx)
    early_worker = _start_early_worker(flags)  # before the imports below
    early_runner = _start_early_runner(ctx, flags)
    from zlb.calls.runners import upload_progress
    from zlb.cli.output.run_report import RunReport

    upload_progress.log.disabled = flags.quiet
    # An engine is chosen before the options are read, because that refuses or clears those that it excludes.
    target = _choose_target(ctx) if flags.engine else None
    if target and target.engine is None:
        flags.engine = None  # another option has overridden ZLB_ENGINE
    request = read_run(ctx)
    if flags.checkpoint and not flags.dry_run:
        from zlb.maps.checkpoint.before_resuming import prepare_to_resume

        prepare_to_resume(shared.chosen_state_dir(), flags.checkpoint, request.list_labels)
    _scan_project(request, flags)
    report = RunReport(ctx, request.describe(flags.json), flags.quiet)
    with _explain_change(flags.checkpoint):
        if flags.dry_run:
            _show_commands(request, report)
        elif flags.detach:
            _detach(ctx, _choose_target(ctx), request, early_runner)
        else:
            ctx.exit(_run_items(ctx, target or _choose_target(ctx), request, report, early_worker))


def _count_local_slots(flags: RunFlags) -> int:
    """Return 0 unless the commands are going to run on this machine alone."""
    from zlb.calls.packing.resources import cores_here
    from zlb.membership.grid_target import may_find_grid

    if flags.dry_run or flags.engine or flags.peer or flags.tracker:
        return 0
    if not flags.local and may_find_grid(shared.chosen_state_dir()):
        return 0
    return flags.jobs.commands or cores_here()


def _start_early_worker(flags: RunFlags) -> EarlyWorker | None:
    from zlb.calls.pool.worker_launch import COMMAND_MODULES, EarlyWorker

    slots = 0 if flags.detach else _count_local_slots(flags)
    return EarlyWorker(slots, COMMAND_MODULES) if slots else None


def _start_early_runner(ctx: click.Context, flags: RunFlags) -> EarlyRunner | None:
    """Return None unless this machine may keep a detached job. The runner ends with the command if it is not used."""
    if not flags.detach or flags.dry_run or flags.keeper or flags.standby:
        return None
    from zlb.jobs.early_runner import EarlyRunner

    runner = EarlyRunner(shared.chosen_state_dir(), _count_local_slots(flags))
    return ctx.with_resource(closing(runner))


def _scan_project(run: CommandRun, flags: RunFlags) -> None:
    """Fix what the run sends, before it waits for any machine, and list that for `--dry-run`. Raise `ZlbError`."""
    project = run.plan.project
    if project is None:
        return
    from zlb.workspace.inputs.checkpoint_files import note_checkpoint
    from zlb.workspace.project.description import list_contents

    if run.options.checkpoint:
        note_checkpoint(run.options.checkpoint)
    project.is_quiet = flags.quiet
    project.own_paths = [os.fspath(shared.chosen_state_dir()), os.fsdecode(run.options.job_log)]
    scan = project.freeze()
    if flags.dry_run and not project.is_quiet:
        for line in list_contents(scan):
            click.echo(line, err=True)


def _show_commands(request: CommandRun, report: RunReport) -> None:
    from zlb.calls.packing.resources import cores_here
    from zlb.membership.grid_target import GridTarget

    slots = request.options.jobs or cores_here()
    if request.options.checkpoint is None:
        report.show_commands(enumerate(request.items, 1), slots)
        return
    with _open_job(GridTarget(shared.chosen_state_dir(), 1, is_named=True), request) as commands:
        report.show_commands(commands.list_unfinished(), slots)


def _detach(
    ctx: click.Context, target: GridTarget, request: CommandRun, early_runner: EarlyRunner | None
) -> None:
    """Hand the run to a keeper, print its id, and say whether this machine may be switched off."""
    from zlb.jobs.submitter.start_report import JobStart

    flags = RunFlags(ctx)
    with _interrupt_on_signals(), _open_job(target, request) as commands:
        submission = commands.detach(flags.keeper, flags.json, flags.standby, early_runner)
    job = submission.folder.job
    keeper = submission.keeper
    fields = {"event": "submitted", "job": job, "keeper": keeper.host}
    if keeper.holders:
        fields["standby"] = keeper.holders[1].host
    click.echo(shared.as_json(fields) if flags.json else job)
    start = submission.follow_start()
    if flags.quiet:
        return
    # A keeper without a node is a background process on this machine.
    where = f"is kept by {keeper.describe()}" if keeper.node else "runs in the background on this machine"
    if start in (JobStart.ENDED, JobStart.FAILED) and not keeper.node:
        where = "has already ended"
    shared.complain(ctx, f"{job} {where}: zlb status {job} shows it, and zlb wait {job} collects it")
    if flags.joblog:
        shared.complain(ctx, f"zlb wait also writes {flags.joblog}")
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
            closing(commands.list_outcomes(not RunFlags(ctx).quiet)) as outcomes,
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
        name = RunFlags(click.get_current_context()).name or ""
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
    """Return the machines that the options name, and warn of options that mean less there. It does not connect."""
    from zlb.cli.options.reachable_peers import select_target

    flags = RunFlags(ctx)
    typed = {name for name in ctx.params if ctx.get_parameter_source(name) is ParameterSource.COMMANDLINE}
    is_local = flags.local or os.environ.get("ZLB_LOCAL")
    target = select_target(
        shared.chosen_state_dir(),
        types.ONE_PER_CORE if is_local else None,
        flags.peer,
        flags.tracker,
        typed,
        flags.engine,
    )
    if target.engine is not None:
        from zlb.cli.options.engine import drop_conflicts

        drop_conflicts(ctx, ENGINE_CONFLICTS)
        if flags.memory:
            shared.complain(ctx, "warning: on an engine, --memory limits each command but reserves nothing")
    if flags.jobs.is_relative and _has_other_machines(target):
        limit = f"-j counts this machine's cores, so the whole grid runs {flags.jobs.commands} at once"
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
