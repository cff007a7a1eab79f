"""What a command's text demands of the project's copy: a path that a container service sees, and a working `~`.

The submitter reads the command and its scripts, and chooses the copy. Items that are whole commands come too late for
that, so the worker reads those.
"""

import re
import shlex
from collections.abc import Iterable
from typing import TYPE_CHECKING

from zlb.workspace import OVERLAY_VARIABLE
from zlb.workspace.notices import DISCARDED_TOPIC, notices
from zlb.workspace.parts import name_below

if TYPE_CHECKING:
    from zlb.workspace.project_paths import ProjectPaths

_SERVICE = r"(?<![\w.-])(docker|podman)(?:-compose)?(?![\w./:-])"
_HOME_VARIABLE = r"\$HOME|\$\{HOME\}"
_END = r"""(?![^/\s"':;)<>|&`])"""


def find_service(text: str) -> str:
    """Return a program that resolves paths outside the worker's mounts, if the text names one."""
    found = re.search(_SERVICE, text)
    return found[1] if found else ""


def spells_with_home(text: str, home: str, paths: Iterable[str]) -> bool:
    """Return whether a text names one of these paths as in `~/study` or `"$HOME"/study`."""
    names = _match_names(home, paths)
    unquoted = re.sub(r"""["'\\]""", "", text)
    return bool(names and re.search(rf"(?:~|{_HOME_VARIABLE})/{names}", unquoted))


def adapt_line(line: str, project: ProjectPaths) -> str:
    """In a worker: return an item that is a command, with the copy's path where the shell would expand `~/PROJECT`."""
    if project.is_overlay and (service := find_service(line)):
        text = f"{service} does not see the project's copy, so it cannot read or write the project's files"
        notices.add(f"{text}: set {OVERLAY_VARIABLE}=0", f"{DISCARDED_TOPIC}: service")
    names = _match_names(project.home, project.originals)
    if not names:
        return line
    copy = shlex.quote(project.copy)

    def replace(found: re.Match[str]) -> str:
        if found["path"]:
            return copy
        if found["quoted"]:
            return re.sub(rf"(?<!\\)(?:{_HOME_VARIABLE})/{names}", lambda _: f'"{copy}"', found[0])
        return found[0]

    start = rf'(?<![^\s=;(<>|&`])~|{_HOME_VARIABLE}|"(?:{_HOME_VARIABLE})"'
    return re.sub(
        rf"""(?P<path>(?:{start})/{names})|(?P<quoted>"(?:\\.|[^"\\])*")|'[^']*'|\\.""", replace, line
    )


def _match_names(home: str, paths: Iterable[str]) -> str:
    """Return a pattern for the names that these paths have in the home; nothing if none lies there."""
    names = [name for path in paths if home and (name := name_below(home, path))]
    return f"(?:{'|'.join(map(re.escape, names))}){_END}" if names else ""
