"""In a worker: reads from a command's stderr which paths it has missed, and reports them. See `path_facts.py`."""

import os
import re
import time
from pathlib import Path

from zlb.calls.exchange.host_variables import is_at_home
from zlb.calls.exchange.results import REPORT_MARK
from zlb.core.limits import OUTSIDE_PATHS_MAX
from zlb.workspace.directory.running_call import running
from zlb.workspace.notices import notices
from zlb.workspace.outside_paths import is_peer_path
from zlb.workspace.path_facts import COMMANDS_ADDRESS, PathFact

_COMPLAINT = re.compile(
    r"(?i)no such file|not found|not exist|nonexistent|(?:can't|not|failed to|unable to) (?:open|cd|create)"
)
_PATH_FORMS = (
    re.compile(r"""(?<![A-Za-z])['"`\u2018]([^'"`\u2019]+)['"\u2019]"""),
    re.compile(r"(?:^|(?<=: ))([^:]+)"),
    re.compile(r"""([^\s:,()'"`\u2018\u2019]+)"""),
)
"""In quotes, between colons, or as a word."""


def list_missed(stderr: bytes) -> list[str]:
    """Return the absolute form of each path in a complaint that does not exist here."""
    lines = filter(_COMPLAINT.search, stderr.decode(errors="replace").splitlines())
    texts = (text for line in lines for form in _PATH_FORMS for text in form.findall(line))
    paths = dict.fromkeys(os.path.abspath(text) for text in texts if "/" in text and "\0" not in text)
    return [path for path in paths if not os.path.exists(path)][:OUTSIDE_PATHS_MAX]


def report_missed(stderr: bytes, may_move: bool) -> None:
    """If the submitter has one of them, it repeats the item elsewhere if that `may_move`, and else warns."""
    assert running.copy is not None
    project = running.copy.paths
    for path in list_missed(stderr):
        copied = project.to_copy(path)
        if project.contains(copied) and not os.path.exists(copied):  # the project itself lacks it
            continue
        if not project.contains(copied) and is_peer_path(path, running.copy.rules.peer_paths):
            continue
        real = Path(os.path.realpath(path))
        for depth, parent in enumerate(real.parents, 1):
            try:
                inode = parent.stat().st_ino
            except OSError:
                continue
            original = running.copy.find_original(str(real))
            home = running.copy.find_original(os.path.expanduser("~"))
            fact = PathFact("missed", original, 0, time.time_ns(), depth, inode, home, is_at_home())
            notices.add_report(f"{REPORT_MARK} {COMMANDS_ADDRESS} may_move={may_move:d} fact={fact.encode()}")
            break
