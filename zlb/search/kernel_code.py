"""Notices if the variables or helpers of a user's kernel have changed since its checkpoint was written.

That causes a warning, not a refusal, because a correct kernel may use a variable that differs in each run, such as a
counter or a cache.
"""

from __future__ import annotations

from collections.abc import Mapping

from zlb.core.humanize import list_some

NAMED_MAX = 5
UNKNOWN = ""
"""Stands for the digest of a part that cannot be compared."""


def explain_doubt(saved: Mapping[str, str], current: Mapping[str, str]) -> str:
    """Return why saved progress may not hold for the current kernel; empty if it does."""
    unknown = {name for name in current if UNKNOWN in (current[name], saved.get(name, UNKNOWN))}
    changed = {name for name in current.keys() - unknown if current[name] != saved[name]}
    remedy = "If the kernel now has other hits, delete the file, or they may be missed"
    if changed:
        return f"it was written before a change to {list_some(sorted(changed), NAMED_MAX)}. {remedy}"
    if unknown:
        return (
            f"zlb cannot compare {list_some(sorted(unknown), NAMED_MAX)} with the run that wrote it. {remedy}"
        )
    return ""
