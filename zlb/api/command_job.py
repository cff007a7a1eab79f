"""The job of `zlb run`: it runs a `CommandRun` as a `map` whose failures do not end it. It prints nothing itself."""

import logging
import math
import os
import pickle
import shlex
from collections.abc import Callable, Generator, Iterator
from concurrent.futures import CancelledError
from contextlib import closing
from functools import partial
from types import TracebackType
from typing import TYPE_CHECKING

from zlb.api.grid_queues import plan_tracking
from zlb.api.machines import GridMachines
from zlb.calls.client.attempt_log import AttemptLog
from zlb.calls.client.call_queue import CallQueue, Runner
from zlb.calls.client.options import DEFAULT_OPTIONS
from zlb.calls.packing.call_batch import NextBatch, OnOutput
from zlb.calls.packing.resources import cores_here
from zlb.calls.pool.worker_launch import EarlyWorker
from zlb.calls.program.submitter.environment import NamedVariables
from zlb.calls.runners.local_runner import LocalRunner, fits_here
from zlb.commands.endings import COMMANDS
from zlb.commands.line.placeholders import Item
from zlb.commands.submitter.running import CommandRows, CommandRun, label_item
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.humanize import count
from zlb.core.labels import SEPARATOR
from zlb.jobs.attached import AttachedMap
from zlb.jobs.submitter.spare_release import SpareRelease
from zlb.maps.journal import ItemNote
from zlb.maps.plan import MapPlan, MapRequest
from zlb.maps.result_iterator import CallOutcome, list_outcomes
from zlb.membership.grid_target import GridTarget, find_target
from zlb.workspace.outputs.spool import Spool

if TYPE_CHECKING:
    from zlb.commands.submitter.placement import DirectoryRunner
    from zlb.core.job_summary import Attempt
    from zlb.jobs.early_runner import EarlyRunner
    from zlb.jobs.submitter.submission import Submission
    from zlb.maps.checkpoint.map_keys import MapCode

log = logging.getLogger("zlb")


class CommandJob:
    """One `zlb run`, attached or detached. An exception in its `with` block cancels the commands.

    `on_live_output` takes the lines of commands that print as they go. Raises `ValueError`.
    """

    def __init__(
        self,
        target: GridTarget,
        run: CommandRun,
        on_live_output: OnOutput | None = None,
        name: str = "",
        early_worker: EarlyWorker | None = None,
    ) -> None:
        options = run.options
        self._machines = GridMachines(COMMANDS, (), target.state_dir, options.jobs, options.volunteers)
        self._machines.early_worker = early_worker
        self._machines.list_withheld = run.plan.list_withheld
        if target.engine is not None:
            self._machines.use_engine(target.engine)
        variables = NamedVariables(
            has_user_objects=COMMANDS.has_user_objects, has_volunteers=options.volunteers
        )
        track_program = plan_tracking(
            None, (), None, run.plan.packages, run.plan.transfers.common, variables, run.plan.project
        )
        self._calls = CallQueue(self._start_runner, track_program())
        self._run = run
        self._on_live_output = on_live_output
        self._given_target = target
        self._name = name
        self._rows = CommandRows(run, None)
        self._placement: DirectoryRunner | None = None
        self._spares = SpareRelease(lambda: self._find_target().endpoints, target.state_dir)
        self._has_failure = False
        self._last_attempts: dict[int, Attempt] = {}
        """With `--joblog`, the journal's entries for the outcomes that have not been yielded."""
        last_attempts = self._last_attempts if options.job_log else None
        self._map = AttachedMap(self._calls, target.state_dir, name, last_attempts)
        self.spool = Spool(options.checkpoint and f"{options.checkpoint}.output")
        """Has the output that is too large for an outcome."""
        self._options = DEFAULT_OPTIONS.change(
            wait=options.wait,
            timeout=options.timeout,
            memory=options.memory,
            cores=options.cores,
            verify=options.verify,
            gpus=options.gpus,
            labels=options.labels,
        )._replace(tries=options.tries, spool=self.spool, keeps_failed_outputs=True)
        if run.plan.project:
            self._options = self._options._replace(
                project_root=run.plan.project.root, project_parts=run.plan.project.parts.others
            )

    def __enter__(self) -> CommandJob:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        try:
            self._calls.shutdown(wait=True, cancel_waiting=kind is not None, cancel_running=kind is not None)
            self._spares.finish()
        finally:  # also after a second Ctrl-C
            is_disturbed = kind or self._has_failure or self.has_halted or self.attempts.repeated
            if self.job_id and is_disturbed:
                self._rows.spare_trail.report(may_still_run=kind is KeyboardInterrupt)
        self._machines.close()

    @property
    def job_id(self) -> str:
        """Its id, once the run has begun."""
        return self._map.job_id

    @property
    def attempts(self) -> AttemptLog:
        return self._calls.attempts

    @property
    def has_halted(self) -> bool:
        calls = self._map.calls
        return bool(calls and calls.halt and calls.halt.has_halted)

    def list_outcomes(self, shows_progress: bool) -> Generator[tuple[Item, CallOutcome]]:
        """Run the commands, and yield each item as it ends. Raise `ZlbError`."""
        needs_peers = self._needs_peers()
        if needs_peers and self._run.options.checkpoint and self._options.wait is None:
            # Wait as with any checkpoint, but also for a first peer.
            self._options = self._options._replace(wait=math.inf)
        self._calls.count_slots()  # starts the runner, on which the function depends
        try:
            self._options = self._machines.add_check(self._calls, self._options)
        except ValueError as error:
            raise ZlbError(str(error), ExitCode.USAGE) from None
        self._options = self._options._replace(release_spare=self._spares.release)
        if self._placement is not None:
            require_directory = partial(self._placement.require_directory, self._calls, needs_peers)
            self._rows = CommandRows(
                self._run, require_directory, partial(self._can_reach, None), self._placement.path_tokens
            )
        self._choose_shell()
        self._rows.limit_read_ahead(self._calls.count_slots)
        results = self._map.start(self._describe_map(self._rows.pending.__getitem__, shows_progress))
        with closing(results):
            try:
                for outcome in list_outcomes(results):
                    if outcome.error is not None and not self._has_failure:
                        self._has_failure = True
                        self._warn_of_missing_labels()
                    if attempt := self._last_attempts.pop(outcome.number, None):
                        outcome = outcome._replace(attempt=attempt)
                    yield self._rows.take_item(outcome.number), outcome
            except CancelledError:
                if not self.has_halted:
                    raise

    def detach(
        self,
        keeper: str | None,
        prints_json: bool,
        standby: bool | None = None,
        early_runner: EarlyRunner | None = None,
    ) -> Submission:
        """Hand the run to a keeper. Raise `ZlbError`."""
        from zlb.jobs.submitter.submission import Submission

        project = self._run.plan.project
        with Submission(
            self._find_target(),
            keeper,
            COMMANDS.name,
            self._name,
            standby,
            early_runner,
        ) as submission:
            if self._needs_peers():
                submission.require_peers()
            self._choose_shell()
            self._rows = CommandRows(
                self._run,
                None if submission.is_local_only else submission.require_directory,
                partial(self._can_reach, submission),
                submission.path_tokens,
            )
            submission.spare_trail = self._rows.spare_trail
            request = self._describe_map(self._rows.take_item, shows_progress=False)
            rules = self._machines.describe_rules(request)
            scripts = self._run.plan.script_paths + self._run.plan.script_files.sources
            if project:  # its scripts are not read in place
                scripts = [path for path in scripts if not project.has_file(path)]
            submission.submit(request, self._calls.program, rules, self._run.describe(prints_json), scripts)
        if submission.keeper.holders and self._rows.outside_output:
            risk = f"if the keeper and its standby lose each other, both machines may write {self._rows.outside_output}"
            submission.warn(f"{risk} on the shared disk. Outputs are safe in the project, or with --include")
        if self._rows.problem_count:
            items = count(self._rows.problem_count, "item")
            remedy = "zlb retry does not help: correct that, and submit the job again"
            submission.warn(f"{items} cannot run: {self._rows.first_problem}. {remedy}")
        return submission

    def list_unfinished(self) -> Iterator[tuple[int, Item]]:
        """Yield the number, from 1, and the item of each command that the checkpoint lacks. It is not changed."""
        from zlb.jobs.submitter.collected import find_uncollected
        from zlb.maps.checkpoint.map_checkpoint import MapCheckpoint

        options = self._run.options
        assert options.checkpoint is not None
        self._choose_shell()
        code = self._describe_code()
        checkpoint = MapCheckpoint(options.checkpoint, options.if_changed, code, is_read_only=True)
        if job := find_uncollected(self._given_target.state_dir, options.checkpoint):
            log.warning("some of these may be done already: zlb wait %s collects them", job.job)
        try:
            for number, arguments in enumerate(self._rows.open()):
                (stored,) = checkpoint.find(number, [(arguments,)])
                item = self._rows.take_item(number)
                if stored is None:
                    yield number + 1, item
            if self._run.plan.project:
                checkpoint.find(0, [])  # which names its changes
        finally:
            checkpoint.discard()

    def _needs_peers(self) -> bool:
        """Return whether there is a grid, and this machine lacks the labels, GPUs, cores or memory of a command."""
        target = self._find_target()
        has_grid = bool(target.endpoints or target.engine)
        return has_grid and not fits_here(self._options.resources, target.slots)

    def _can_reach(self, submission: Submission | None, directory: str) -> bool:
        """See `CanReach`. Peers are asked only if the commands cannot fall back to this machine or to the keeper."""
        if not self._needs_peers():
            if submission is not None:
                return submission.does_keeper_share(directory)
            if self._options.verify is None and self._find_target().engine is None:
                return True
        self._calls.count_slots()  # starts the runner, which a detached run does not have
        if self._placement is None:  # no peer has answered
            return False
        return self._placement.has_sharing_peer(self._calls, self._options.resources, directory)

    def _warn_of_missing_labels(self) -> None:
        """Name the remedy. Until an item has failed, a peer with the labels may still be found."""
        labels = self._options.labels
        target = self._find_target()
        if not labels or target.engine is not None:
            return
        if not self._calls.explain_misfit(self._options._replace(cores=0, memory=0, gpus=0)):
            return
        flags = " ".join(f"--label {shlex.quote(label)}" for label in labels)
        if target.endpoints:
            peer_flags = " ".join(f"--label {label.partition(SEPARATOR)[0]}" for label in labels)
            remedy = f"Start zlb peer {peer_flags} on one, or pass --wait to wait for it"
            log.warning("no machine that answers matches %s. %s", flags, remedy)
        else:
            log.warning("%s needs a peer, but this run uses only this machine", flags)

    def _choose_shell(self) -> None:
        path = self._run.options.checkpoint
        if path is not None and path.exists():
            from zlb.commands.older.checkpoints import keep_shell

            keep_shell(self._run.plan, path, self._describe_code)

    def _describe_map(self, find_item: Callable[[int], Item], shows_progress: bool) -> MapRequest:
        options = self._run.options
        return MapRequest(
            MapPlan(
                COMMANDS,
                options.jobs,
                options.halt,
                ordered=options.keeps_order,
                progress=shows_progress,
                numbers_slots=self._run.plan.uses_slots,
            ),
            self._rows.make_function(),
            (self._rows.open(),),
            self._options,
            self._describe_code,
            options.checkpoint,
            options.if_changed,
            lambda number, _: _note_item(number, find_item(number)),
            options.keeps_versions,
            self._run.plan.directory if self._run.plan.may_use_directory else "",
        )

    def _describe_code(self) -> MapCode:
        from zlb.maps.checkpoint.map_keys import CommandHooks, MapCode, list_code

        function, parts = self._run.plan.list_code()
        hooks = CommandHooks(
            self._rows.list_keys,
            self._rows.list_own_inputs,
            self._rows.list_common_inputs(),
            self._rows.list_sources(),
            self._calls.program.setup.requirements.splitlines(),
            self._run.plan.transfers.output_patterns,
            self._run.plan.packages.sites if self._run.plan.packages else (),
            self._run.plan.line.is_piped or self._run.plan.line.is_grouped,
        )
        parts = list_code(function, self._options, self._calls.program) | parts
        parts["the files that a wildcard matches"] = list(map(os.fsencode, self._rows.list_matches()))
        return MapCode(parts, self._calls.program, hooks, project=self._run.plan.project)

    def _find_target(self) -> GridTarget:
        """Unlike `max_workers`, -j never makes a grid a local one."""
        if self._machines.target is None:
            target = self._given_target
            if not (target.is_named or target.endpoints):
                target = find_target((), target.state_dir, 0)
            self._machines.target = target._replace(slots=self._machines.limit or cores_here())
        return self._machines.target

    def _start_runner(self, feed: NextBatch, on_output: OnOutput) -> Runner:
        on_output = self._show_live_output if self._on_live_output else on_output
        target = self._find_target()
        if not (target.endpoints or target.engine):
            return self._machines.start_runner(self._calls, self._options.wait, feed, on_output)
        from zlb.commands.submitter.placement import DirectoryRunner

        def start_local(local_feed: NextBatch) -> Runner:
            return LocalRunner(self._machines.limit or cores_here(), local_feed, on_output)

        def start_remote(remote_feed: NextBatch) -> Runner:
            return self._machines.start_runner(self._calls, self._options.wait, remote_feed, on_output)

        may_run_here = self._options.verify is None and not self._needs_peers()
        limit = self._machines.limit
        placement = DirectoryRunner(feed, start_remote, start_local if may_run_here else None, limit)
        if isinstance(placement.remote, LocalRunner):  # no peer has answered
            return placement.remote
        self._placement = placement
        return placement

    def _show_live_output(self, stream: int, data: bytes) -> None:
        assert self._on_live_output is not None
        try:
            self._on_live_output(stream, data)
        except OSError as error:  # such as a closed pipe, which ends the run
            calls = self._map.calls
            if calls is not None and not calls.is_cancelled:
                calls.abort(error)


def _note_item(number: int, item: Item) -> ItemNote:
    return ItemNote(number, label_item(item), pickle.dumps(item, 5))
