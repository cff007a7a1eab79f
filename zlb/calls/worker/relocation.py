"""Points a worker process at its copy of a project: its module path, its variables, and what it prints."""

import os
import sys
from functools import cache
from typing import Any

from zlb.calls.exchange.host_variables import belongs_to_host
from zlb.calls.exchange.installed import is_installed
from zlb.calls.program.common.process_settings import Settings
from zlb.workspace.project_paths import ProjectPaths, is_within


def relocate_process(settings: Settings, paths: ProjectPaths, is_at_home: bool) -> Settings:
    """Return the settings as they apply to the copy."""
    _relocate_once(paths)
    theirs = [os.path.normpath(os.path.join(settings.directory, entry)) for entry in settings.path]
    if not is_at_home:
        theirs = [entry for entry in theirs if any(is_within(entry, part) for part in paths.originals)]
        theirs = [entry for entry in theirs if not is_installed(entry)]
    sys.path[:] = dict.fromkeys(map(paths.to_copy, (*theirs, *map(str, sys.path))))
    argv = tuple(map(paths.to_copy, settings.argv))
    return settings._replace(argv=argv, numeric=paths.to_copy.in_pickle(settings.numeric))


@cache
def _relocate_once(paths: ProjectPaths) -> None:
    if not paths.to_home.replacements:
        return
    for name, value in os.environ.items():
        if not belongs_to_host(name):
            os.environ[name] = paths.to_copy(value)
    for stream in (sys.stdout, sys.stderr):
        _translate_writes(stream, paths)


def _translate_writes(stream: Any, paths: ProjectPaths) -> None:
    write = stream.write

    def write_translated(text: str) -> int:
        write(paths.to_home(text) if isinstance(text, str) else text)
        return len(text)

    stream.write = write_translated
