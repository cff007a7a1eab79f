"""Finds out whether a peer can run calls from another minor version of Python, without blocking its reactor."""

import re
import time

from zlb.calls.pool.environments import RunEnvironment
from zlb.protocols.calls.host.driver import LacksPython
from zlb.wire.call_messages import FETCHING_PYTHON

MINOR_VERSION = re.compile(r"3\.[1-9][0-9]")
SILENT_S = 2.0
"""A request stays unanswered this long, which usually finds an installed interpreter. Submitters wait for 5 s."""
RECHECK_S = 60.0
"""After this time a request repeats the search, because the owner may have installed or removed an interpreter."""
CAUSE_CHARACTERS_MAX = 300


class OtherPythons:
    """A peer's searches for interpreters of other minor versions."""

    def __init__(self) -> None:
        self._searches: dict[str, tuple[RunEnvironment, float]] = {}
        """By version: the latest search, and when it began."""
        self._causes: dict[str, str] = {}
        """Why the last finished search has failed; empty if it has not."""

    def explain_refusal(self, version: str, mismatch: str) -> str | LacksPython | None:
        """Answer like `HostDriver.check_opening`. If that version is missing, the refusal begins with `mismatch`."""
        if not MINOR_VERSION.fullmatch(version):
            return LacksPython(mismatch)
        search, began = self._searches.get(version) or self._search(version)
        if search.python.done():
            self._causes[version] = str(search.python.exception() or "")
            if time.monotonic() - began > RECHECK_S:
                self._search(version)
        if version not in self._causes:
            return FETCHING_PYTHON if time.monotonic() - began > SILENT_S else None
        if cause := self._causes[version]:
            return LacksPython(f"{mismatch} ({cause[:CAUSE_CHARACTERS_MAX]})")
        return ""

    def _search(self, version: str) -> tuple[RunEnvironment, float]:
        search = RunEnvironment((), version)
        search.python.add_done_callback(lambda _: search.close())
        self._searches[version] = search, time.monotonic()
        return self._searches[version]
