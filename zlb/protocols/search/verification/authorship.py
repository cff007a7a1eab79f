"""Who has searched which integers of a job, so that a cheat costs only its own ranges, also after a restart.

The record may lack any range, and no decision needs it to be complete: what is done and has no author here may be
anybody's, as `settled_work.py` describes. So it can be bounded, and releases that do not keep it can take part.
"""

from collections.abc import Iterable, Iterator

from zlb.core.ids import NodeId, Span
from zlb.core.interval_set import IntervalSet
from zlb.core.limits import AUTHORED_SPANS_MAX

Authored = tuple[NodeId, int, int]
"""An author, and the start and the stop of a range that it has searched."""


class Authorship:
    """The merged ranges of each author of one job."""

    def __init__(self, authored: Iterable[Authored] = ()) -> None:
        self._spans: dict[NodeId, IntervalSet] = {}
        self._count = 0
        """The number of ranges."""
        self.extend(authored)

    def __len__(self) -> int:
        return self._count

    def __iter__(self) -> Iterator[Authored]:
        for author, spans in self._spans.items():
            for start, stop in spans:
                yield author, start, stop

    def measure(self, author: NodeId) -> int:
        """Count the integers of an author."""
        return self._spans[author].measure if author in self._spans else 0

    def extend(self, authored: Iterable[Authored]) -> None:
        """Add ranges that have no other author.

        Beyond the bound, the author with the most integers is forgotten: they are most of what its fault then costs.
        """
        for author, start, stop in authored:
            own = self._spans.setdefault(author, IntervalSet())
            self._count -= len(own)
            own.add(start, stop)
            self._count += len(own)
        while self._count > AUTHORED_SPANS_MAX:
            self._count -= len(self._spans.pop(max(self._spans, key=self.measure)))

    def remove(self, spans: Iterable[Span]) -> None:
        """Forget who has searched these integers."""
        removed = IntervalSet(spans)
        if not removed:
            return
        for author, own in list(self._spans.items()):
            self._count -= len(own)
            own.take_out(removed)
            self._count += len(own)
            if not own:
                del self._spans[author]
