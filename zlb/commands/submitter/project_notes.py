"""Says once what the commands of a project name, but do not get. For outside paths, see `requirements.py`."""

from __future__ import annotations

from zlb.commands.command_call import CommandCall
from zlb.commands.line.placeholders import Item
from zlb.commands.line.references import MACHINE_VARIABLE, list_variables
from zlb.commands.submitter.plan import CommandPlan
from zlb.workspace.project.project_files import ProjectFiles
from zlb.workspace.warned import warn_once


class ProjectNotes:
    """The checks of one run's items. With `is_streamed`, they arrive while it runs."""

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
        self._items_are_commands = items_are_commands
        self._is_remote = is_remote
        self._is_streamed = is_streamed

    def check(self, item: Item, call: CommandCall) -> None:
        if self._items_are_commands:
            self._check_variables(" ".join(item))
        if not self._plan.line.sends:
            self._project.named.check_ignored(item)
        if self._is_streamed and not call.files:
            self._project.named.check_late(item)

    def _check_variables(self, command: str) -> None:
        if not self._is_remote:
            return
        for name, value in list_variables(command).items():
            if value is not None and not (
                MACHINE_VARIABLE.fullmatch(name) or self._plan.sends_variable(name)
            ):
                typed = name.removeprefix("BASH_FUNC_").removesuffix("%%")
                text = f"an item names {typed}, which other machines do not get: pass --env {typed}"
                warn_once(text, text)
