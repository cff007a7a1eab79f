"""Finds the machines of a stored job, and sends them its calls with the rights of its submitter."""

import logging
import math
import os
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from msgspec.structs import replace

from zlb.calls.client.call_queue import CallQueue, Runner
from zlb.calls.client.lifecycle import CallSpec
from zlb.calls.packing.call_batch import NextBatch, OnOutput
from zlb.calls.packing.log_lines import LogReader, ReceivedRecord
from zlb.calls.packing.resources import cores_here
from zlb.calls.pool.submitter_environment import SubmitterEnvironment
from zlb.calls.program.submitter.worker_reports import KeeperReports
from zlb.calls.runners.local_runner import LocalRunner
from zlb.calls.runners.run_records import end_earlier_runs
from zlb.commands.endings import COMMANDS
from zlb.core.grid_errors import Refused, Unreachable
from zlb.core.humanize import clip
from zlb.core.ids import Endpoint
from zlb.core.job_phase import Waiting
from zlb.core.job_summary import JobSummary
from zlb.core.timers import Backoff
from zlb.jobs.stored.file_names import BLAKE3_FORMAT
from zlb.jobs.stored.map_files import MapReader
from zlb.kernels import long_integers
from zlb.maps.work_kind import FUNCTIONS
from zlb.membership.bans import read_bans
from zlb.membership.grid_target import find_grid_peers
from zlb.wire.call_messages import RunOrder
from zlb.wire.capabilities import CURRENT
from zlb.wire.job_grant import JobGrant
from zlb.workspace.notices import CHANGED_ON_PEER

if TYPE_CHECKING:
    from zlb.calls.pool.worker_launch import EarlyWorker
    from zlb.calls.runners.software_answers import FindSoftware

RECONNECT_S_MIN = 2.0
RECONNECT_S_MAX = 16.0
KINDS = {kind.name: kind for kind in (FUNCTIONS, COMMANDS)}

log = logging.getLogger("zlb")


class Supervisor(NamedTuple):
    """What the calls need of the job that they belong to. Any thread may call these."""

    state_dir: Path
    environment: str
    """See `RunOpen.environment`."""
    read_grant: Callable[[], JobGrant | None]
    is_cancelled: Callable[[], bool]
    follow_order: Callable[[RunOrder], None]
    write_summary: Callable[[JobSummary], None]
    """For the time before there is a peer."""
    on_replaced: Callable[[], None]
    """See `WorkerGroup.on_replaced`."""
    on_moved: Callable[[], None]
    """See `Delegation`."""
    early_worker: EarlyWorker | None = None


class CancelledEarly(Exception):
    """The job was cancelled while it waited for its first peer."""


class JobMachines:
    """The machines of the job in `folder`, and the `queue` of their calls. See `Delegation` for `is_resumed`."""

    def __init__(
        self,
        folder: Path,
        reader: MapReader,
        store_format: int,
        summary: JobSummary,
        supervisor: Supervisor,
        is_resumed: bool,
    ) -> None:
        self._folder = folder
        self._reader = reader
        self._rules = reader.plan.rules
        self._splits_files = store_format >= BLAKE3_FORMAT
        self._summary = summary
        self._kind = KINDS[summary.kind]
        self._supervisor = supervisor
        self._is_resumed = is_resumed
        self.queue = CallQueue(self._start_runner, None)
        self.queue.tallies.script = summary.script
        if self._rules.early_settings:
            self.queue.reports = KeeperReports(self._rules.report_address, self._rules.early_settings)

    def connect(self) -> None:
        """Wait for a first peer. Raise `CancelledEarly`."""
        end_earlier_runs(self._supervisor.state_dir, self._summary.job)
        self.queue.add_subject(self._summary.job)

    def read_spec(self) -> CallSpec:
        """Return the job's function, with its check. Its calls wait for peers without limit, unless it has set one."""
        spec = self._reader.read_spec()
        self.queue.open_output_writer()
        check = self._rules.check_rule.open_check(self.queue)
        wait = math.inf if spec.options.wait is None else spec.options.wait
        return spec._replace(options=spec.options._replace(check=check, wait=wait))

    def start_local_runner(
        self, slots: int, feed: NextBatch, shares_cores: bool, is_at_home: bool
    ) -> LocalRunner:
        return LocalRunner(
            slots,
            feed,
            _keep_warnings,
            shares_cores=shares_cores,
            is_at_home=is_at_home,
            early_worker=self._supervisor.early_worker,
            needed_python=self._reader.plan.python if self._kind.has_user_objects else "",
            on_replaced=self._supervisor.on_replaced,
            find_software=self._open_software(),
            submitter=self._find_other_submitter(),
        )

    def _find_other_submitter(self) -> SubmitterEnvironment | None:
        """Return the submitter's environment if this runner does not have it, because its zlb is too old."""
        stored = SubmitterEnvironment.read(self._supervisor.state_dir / self._supervisor.environment)
        if stored is None or stored.explain_missing(needs_zlb=True) or stored.find_python() == sys.executable:
            return None
        # If Python's library has moved since, the interpreter finds it. Calls bring the program's `sys.path` anyway.
        has_library = any(os.path.exists(os.path.join(folder, b"os.py")) for folder in stored.path)
        return stored if has_library else replace(stored, path=[])

    def _start_runner(self, feed: NextBatch, _on_output: OnOutput) -> Runner:
        """What calls print is in the journal."""
        if self._rules.endpoints == ():
            slots = self._rules.workers_max or cores_here()
            return self.start_local_runner(slots, feed, shares_cores=True, is_at_home=True)
        pauses = Backoff(RECONNECT_S_MIN, RECONNECT_S_MAX)
        while not self._supervisor.is_cancelled():
            try:
                return self._connect(feed)
            except (Refused, Unreachable) as error:
                waiting = Waiting("machine", clip(f"it is waiting for peers: {error}"))
                self._supervisor.write_summary(self._summary.in_phase(waiting))
                time.sleep(pauses.take())
        raise CancelledEarly

    def _open_software(self) -> FindSoftware | None:
        if not self._reader.plan.carries_software:
            return None
        from zlb.jobs.stored.carried_software import CarriedSoftware

        return CarriedSoftware(self._reader.plan, self._reader.open_blob).find

    def _connect(self, feed: NextBatch) -> Runner:
        from zlb.calls.runners.peer_options import Delegation, PeerRunOptions
        from zlb.calls.runners.peer_runner import PeerRunner

        rules = self._rules
        supervisor = self._supervisor
        endpoints = tuple(map(Endpoint, rules.endpoints or ())) or find_grid_peers(supervisor.state_dir)
        banned = frozenset([*rules.banned, *read_bans(self._folder)])
        python = self._reader.plan.python or CURRENT.python
        options = PeerRunOptions(
            batches_max=rules.workers_max,
            read_progress=self.queue.tallies.report,
            uses_volunteers=rules.uses_volunteers,
            delegation=Delegation(
                supervisor.read_grant,
                banned,
                self._is_resumed,
                python,
                supervisor.environment,
                self._splits_files,
                supervisor.on_moved,
            ),
            follow_order=supervisor.follow_order,
            has_project=bool(self._reader.plan.options.project_root),
            takes_any_python=not self._kind.has_user_objects,
            find_software=self._open_software(),
            has_own_python=self._reader.plan.setup.has_own_python,
        )
        return PeerRunner(endpoints, supervisor.state_dir, feed, _keep_warnings, options)


def _keep_warnings(stream: int, data: bytes) -> None:
    """Nobody watches a detached job's output, so the rest of it is dropped."""
    for line in data.decode(errors="replace").splitlines():
        if CHANGED_ON_PEER in line:
            log.warning("%s", line.removeprefix("zlb: "))
    if long_integers.log.name.encode() in data:  # a held search tells a slow worker from a hung one by these
        for part in LogReader().split(data):
            if isinstance(part, ReceivedRecord) and part.record.name == long_integers.log.name:
                long_integers.log.handle(part.record)
