"""Submits a workflow's jobs, and adds outside directories to its project when a job needs them.

An outside product always needs its directory. An outside input does only once a peer has reported that it lacks the
file, because data on a shared disk must not be sent. A `zlb.Grid` keeps its project, so a larger one takes a new grid.
So does a conda environment that only a checkpoint reveals.
"""

import os
import threading
from collections.abc import Collection, Iterable
from functools import cached_property
from typing import Any

import zlb
from zlb.workflows.checked_snakemake import list_members
from zlb.workflows.deployment import list_prefixes
from zlb.workflows.job_files import WorkflowFiles
from zlb.workflows.outside_parts import choose_for_input, create_for_product
from zlb.workflows.remote_job import RuleCall, RuleFunction, RuleResult
from zlb.workflows.resources import apply_resources
from zlb.workspace.project.definition import add_conda_prefixes


class WorkflowGrid:
    """The grid and the files of one workflow. Snakemake's scheduler submits, and its status thread submits again."""

    def __init__(self, workflow: Any, variables: dict[str, str]) -> None:
        self._workflow = workflow
        self._variables = variables
        self._lock = threading.RLock()
        self._included: set[str] = set()
        self._prefixes = list_prefixes(workflow)
        self._files = WorkflowFiles(workflow)
        self._grids = [self._open_grid()]
        """The last one takes new jobs. The others finish theirs."""
        self.root = self._files.root

    @cached_property
    def cores(self) -> int:
        """The slots of the largest machine, or `--cores`."""
        grid = self._grids[-1]
        slots = max((peer.slots for peer in grid.peers()), default=0) or grid.count_slots()
        return min(slots, self._workflow.resource_settings.cores or slots)

    def update(self) -> None:
        with self._lock:
            self._files.update()

    def include_products(self, job: Any) -> None:
        """Raise `WorkflowError` if the job writes a file that cannot be returned."""
        with self._lock:
            if any(map(self._files.list_outside_products, list_members(job))):
                self._include(
                    create_for_product(file, other.rule, self.root)
                    for other in self._list_similar(job)
                    for file in self._files.list_outside_products(other)
                )

    def include_inputs(self, job: Any, lacking: Collection[str]) -> None:
        """Include the inputs that a peer lacks, and those of similar jobs, except in directories that it has."""
        with self._lock:
            parts = self._choose_input_parts(list_members(job))
            if needed := {parts[file] for file in lacking if file in parts}:
                similar = self._choose_input_parts(self._list_similar(job))
                self._include(needed | ({*similar.values()} - {*parts.values()}))

    def include_environments(self, prefixes: set[str]) -> None:
        with self._lock:
            if not prefixes <= self._prefixes:
                self._prefixes |= list_prefixes(self._workflow)
                self._replace_grid(self._included)

    def submit(self, job: Any, call: RuleCall) -> zlb.Future[RuleResult]:
        with self._lock:
            view = apply_resources(self._grids[-1], job, self.cores)
            return view.submit(RuleFunction(job.name), call._replace(files=self._files.select(job)))

    def shutdown(self) -> None:
        for grid in self._grids:
            grid.shutdown()

    def _choose_input_parts(self, jobs: Iterable[Any]) -> dict[str, str]:
        return {
            file: choose_for_input(file, job.rule)
            for job in jobs
            for file in filter(os.path.exists, self._files.list_outside_inputs(job))
        }

    def _list_similar(self, job: Any) -> list[Any]:
        """Return all jobs of the same rules, so that the project does not grow for each one."""
        rules = {member.rule.name for member in list_members(job)}
        return [other for other in list(self._workflow.dag.jobs) if other.rule.name in rules]

    def _include(self, paths: Iterable[str]) -> None:
        included = self._included.union(paths)
        if included != self._included:
            self._replace_grid(included)

    def _replace_grid(self, included: set[str]) -> None:
        self._files = WorkflowFiles(self._workflow, sorted(included))
        self._included = included
        self._grids.append(self._open_grid())
        self._grids[-2].shutdown(wait=False)

    def _open_grid(self) -> zlb.Grid:
        add_conda_prefixes(self._files.project, sorted(self._prefixes))
        return zlb.Grid(project=self._files.project, requirements="all", env=self._variables)
