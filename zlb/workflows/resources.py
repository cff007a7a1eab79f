"""Translates a job's threads and resources into the arguments of `Grid.options`."""

from typing import Any

from snakemake_interface_common.exceptions import WorkflowError

import zlb
from zlb.workflows.checked_snakemake import list_members
from zlb.workspace.warned import warn_once

MB = 1_000_000
SNAKEMAKE_MB = 300
"""Added to `mem_mb`, because the limit also covers the Snakemake that runs the rule."""
GPU_RESOURCES = "gpu", "gpus", "nvidia_gpu"
MEMORY_RESOURCES = "mem", "mem_mb", "mem_mib"


def apply_resources(grid: zlb.Grid, job: Any, cores_max: int) -> zlb.Grid:
    """Return the view of the grid for a job. A request for memory is reduced to fit, like one for threads."""
    options = choose_options(job, cores_max)
    view = grid.options(**options)
    if "memory" not in options:
        return view
    memory = view.fit_memory(options["memory"])
    if memory < options["memory"]:
        warn_once(
            f"memory of {job.name}",
            f"{job.name} asks for mem_mb={job.resources.get('mem_mb')}, but gets {memory // MB} MB, "
            "which is all that the largest suitable machine has",
        )
    return view.options(memory=memory)


def choose_options(job: Any, cores_max: int) -> dict[str, Any]:
    """Raise `WorkflowError` for a resource that is not a number."""
    options: dict[str, Any] = {"cores": max(1, min(job.threads, cores_max))}
    memory_mb = _read_number(job, "mem_mb")
    if memory_mb and all(_states_memory(member.rule) for member in list_members(job)):
        options["memory"] = int((memory_mb + SNAKEMAKE_MB) * MB)
    if minutes := _read_number(job, "runtime"):
        options["timeout"] = minutes * 60
    if gpus := max(_read_number(job, name) for name in GPU_RESOURCES):
        options["gpus"] = gpus
    if label := job.resources.get("zlb_label"):
        options["labels"] = str(label)
    return options


def _read_number(job: Any, name: str) -> float:
    value = job.resources.get(name) or 0
    try:
        return float(value)
    except ValueError:
        raise WorkflowError(f"the resource {name} must be a number, not {value!r}") from None


def _states_memory(rule: Any) -> bool:
    """Snakemake's own default is an estimate from the size of the input. A job must not be killed for exceeding it."""
    estimates = rule.resources.DEFAULTS["full"].values()
    return any(
        name in MEMORY_RESOURCES and resource.raw not in estimates
        for name, resource in rule.resources.items()
    )
