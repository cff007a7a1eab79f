"""The warnings of a job on their way to its submitter: from workers through hubs, the coordinator and the trackers."""

from collections.abc import Callable, Iterable

from zlb.core.humanize import clip
from zlb.core.limits import WARNINGS_PER_JOB_MAX

CompareVersions = Callable[[str, str], str]
"""Takes a kernel's name and a job's version of it. Returns why this process must not use its own; empty if it may."""


def has_no_versions(kernel: str, submitted: str) -> str:
    """The `CompareVersions` of a node that searches only its own process's kernels, or is simulated."""
    return ""


class JobWarnings:
    """The different warnings that a node has seen of one job, up to a limit. Each is passed on once."""

    def __init__(self) -> None:
        self._seen: set[str] = set()
        self._new: list[str] = []

    def __bool__(self) -> bool:
        """Return whether there is anything to `take`."""
        return bool(self._new)

    def add(self, texts: Iterable[str]) -> None:
        for text in map(clip, texts):
            if text not in self._seen and len(self._seen) < WARNINGS_PER_JOB_MAX:
                self._seen.add(text)
                self._new.append(text)

    def take(self) -> tuple[str, ...]:
        """Return those that are new since the last call."""
        new, self._new = self._new, []
        return tuple(new)
