"""The first step of a command: settles what exactly this machine runs for an item, and where.

The submitter cannot know the worker's private directory. So it writes the absolute path `/data/a` of `--send` or
`--return` as `.zlb-root/data/a`, which becomes absolute again here, because the command may change its directory.
"""

import os
import re
from collections.abc import Sequence
from enum import Enum, auto
from typing import TYPE_CHECKING

from zlb.calls.exchange.command_errors import CommandFailed
from zlb.commands.command_call import CommandCall, CommandCode
from zlb.commands.settings import CommandSettings
from zlb.commands.variables import choose_additions
from zlb.commands.worker.launch import CommandLaunch
from zlb.workspace.directory.running_call import note_opened, running
from zlb.workspace.file_patterns import ROOT
from zlb.workspace.notices import notices, restore_text

if TYPE_CHECKING:
    from zlb.workspace.project_paths import ProjectPaths

_PLACED = re.compile(rf"(?<!/){re.escape(ROOT)}/")
_NEEDS_NO_QUOTES = re.compile(r"[\w/.:@+-]+")


class Workplace(Enum):
    """The working directory of a command."""

    SUBMITTERS = auto()
    """`CommandCall.directory`. What the command does there cannot be discarded."""
    EMPTY = auto()
    """A directory that is cleared afterwards."""
    WORKERS = auto()
    """That of the worker process: the project's copy, one with the files of `--send`, or the user's in a local run."""


class PreparedCommand:
    """An item as this machine runs it. `call` stays as it has arrived, and `prepare` adapts the other attributes."""

    def __init__(
        self, call: CommandCall, code: CommandCode, settings: CommandSettings, launch: CommandLaunch
    ) -> None:
        self.call = call
        self.settings = settings
        self.launch = launch
        self.code = call.code or code
        self.values = call.values
        self.tag = call.tag
        self.slot: int | None = None
        self.originals: dict[str, str] = {}
        """The user's path for each private one that the command may print."""

    @property
    def workplace(self) -> Workplace:
        if self.call.directory:
            return Workplace.SUBMITTERS
        if self.settings.is_isolated:
            return Workplace.EMPTY
        return Workplace.WORKERS


def prepare(
    call: CommandCall, code: CommandCode, settings: CommandSettings, launch: CommandLaunch
) -> PreparedCommand:
    """`code` and `settings` are those of the whole run. Raise `CommandFailed`."""
    command = PreparedCommand(call, code, settings, launch)
    project = running.project
    if call.extras.slot_mark:
        _fill_slot(command)
    if call.needs and call.needs.variables:
        _add_variables(command, call.needs.variables)
    if project:
        _adapt_to_project(command, project)
    if project or call.returns:
        _note_redirections(command.code, command.values)
        running.call.item_paths = list(map(os.path.abspath, command.values))
    if _needs_absolute_paths(command):
        _make_paths_absolute(command)
    return command


def _fill_slot(command: PreparedCommand) -> None:
    extras = command.call.extras
    command.slot = extras.read_slot()
    command.values = extras.fill_values(command.values)
    command.tag = extras.fill_tag()


def _add_variables(command: PreparedCommand, variables: tuple[tuple[str, str], ...]) -> None:
    """Those that only this item reads follow the same rules as those that the run's command names."""
    of_item = command.settings._replace(named_variables=variables)
    additions = {**choose_additions(of_item), **command.launch.additions}
    command.launch = command.launch._replace(additions=additions)


def _adapt_to_project(command: PreparedCommand, project: ProjectPaths) -> None:
    if command.code.evaluates_item:
        from zlb.commands.copy_demands import adapt_line

        command.values = [adapt_line(command.values[0], project), *command.values[1:]]
    if command.call.extras.stdin is not None:
        from zlb.workspace.directory.untranslated_data import check_block

        check_block(command.call.extras.stdin, project)
    if running.copy:
        for value in command.values:
            running.copy.unshare(value, is_written=False)
    if project.to_home.replacements:
        command.code = _correct_translation(command.code, project)
        command.originals.update(project.to_home.replacements)
    running.call.item_script = command.code.script


def _correct_translation(code: CommandCode, project: ProjectPaths) -> CommandCode:
    """Unpickling has put the path of the project's copy into the code, without regard to its syntax."""
    if code.words:
        # What follows a value, as in `{}/data`, does not begin a path. The `_` stands for that value.
        words = []
        for first, *after_values in code.words:
            pieces = [project.to_copy("_" + project.to_home(piece))[1:] for piece in after_values]
            words.append([first, *pieces])
        return code._replace(words=words)
    for here, home in project.to_home.replacements.items():
        inserted = here.removesuffix(
            home
        )  # a mirror's path ends with the user's own, which is quoted already
        if inserted in code.script and _needs_quotes(inserted):
            why = "the path of the project's copy has special characters"
            raise CommandFailed(f"{why}: use relative paths, or set ZLB_STORE_DIR there", None, b"", b"")
    return code


def _note_redirections(code: CommandCode, values: Sequence[str]) -> None:
    redirections = list(code.redirections)
    if code.evaluates_item and re.search(">|tee", line := values[0]):
        from zlb.commands.line.references import list_redirections

        redirections += list_redirections(line)
    for target, appends in redirections:
        path = re.sub(r"\0(\d+)\0", lambda found: values[int(found[1])], target)
        note_opened(path, appends)


def _needs_absolute_paths(command: PreparedCommand) -> bool:
    if command.settings.may_be_verified:  # what it writes must not depend on the worker's directory
        return False
    return command.workplace is Workplace.WORKERS and os.path.isdir(ROOT)


def _make_paths_absolute(command: PreparedCommand) -> None:
    launch = command.launch
    additions = {name: _make_absolute(value) for name, value in launch.additions.items()}
    executable = launch.executable and _make_absolute(launch.executable)
    command.launch = launch._replace(executable=executable, additions=additions)
    words = [list(map(_make_absolute, word)) for word in command.code.words]
    command.code = command.code._replace(script=_make_absolute(command.code.script), words=words)
    command.values = list(map(_make_absolute, command.values))
    command.originals[restore_text(_find_root())] = "/"  # the path of a project's copy is replaced first


def _make_absolute(text: str) -> str:
    """Return a script, word or variable with the working directory before each `.zlb-root`."""
    if ROOT not in text:
        return text
    root = _find_root()
    if _needs_quotes(root):  # it is unknown how many shells will read the text
        why = f"{root} has special characters: set ZLB_STORE_DIR there"
        notices.add(f"absolute paths that were sent become relative ones, because {why}", "relative paths")
        return text
    return _PLACED.sub(root, text)


def _find_root() -> str:
    return f"{os.getcwd().replace(os.sep, '/')}/{ROOT}/"


def _needs_quotes(path: str) -> bool:
    return not _NEEDS_NO_QUOTES.fullmatch(path)
