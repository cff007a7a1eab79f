"""The plugin that Snakemake finds as `snakemake_executor_plugin_zlb`. `bin/build_backend.py` installs that name.

Every Snakemake beside zlb imports this module, whichever executor it uses, so importing must not fail or be slow.
"""

import logging
import os
from collections.abc import AsyncIterator
from importlib.metadata import version
from typing import Any

from packaging.version import Version
from snakemake_interface_common.exceptions import WorkflowError
from snakemake_interface_executor_plugins.executors.base import SubmittedJobInfo
from snakemake_interface_executor_plugins.executors.remote import RemoteExecutor
from snakemake_interface_executor_plugins.settings import CommonSettings

import zlb
from zlb.core import humanize
from zlb.workflows.checked_snakemake import describe_job, is_plain_file, list_members
from zlb.workflows.deployment import deploy, describe_environments, plan_environments_here
from zlb.workflows.parse_reads import start_recording
from zlb.workflows.remote_job import PYTHON_WORDS, RuleCall, RuleResult
from zlb.workflows.sources import collect_sources, record_sources
from zlb.workflows.workflow_grid import WorkflowGrid

SNAKEMAKE_MIN = "9.27"
SNAKEMAKE_MAJOR_MAX = 9
"""zlb patches Snakemake's internals. `setup.cfg` has the same bound, but not every installation obeys it."""
REFUSALS = WorkflowError, zlb.ZlbError, OSError, ValueError
POLL_S = 0.02
"""Checking a job only reads its future."""

common_settings = CommonSettings(
    non_local_exec=True,
    implies_no_shared_fs=True,
    job_deploy_sources=False,
    pass_envvar_declarations_to_cmd=False,
    auto_deploy_default_storage_provider=False,
)
common_settings.can_transfer_local_files = True  # older versions reject it as an argument
_hook_failures = ["zlb has not seen it parse the Snakefile"]
"""Why the hooks are not in place. That is reported only to those who use this executor."""


def _hook_into_snakemake() -> None:
    """At import, Snakemake's own modules may be half loaded. When the executor is created, it is too late."""
    _hook_failures.clear()
    try:
        record_sources()
        plan_environments_here(common_settings)
    except (ImportError, AttributeError) as error:
        _hook_failures.append(str(error))


start_recording(_hook_into_snakemake)


class Executor(RemoteExecutor):  # type: ignore[misc]
    """Runs each job, or group of jobs, as a call on the grid.

    `check_active_jobs` runs in a thread of the base class, and the other public methods in the scheduler's. A job's
    `aux` has its `call`, the `future` of its latest submission, and the inputs that peers were `lacking`.
    """

    next_seconds_between_status_checks = POLL_S

    def __post_init__(self) -> None:
        self._futures: set[zlb.Future[RuleResult]] = set()
        """The base class's list of active jobs is empty while it checks them."""
        try:
            _check_supported(self.workflow)
            deploy(self.workflow)
            self._grid = WorkflowGrid(self.workflow, self.envvars())
        except REFUSALS as error:
            super().shutdown()  # its thread is running already
            raise WorkflowError(f"zlb: {error}") from None
        self._warnings = logging.StreamHandler()
        self._warnings.setFormatter(logging.Formatter("zlb: %(message)s"))
        logging.getLogger("zlb").addHandler(self._warnings)

    @property
    def cores(self) -> int:
        """Snakemake reduces a rule's threads to this."""
        return self._grid.cores

    def get_python_executable(self) -> str:
        return PYTHON_WORDS

    def get_snakefile(self) -> str:
        snakefile: str = os.path.realpath(self.workflow.main_snakefile)
        return os.path.relpath(snakefile, self.workflow.workdir_init)

    def get_job_args(self, job: Any) -> str:
        arguments: str = super().get_job_args(job)
        if not job.is_group():  # this Snakemake waits even for a temp() output that no job needs
            arguments += " --notemp"
        return arguments

    def additional_general_args(self) -> str:
        arguments = "--quiet rules"
        if self.workflow.overwrite_workdir is not None:
            arguments += " --directory ."
        return arguments

    def run_jobs(self, jobs: list[Any]) -> None:
        self._grid.update()
        super().run_jobs(jobs)

    def run_job(self, job: Any) -> None:
        try:
            info = SubmittedJobInfo(job, aux={"call": self._prepare(job), "lacking": set()})
            self._submit(info)
        except REFUSALS as error:
            raise WorkflowError(f"zlb cannot run {job.name}: {error}") from None
        self.report_job_submission(info)

    def _prepare(self, job: Any) -> RuleCall:
        self._grid.include_products(job)
        expected = [describe_job(member, self._grid.root) for member in list_members(job)]
        for member in list_members(job):  # on a shared disk, the job's own Snakemake does this
            self.workflow.async_run(member.check_protected_output())
            _delete_old_outputs(member, self._grid.root)
            self.workflow.async_run(member.remove_existing_output())
        start = os.path.relpath(self.workflow.workdir_init)
        line = self.format_job_exec(job)
        configs = [zlb.File(path) for path in self.workflow.overwrite_configfiles or ()]
        environments = describe_environments(self.workflow, job)
        self._grid.include_environments(environments.list_prefixes())
        sources = collect_sources(self.workflow, job, self._grid.root)
        return RuleCall(line, start, expected, configs, environments=environments, sources=sources)

    def _submit(self, info: Any) -> None:
        future = info.aux["future"] = self._grid.submit(info.job, info.aux["call"])
        self._futures.add(future)
        future.add_done_callback(self._futures.discard)

    def _submit_with_inputs(self, info: Any, lacking: list[str]) -> bool:
        """Return whether the job runs again, with the outside inputs that its peer lacks. Otherwise it has failed."""
        try:
            if info.aux["lacking"].issuperset(lacking):
                raise WorkflowError(f"its peer cannot get the input {lacking[0]}: name it by a relative path")
            info.aux["lacking"].update(lacking)
            self._grid.include_inputs(info.job, lacking)
            self._submit(info)
        except REFUSALS as error:
            self._report_failure(info, str(error))
            return False
        return True

    async def check_active_jobs(self, active_jobs: list[Any]) -> AsyncIterator[Any]:
        for info in active_jobs:
            future = info.aux["future"]
            if not future.done():
                yield info
            elif future.cancelled():
                continue
            elif error := future.exception():
                self._report_failure(info, error.reason if isinstance(error, zlb.JobFailed) else str(error))
            elif isinstance(future.result(), list):
                if self._submit_with_inputs(info, future.result()):
                    yield info
            elif code := future.result():
                self._report_failure(info, f"exit code {code} on {future.where or 'this machine'}")
            else:
                _touch_outputs(info.job)
                self.report_job_success(info)

    def _report_failure(self, info: Any, reason: str) -> None:
        """The reason is logged separately, because a group's report would omit it."""
        self.logger.error(f"zlb: {info.job.name} has failed: {humanize.shorten(reason)}")
        self.report_job_error(info)

    def cancel_jobs(self, active_jobs: list[Any]) -> None:
        for future in list(self._futures):
            future.cancel()

    def shutdown(self) -> None:
        super().shutdown()  # first, because its thread may submit a job again
        self.cancel_jobs([])  # after an error of the executor, nobody would take their results
        self._grid.shutdown()
        logging.getLogger("zlb").removeHandler(self._warnings)


def _delete_old_outputs(job: Any, root: str) -> None:
    """Delete what Snakemake is about to, so that `zlb undo` can restore it."""
    from zlb.workspace.undo.old_outputs import delete_old_outputs

    files = [file for file in (*job.output, *job.log) if is_plain_file(file) and not file.flags.get("update")]
    delete_old_outputs(root, {os.fspath(file): bool(file.flags.get("directory")) for file in files})


def _touch_outputs(job: Any) -> None:
    """Give the outputs this machine's time, which Snakemake compares with that of the inputs."""
    for member in list_members(job):
        for file in filter(is_plain_file, member.products()):
            if os.path.lexists(file):
                file.touch()


def _check_supported(workflow: Any) -> None:
    """Raise `WorkflowError` for a setting that cannot take effect on a grid."""
    installed = Version(version("snakemake"))
    if installed < Version(SNAKEMAKE_MIN):
        raise WorkflowError(f"--executor zlb needs Snakemake {SNAKEMAKE_MIN} or newer")
    if installed.major > SNAKEMAKE_MAJOR_MAX:
        logging.getLogger("zlb").warning(
            "--executor zlb is untested with Snakemake %s: if jobs fail, install 'snakemake<%d'",
            installed,
            SNAKEMAKE_MAJOR_MAX + 1,
        )
    if _hook_failures:
        raise WorkflowError(f"--executor zlb does not support this version of Snakemake: {_hook_failures[0]}")
    if workflow.remote_execution_settings.immediate_submit:
        raise WorkflowError("cannot use --immediate-submit: Snakemake must run to receive the outputs")
    if workflow.remote_execution_settings.jobscript:
        raise WorkflowError("cannot use --jobscript: use --precommand instead")
    if workflow.workflow_settings.cache is not None:
        raise WorkflowError("cannot use --cache: the peers do not share the cache's directory")
    deployment = workflow.deployment_settings
    uses_containers = any(method.name == "APPTAINER" for method in deployment.deployment_method)
    if uses_containers and not os.path.isabs(deployment.apptainer_prefix or ""):
        raise WorkflowError(
            "each job would pull its image again: give --apptainer-prefix an absolute path outside "
            "the workflow's directory, and install apptainer on the peers"
        )
