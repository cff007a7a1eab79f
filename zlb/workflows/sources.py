"""Records the source files that the user's Snakemake fetches, such as wrappers and modules, so that peers need not.

Modules are fetched while the Snakefile is parsed, so the recording has to begin before the executor exists.
`peer_hooks.py` replays it.
"""

import os
from pathlib import PurePath
from typing import Any

import zlb
from zlb.workflows.checked_snakemake import list_members
from zlb.workflows.remote_job import RuleSources
from zlb.workspace.warned import warn_on_stderr

_fetched: dict[Any, str | None] = {}
"""Each source's copy in Snakemake's cache. None if there is none, as for `wrapper.py` of a wrapper in R."""
_git_paths: dict[str, tuple[str, str, str]] = {}


def record_sources() -> None:
    from snakemake import sourcecache

    fetch = sourcecache.SourceCache._cache
    split = sourcecache.split_git_path

    def record_fetch(cache: Any, source: Any) -> Any:
        _fetched.setdefault(source, None)
        entry = fetch(cache, source)
        _fetched[source] = os.path.abspath(entry)
        return entry

    def record_split(address: str) -> tuple[str, str, str]:
        _git_paths[address] = split(address)
        return _git_paths[address]

    sourcecache.SourceCache._cache = record_fetch
    sourcecache.split_git_path = record_split


def collect_sources(workflow: Any, job: Any, root: str) -> RuleSources:
    """Fetch the job's code, and return all sources that the project at `root` does not contain."""
    for member in list_members(job):
        _fetch_code(workflow, member, root)
    sources = RuleSources({}, [], _git_paths.copy())
    for source, entry in _fetched.copy().items():  # local rules add to it in their threads
        address = source.get_path_or_uri(secret_free=True)
        if _is_in_project(source, root):
            continue
        if entry and os.path.exists(entry):  # not if it was fetched by an earlier workflow of this process
            sources.copies[address] = zlb.File(entry)
        elif not entry and not isinstance(source, os.PathLike):  # a plain file may exist only on the peers
            sources.missing.append(address)
    return sources


def _fetch_code(workflow: Any, job: Any, root: str) -> None:
    """If that fails, so does the job, as with the local executor."""
    if job.is_wrapper:
        _fetch_wrapper(workflow, job.rule.wrapper)
    elif path := job.rule.script or job.rule.notebook:
        source = job._path_to_source_file(path)
        if not _is_in_project(source, root):
            workflow.sourcecache.exists(source)


def _fetch_wrapper(workflow: Any, name: str) -> None:
    from snakemake import sourcecache, wrapper

    found = wrapper.get_script(name, workflow.sourcecache, workflow.workflow_settings.wrapper_prefix)
    if isinstance(found, dict):  # the error for each language
        warn_on_stderr(name, f"cannot fetch the wrapper {name}: {found['wrapper.py']}")
    else:  # Snakemake resolves the address once more when it runs the script
        workflow.sourcecache.exists(sourcecache.infer_source_file(found, sourcecache.LocalSourceFile("")))


def _is_in_project(source: Any, root: str) -> bool:
    return isinstance(source, os.PathLike) and PurePath(os.path.realpath(source)).is_relative_to(root)
