"""Runs `python -m snakemake`, but compares each job with the one that the user's Snakemake has planned.

A Snakefile is a program, and may compute other inputs on a peer than at home. The job would then succeed with a wrong
result. This file is run by path, as `python checked_snakemake.py EXPECTED.json -m snakemake ...`, because the
environment that has Snakemake need not have zlb.
"""

import json
import logging
import os
import runpy
import shlex
import sys
from typing import Any


def is_plain_file(file: Any) -> bool:
    """Return False for the files that Snakemake fetches or connects by itself."""
    flags = "storage_object", "sourcecache_entry", "pipe", "service", "nodelocal"
    return not any(file.flags.get(flag) for flag in flags)


def list_members(job: Any) -> list[Any]:
    """Return the jobs of a group, each after those that it depends on; or else the one job."""
    return list(job) if job.is_group() else [job]


def describe_job(job: Any, root: str) -> dict[str, Any]:
    """Return JSON data that does not depend on where the project's `root` is."""

    def name_files(files: Any) -> list[str]:
        paths = (os.path.abspath(file) for file in files if is_plain_file(file))
        return [path.removeprefix(root + os.sep) for path in paths]

    parameters = [_describe_value(value).replace(root, "") for value in job.params]
    return {
        "name": [job.rule.name, dict(job.wildcards_dict)],
        "root": os.path.relpath(root),
        "input": name_files(job.input),
        "output": name_files(job.output),
        "params": parameters,
    }


def _describe_value(value: object) -> str:
    try:
        return json.dumps(value, ensure_ascii=False)
    except TypeError, ValueError:  # its text could hold an address
        return type(value).__name__


def find_difference(job: Any, expected: dict[str, Any]) -> str:
    """Return why the job must not run. Other parameters or another order may be harmless, and cause a warning."""
    if not os.path.samefile(os.curdir, expected["directory"]):
        return f"it works in {os.getcwd()}, which is not in the project's copy"
    jobs = expected["jobs"]
    actual = describe_job(job, os.path.abspath(jobs[0]["root"]))
    planned = next((other for other in jobs if other["name"] == actual["name"]), None)
    if planned is None:
        return f"it also needs a job of rule {job.rule.name}"
    for kind in ("input", "output"):
        if differing := set(planned[kind]) ^ set(actual[kind]):
            return f"{min(differing)!r} is an {kind} of rule {job.rule.name} in only one place"
        if planned[kind] != actual[kind]:
            sys.stderr.write(
                f"zlb: the {kind}s of rule {job.rule.name} have another order on the peer: sort them\n"
            )
    if planned["params"] != actual["params"]:
        sys.stderr.write(f"zlb: the params of rule {job.rule.name} have other values on the peer than here\n")
    return ""


def _is_news(record: logging.LogRecord) -> bool:
    """The user's Snakemake reports the progress. What a rule logs is kept."""
    return record.levelno > logging.INFO or record.funcName.startswith("__rule_")


def main() -> None:
    import snakemake.cli  # noqa: F401 - the interface expects to be imported by Snakemake
    from snakemake.executors.local import Executor as LocalExecutor
    from snakemake_interface_common.exceptions import WorkflowError
    from snakemake_interface_executor_plugins.executors.base import AbstractExecutor

    with open(sys.argv[1], encoding="utf-8") as file:
        expected = json.load(file)
    announce = AbstractExecutor.run_job_pre

    def check(executor: Any, job: Any) -> None:
        for member in list_members(job):
            if difference := find_difference(member, expected):
                raise WorkflowError(
                    f"the Snakefile gives another job on the peer: {difference}. "
                    "Use relative paths, and name the outside directories that it reads in ZLB_INCLUDE; "
                    "or set `localrule: True`."
                )
        announce(executor, job)

    AbstractExecutor.run_job_pre = check
    hooks = runpy.run_path(os.path.join(os.path.dirname(__file__), "peer_hooks.py"))
    hooks["install"](expected)
    python = shlex.join([sys.executable, "-P", __file__, sys.argv[1]])
    # A group starts a Snakemake for each `run:` rule.
    hooks["replace"](LocalExecutor, "get_python_executable", lambda _: python)
    if "--verbose" not in sys.argv:
        logging.getLogger("snakemake.logging").addFilter(_is_news)
    del sys.argv[1:4]
    runpy.run_module("snakemake", run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    main()
