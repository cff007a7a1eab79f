"""How a keeper finds the trackers of a held search, and asks them for its state."""

from collections.abc import Iterator
from pathlib import Path

from zlb.core.errors import ExitCode, ZlbError
from zlb.core.ids import Endpoint
from zlb.core.limits import HITS_PER_JOB_MAX, SECOND
from zlb.jobs.stored.formats import RunRules
from zlb.protocols.tracker.queries import JobView, WatchJob
from zlb.tracker.lookup import Endpoints, find_trackers, locate_cluster, show
from zlb.tracker.tracker_client import Trackers, TrackersRefuse

PATIENCE_NS = 3 * SECOND


class SearchWatch:
    """A client of the cluster that `rules` name. Another cluster's word that there is no such search means nothing."""

    def __init__(self, state_dir: Path, search: str, rules: RunRules) -> None:
        self.trackers: Trackers | None = None
        """Those that have answered the latest question."""
        self._state_dir = state_dir
        self._search = search
        self._rules = rules

    def read(self) -> JobView | None:
        """Return None if the trackers do not have the search. Raise `ZlbError` if they do not answer."""
        if self.trackers is not None:
            return self._ask(self.trackers)
        failures = []
        for endpoints in self._list_candidates():
            try:
                return self._ask(Trackers(endpoints, PATIENCE_NS, self._state_dir))
            except ZlbError as error:
                failures.append(error)
        raise failures[0] if failures else ZlbError("it knows of none", ExitCode.UNREACHABLE)

    def _ask(self, trackers: Trackers) -> JobView | None:
        self.trackers = None
        view = None
        try:
            view = trackers.ask(WatchJob(self._search, HITS_PER_JOB_MAX))
        except TrackersRefuse:
            pass  # there is no such job
        except ZlbError:
            trackers.close()
            raise
        if view is None and self._rules.cluster not in trackers.history.split("."):
            trackers.close()
            raise ZlbError(f"another cluster answers at {show(trackers.endpoints)}", ExitCode.UNREACHABLE)
        self.trackers = trackers
        return view

    def _list_candidates(self) -> Iterator[Endpoints]:
        """Trackers may have moved since the submission. The last step asks the grid's peers."""
        located = locate_cluster(self._state_dir, self._rules.cluster)
        known = dict.fromkeys(filter(None, [located, tuple(map(Endpoint, self._rules.trackers))]))
        yield from known
        found = find_trackers(self._state_dir).own
        if found and found not in known:
            yield found
