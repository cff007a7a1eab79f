"""Fails calls without a project that have looked in vain for a path which the submitter has.

`worker/lookups.py` reports such a path with the results of its batch, and the submitter looks at its own disk.
"""

import os
from collections.abc import Iterable

from zlb.calls.exchange.results import REPORT_MARK

MISSED_REPORT = f"{REPORT_MARK} missed "
"""Followed by a path in hexadecimal. No receiver has this address."""


def format_missed(path: str) -> str:
    return MISSED_REPORT + os.fsencode(path).hex()


def find_missed_path(notices: Iterable[str]) -> str:
    """Return why results with these notices do not count; empty if they do. For any thread."""
    for notice in notices:
        if notice.startswith(MISSED_REPORT) and (path := _find_here(notice.removeprefix(MISSED_REPORT))):
            remedy = "pass project=True to Grid, or send it as a zlb.File"
            return f"a call has looked for {path}, which exists here but not on its machine: {remedy}"
    return ""


def _find_here(encoded: str) -> str:
    from zlb.workspace.outside_paths import (
        is_empty_directory,
        is_users_path,
        lies_in_hidden_directory,
        names_a_host,
    )

    try:
        path = os.path.expanduser(os.fsdecode(bytes.fromhex(encoded)))
    except ValueError:  # a peer has made it up
        return ""
    if names_a_host(path):
        return ""
    if not os.path.exists(path) or not is_users_path(path) or is_empty_directory(path):
        return ""
    return "" if lies_in_hidden_directory(os.path.abspath(path), os.getcwd()) else path
