"""Makes the user's Snakemake create the conda environments, which then follow the jobs.

Without a shared disk, Snakemake leaves deployment to each job. It then creates nothing for local rules, and does not
record which environment has made an output. So zlb has it plan the environments as it does for a shared disk. That
happens before the executor exists.
"""

import os
from typing import Any

from snakemake_interface_common.exceptions import WorkflowError
from snakemake_interface_executor_plugins.settings import DeploymentMethod, SharedFSUsage

from zlb.workflows.checked_snakemake import list_members
from zlb.workflows.remote_job import RuleEnvironments


def plan_environments_here(plugin_settings: object) -> None:
    """This affects only workflows whose executor has these settings."""
    from snakemake.dag import DAG

    plan = DAG.update_conda_envs

    def plan_all(dag: Any) -> None:
        plugin = dag.workflow.executor_plugin
        if plugin is None or plugin.common_settings is not plugin_settings or not _uses_conda(dag.workflow):
            plan(dag)
            return
        _refuse_conda_in_containers(dag)
        storage = dag.workflow.storage_settings
        usage = storage.shared_fs_usage
        storage.shared_fs_usage = {*usage, SharedFSUsage.SOFTWARE_DEPLOYMENT}
        try:
            plan(dag)
        finally:
            storage.shared_fs_usage = usage

    DAG.update_conda_envs = plan_all


def _refuse_conda_in_containers(dag: Any) -> None:
    """Such an environment belongs to its image, and could not follow the job."""
    for job in dag.jobs:
        if job.conda_env_spec and job.container_img and not job.is_local:
            raise WorkflowError(
                f"zlb cannot run rule {job.rule.name} in a conda environment inside a container: "
                "use only one of --sdm conda and --sdm apptainer, or set `container: None` in the rule"
            )


def deploy(workflow: Any) -> None:
    """Create all environments, and pull the images of local rules. After a checkpoint, Snakemake does so itself."""
    for job in workflow.dag.needrun_jobs():
        if job.is_local and job.container_img:
            job.container_img.pull()
    if _uses_conda(workflow):
        workflow.dag.create_conda_envs()


def list_prefixes(workflow: Any) -> set[str]:
    """Return the environments that the remaining jobs need on the grid."""
    prefixes = {_find_prefix(workflow, job) for job in workflow.dag.needrun_jobs() if not job.is_local}
    return {*filter(None, prefixes), *_list_global_prefixes(workflow)}


def describe_environments(workflow: Any, job: Any) -> RuleEnvironments:
    prefixes = [_find_prefix(workflow, member) for member in list_members(job)]
    return RuleEnvironments(prefixes, _list_global_prefixes(workflow))


def _list_global_prefixes(workflow: Any) -> list[str]:
    return [injected.env.path for injected in workflow.injected_conda_envs]


def _find_prefix(workflow: Any, job: Any) -> str | None:
    """Return the directory of a single job's environment. Raise `WorkflowError` if this machine lacks it."""
    if not _uses_conda(workflow) or not job.conda_env:
        return None
    environment = job.conda_env
    prefix = _find_named(environment.name) if environment.name else os.path.abspath(environment.address)
    if not prefix or not _is_environment(prefix):
        raise WorkflowError(
            f"rule {job.rule.name} needs the conda environment {environment.address}: "
            "create it on this machine, from where it follows the jobs"
        )
    return prefix


def _find_named(name: str) -> str | None:
    """Search as `conda activate` does."""
    from snakemake.deployment.conda import Conda

    info = Conda().info
    if name in ("base", "root"):
        return str(info["root_prefix"])
    candidates = (os.path.join(directory, name) for directory in info["envs_dirs"])
    return next(filter(_is_environment, candidates), None)


def _is_environment(prefix: str) -> bool:
    return os.path.isdir(os.path.join(prefix, "conda-meta"))


def _uses_conda(workflow: Any) -> bool:
    return DeploymentMethod.CONDA in workflow.deployment_settings.deployment_method
