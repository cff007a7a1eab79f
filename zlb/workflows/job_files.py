"""Decides which files a job gets.

The *data* of a workflow is what its jobs declare as input, output, log or benchmark. It is left out of the project, and
each job gets its own. All other files in the directory, and those that the Snakefile has read, go to every job.

Programs also read small files that their rule does not declare, and may skip one that they cannot open. So small data
that no job produces stays in the project, and a job gets the small finished files beside its inputs.

The directories in `$ZLB_INCLUDE` follow the same rules. From one that zlb includes by itself, only data is sent.

Paths are absolute here, and relative to the working directory in a `RuleFiles`.
"""

import os
import stat
import sys
from collections.abc import Container, Iterable, Iterator
from pathlib import PurePath
from typing import Any

from snakemake_interface_common.exceptions import WorkflowError

import zlb
from zlb.core import limits
from zlb.workflows.checked_snakemake import is_plain_file, list_members
from zlb.workflows.parse_reads import opened_paths
from zlb.workflows.remote_job import STATE_DIRECTORY, RuleFiles, list_files, sign_tree
from zlb.workspace.moved_in.watch import resolve_parent
from zlb.workspace.project.definition import find_parts
from zlb.workspace.warned import warn_on_stderr

START_DIRECTORY = os.getcwd()
"""Snakemake imports its plugins before it obeys `--directory`."""
TOO_MANY = "the workflow has so many small files that some, such as %s, go only to the jobs that declare them as input"


class WorkflowFiles:
    """The files of one workflow. Raises `WorkflowError` if no directory can be its project."""

    def __init__(self, workflow: Any, included: Iterable[str] = ()) -> None:
        self._dag = workflow.dag
        self.root = _choose_root(workflow)
        self.project = zlb.Project(self.root, ignore=self.is_left_out, include=included)
        self._parts = find_parts(self.project)
        self._chosen_parts = find_parts(zlb.Project(self.root))
        """Those that the user has named."""
        self._ways: set[str] = set()
        """The directories and links through which rules name the data in the other parts."""
        self._common = set(map(self._place, opened_paths))
        outside = (path for path in self._common if not self._is_chosen(path))
        self._parsed = {path: sign_tree(path) for path in filter(_is_users, outside)}
        self._known_inputs: dict[object, object] = {}
        """By job. Snakemake replaces a job's inputs once a checkpoint has run."""
        self._data: set[str] = set()
        self._products: dict[object, set[str]] = {}
        """By job: its outputs, logs and benchmark."""
        self._unfinished: set[str] = set()
        """The products of the jobs that have yet to succeed. Those that exist are outdated or incomplete."""
        self._small_sources: set[str] = set()
        """The data that stays in the project."""
        self._links: set[str] = set()
        """Links through which data lies outside the project. A job has directories in their place."""
        self._neighbours: list[str] = []
        """The files beside outside data, in the directories `_listed`. A glob must not miss them in silence."""
        self._listed: set[str] = set()
        self._sizes: dict[str, int] = {}
        """Of the data and its neighbours that existed at the last `update`."""
        self._small_by_folder: dict[str, set[str]] = {}
        """The small ones among them, by the directory that holds them or their `directory()`."""
        self.update()

    def update(self) -> None:
        """Take in the jobs that checkpoints have added, and the files that jobs have written."""
        self._unfinished = set()
        for job in list(self._dag.jobs):
            if self._known_inputs.get(job) is not job.input:
                self._known_inputs[job] = job.input
                self._products[job] = self._locate(job.products())
                for file in filter(is_plain_file, [*job.input, *job.products()]):
                    self._add_data(file)
            if self._is_unfinished(job):
                self._unfinished |= self._products[job]
        self._measure()
        products = set().union(*self._products.values())
        small = set().union(*self._small_by_folder.values())
        sources = (file for file in small if not _is_among(file, products))
        self._small_sources = self._limit(file for file in sources if self._is_chosen(os.path.realpath(file)))

    def _is_unfinished(self, job: Any) -> bool:
        return self._dag.needrun(job) and not self._dag.finished(job)

    def _measure(self) -> None:
        self._sizes = {}
        self._small_by_folder = {}
        for path in (*self._data, *self._neighbours):
            for file, status in list_files(path):
                self._sizes[file] = status.st_size
                if stat.S_ISREG(status.st_mode) and status.st_size <= limits.WORKFLOW_SMALL_FILE_BYTES_MAX:
                    for folder in (os.path.dirname(path), os.path.dirname(file)):
                        self._small_by_folder.setdefault(folder, set()).add(file)

    def _limit(self, files: Iterable[str]) -> set[str]:
        """Return as many of these undeclared files as a job may get, beginning with the smallest."""
        chosen: set[str] = set()
        total = 0
        for size, file in sorted((self._sizes[file], file) for file in files):
            total += size
            if total > limits.WORKFLOW_SMALL_BYTES_MAX or len(chosen) == limits.WORKFLOW_SMALL_FILES_MAX:
                warn_on_stderr(TOO_MANY, TOO_MANY % os.path.relpath(file))
                break
            chosen.add(file)
        return chosen

    def _add_data(self, file: str) -> None:
        path = self._place(file)
        if path in self._data or not self._contains(path):
            return
        self._data.add(path)
        if not self._is_chosen(path) and path not in self._parts.paths:
            self._ways.update(map(resolve_parent, _list_parents(os.path.abspath(file))))
            self._add_neighbours(os.path.dirname(path))
        for parent in filter(self._contains, _list_parents(path)):
            if os.path.islink(parent) and not self._contains(os.path.realpath(parent)):
                self._links.add(parent)
                self._add_neighbours(os.path.dirname(path))

    def _add_neighbours(self, folder: str) -> None:
        if folder not in self._listed and os.path.isdir(folder):
            self._listed.add(folder)
            self._neighbours += [entry.path for entry in os.scandir(folder) if entry.is_file()]

    def is_left_out(self, name: str) -> bool:
        """Serves as the project's `ignore`."""
        path = os.path.normpath(os.path.join(self.root, name))
        if not self._is_chosen(path):
            return path in self._links or path not in self._ways
        if name.endswith("/"):
            return PurePath(name).name == STATE_DIRECTORY
        is_for_all = path in self._common or path in self._small_sources
        return path in self._links or (not is_for_all and _is_among(path, self._data))

    def list_outside_inputs(self, job: Any) -> list[str]:
        """Return the files that a single job needs and that are in no part, as the rules spell them."""
        files = filter(is_plain_file, self._list_needed(job))
        return [str(file) for file in files if not self._contains(self._place(file))]

    def list_outside_products(self, job: Any) -> list[str]:
        """Return the files that a single job writes, and that could not come back."""
        files = filter(is_plain_file, job.products())
        return [
            str(file) for file in files if not self._parts.contains(os.path.dirname(os.path.abspath(file)))
        ]

    def select(self, job: Any) -> RuleFiles:
        """Return the files of a job whose old outputs have been removed. Raise `OSError`."""
        products = self._locate(file for member in list_members(job) for file in member.products())
        needed = self._locate(file for member in list_members(job) for file in self._list_needed(member))
        needed |= products  # only those flagged with update() still exist
        needed |= {path for path in self._common if _is_among(path, self._links)}
        needed |= self._parsed.keys()  # an included directory hides the peer's own
        needed |= self._limit(self._list_small_beside(job, needed))
        existing = sorted(filter(os.path.exists, needed))
        outside = (file for member in list_members(job) for file in self.list_outside_inputs(member))
        return RuleFiles(
            inputs=[
                zlb.File(os.path.relpath(path), writable=path in products)
                for path in existing
                if self._contains(path) and not self._is_included_file(path)
            ],
            outside={file: sign_tree(file) for file in filter(os.path.exists, outside)},
            withheld={
                os.path.relpath(path): size
                for path, size in self._sizes.items()
                if not _is_among(path, needed)
            },
            parsed=self._parsed,
        )

    def _list_small_beside(self, job: Any, needed: set[str]) -> Iterator[str]:
        """Yield the small, finished files beside the job's inputs that it would not get otherwise."""
        inputs = self._locate(file for member in list_members(job) for file in member.input)
        folders = set(map(os.path.dirname, inputs))
        files = set().union(*(self._small_by_folder.get(folder, ()) for folder in folders))
        for file in files - self._small_sources:
            if _is_among(file, needed) or _is_among(file, self._unfinished):
                continue
            is_private = os.path.basename(file).startswith(".") or not self._is_chosen(file)
            if (_is_among(file, self._data) or not is_private) and os.access(file, os.R_OK):
                yield file

    def _list_needed(self, job: Any) -> Iterator[Any]:
        """A rule's functions run again on the peer, and may read the output of any checkpoint that fits the job."""
        yield from job.input
        if not any(map(callable, (*job.rule.input, *job.rule.params))):
            return
        for other in self._known_inputs:
            yield from self._list_checkpoint_outputs(other, job.wildcards_dict)

    def _list_checkpoint_outputs(self, job: Any, wildcards: dict[str, str]) -> Iterable[Any]:
        if not job.is_checkpoint or self._is_unfinished(job):
            return ()
        if any(wildcards.get(name, value) != value for name, value in job.wildcards_dict.items()):
            return ()
        return list(job.output)

    def _contains(self, path: str) -> bool:
        return self._parts.name_of(path) is not None

    def _is_chosen(self, path: str) -> bool:
        return self._chosen_parts.name_of(path) is not None

    def _is_included_file(self, path: str) -> bool:
        """Such a part goes to every job."""
        return path in self._parts.paths and os.path.isfile(path)

    def _locate(self, files: Iterable[Any]) -> set[str]:
        return {self._place(file) for file in files if is_plain_file(file)}

    def _place(self, file: str) -> str:
        """Return a file's absolute path. Links are followed if they lead into an included directory."""
        path = os.path.abspath(file)
        if self._parts.paths == [self.root]:
            return path
        real = resolve_parent(path)
        is_included = self._contains(real) and not PurePath(real).is_relative_to(self.root)
        return real if is_included else path


def _choose_root(workflow: Any) -> str:
    """Return the directory above all of the workflow's. It could hold anything, so the user must have chosen it."""
    directories = [os.getcwd(), workflow.workdir_init, os.path.dirname(workflow.main_snakefile)]
    if named := os.environ.get("ZLB_PROJECT"):
        directories.append(os.path.join(START_DIRECTORY, named))
    resolved: list[str] = [os.path.realpath(directory) for directory in directories]
    root = os.path.commonpath(resolved)
    if root not in (*resolved, START_DIRECTORY):
        raise WorkflowError(
            f"zlb sends one directory with each job, but the workflow uses {' and '.join(sorted(set(resolved)))}: "
            f"to send all of {root}, start Snakemake there or set ZLB_PROJECT to it"
        )
    return root


def _list_parents(path: str) -> Iterator[str]:
    while path := path.rpartition(os.sep)[0]:
        yield path


def _is_among(path: str, paths: Container[str]) -> bool:
    """Return whether it is one of the paths, or is below one."""
    return path in paths or any(parent in paths for parent in _list_parents(path))


def _is_users(path: str) -> bool:
    """Each machine has its own system, Python and hidden caches."""
    own_places = {"/etc", "/proc", "/sys", "/usr", sys.prefix, sys.base_prefix}
    is_cache = f"{os.sep}." in path or path.endswith(".pyc")
    return os.path.isfile(path) and not (is_cache or _is_among(path, own_places))
