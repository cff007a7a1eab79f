"""The option `--project` of `zlb run`, whose value is optional although the command follows it."""

from __future__ import annotations

import os
from collections.abc import Sequence
from typing import TYPE_CHECKING

import click
from click.core import ParameterSource

from zlb.cli.options import command as shared
from zlb.workspace import CONDA_VARIABLE, INCLUDE_VARIABLE, UNUSED_CONDA, UNUSED_INCLUDES
from zlb.workspace.warned import warn_once

if TYPE_CHECKING:
    from zlb.commands.submitter.running import CommandRun
    from zlb.workspace.project.definition import Project

OPTION = "--project"


def complete_option(arguments: Sequence[str]) -> list[str]:
    """Give each `--project` a value, unless the path of a directory follows it. A plain name is a program."""
    completed = list(arguments)
    for index, word in enumerate(arguments):
        if word == OPTION and not any(map(_is_directory, arguments[index + 1 : index + 2])):
            completed[index] = f"{OPTION}=."
    return completed


def _is_directory(word: str) -> bool:
    is_path = os.sep in word or word in (os.curdir, os.pardir)
    return is_path and os.path.isdir(word)


def read_project(ctx: click.Context) -> Project | None:
    """Raise `click.UsageError`."""
    flags = ctx.params
    if not flags["project"]:
        if flags["include"]:
            raise click.UsageError("--include adds to a project: pass --project too")
        if flags["conda"]:
            raise click.UsageError("--conda adds to a project: pass --project too")
        if flags["project"] is None and flags["conda"] is None and os.environ.get(CONDA_VARIABLE) == "1":
            warn_once(CONDA_VARIABLE, UNUSED_CONDA)
        if flags["project"] is None and os.environ.get(INCLUDE_VARIABLE):
            warn_once(INCLUDE_VARIABLE, UNUSED_INCLUDES)
        return None
    from zlb.workspace.project.definition import ProjectError, choose_project

    try:
        if flags["workdir"]:
            raise ProjectError(
                "a project cannot be combined with --workdir: items start in their copy of this directory"
            )
        return choose_project(
            flags["project"], flags["volunteers"], bool(flags["engine"]), flags["include"], flags["conda"]
        )
    except ProjectError as error:
        if ctx.get_parameter_source("project") is ParameterSource.ENVIRONMENT:
            raise click.UsageError(
                f"ZLB_PROJECT: {error}. To run without a project, pass --project="
            ) from None
        raise click.UsageError(str(error)) from None


def scan_project(ctx: click.Context, run: CommandRun) -> None:
    """Fix what the run sends, before it waits for any machine, and list that for `--dry-run`. Raise `ZlbError`."""
    project = run.plan.project
    if project is None:
        return
    from zlb.workspace.inputs.checkpoint_files import note_checkpoint
    from zlb.workspace.project.description import list_contents

    if run.options.checkpoint:
        note_checkpoint(run.options.checkpoint)
    project.is_quiet = ctx.params["quiet"]
    project.own_paths = [os.fspath(shared.chosen_state_dir()), os.fsdecode(run.options.job_log)]
    scan = project.freeze()
    if ctx.params["dry_run"] and not project.is_quiet:
        for line in list_contents(scan):
            click.echo(line, err=True)
