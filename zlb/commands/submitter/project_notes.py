"""Says once what the commands of a project name, but do not get. For outside paths, see `requirements.py`."""

from __future__ import annotations

from zlb.commands.command_call import CommandCall
from zlb.commands.line.placeholders import Item
from zlb.commands.line.references import MACHINE_VARIABLE, list_variables
from zlb.commands.submitter.plan import CommandPlan
from zlb.workspace.project.project_files import ProjectFiles
from zlb.workspace.warned import warn_once


class ProjectNotes:
    """The checks of one run's items. They only warn, and never change what is sent or run."""

    def __init__(
        self,
        plan: CommandPlan,
        project: ProjectFiles,
        items_are_commands: bool,
        is_remote: bool,
        is_streamed: bool,
    ) -> None:
        self._plan = plan
        self._project = project
        self._checks_variables = items_are_commands and is_remote
        """The variables of a run's one command are sent. Those of items that are commands are known too late."""
        self._has_send_option = bool(plan.line.sends)
        """`--send` adds files even if they are ignored, and is what the warning would advise."""
        self._is_streamed = is_streamed
        """Whether items arrive while it runs, and so may name files that were written after the project's scan."""

    def check(self, item: Item, call: CommandCall) -> None:
        """Call this after the project was scanned, since the values of the item are looked up in that scan."""
        if self._checks_variables:
            self._check_variables(" ".join(item))
        if not self._has_send_option:
            self._project.named.check_ignored(item)
        brings_own_files = bool(call.files)  # these are read now, so they are up to date
        if self._is_streamed and not brings_own_files:
            self._project.named.check_late(item)

    def _check_variables(self, command: str) -> None:
        for name, value in list_variables(command).items():
            is_exported_here = value is not None
            if not is_exported_here or MACHINE_VARIABLE.fullmatch(name) or self._plan.sends_variable(name):
                continue
            typed = name.removeprefix("BASH_FUNC_").removesuffix("%%")  # how bash exports a function
            text = f"an item names {typed}, which other machines do not get: pass --env {typed}"
            warn_once(text, text)
