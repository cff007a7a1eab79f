"""Says which peers run another version of zlb or Python than this process, and what follows from that."""

from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, NamedTuple

from zlb.core import humanize
from zlb.wire.capabilities import CURRENT, Software, read_release

if TYPE_CHECKING:
    from zlb.nodes.observer import PeerWatched

NAMES_SHOWN_MAX = 5


class VersionDifference(NamedTuple):
    """One version that differs: who has it and what follows (`text`), and how to end the difference."""

    text: str
    remedy: str


def list_differences(peers: Iterable[PeerWatched]) -> list[VersionDifference]:
    """Return one entry for each differing version, however many peers have it. All of them have accepted a link."""
    names: dict[VersionDifference, list[str]] = {}
    for peer in peers:
        if peer.software is not None:
            for difference in _compare(peer.software):
                names.setdefault(difference, []).append(humanize.shorten(peer.node))
    return [
        VersionDifference(f"{humanize.list_some(nodes, NAMES_SHOWN_MAX)}: {text}", remedy)
        for (text, remedy), nodes in names.items()
    ]


def _compare(theirs: Software) -> Iterator[VersionDifference]:
    if theirs.release != CURRENT.release:
        versions = f"zlb {humanize.text(theirs.release)} (here {CURRENT.release})"
        if read_release(theirs.release) < read_release(CURRENT.release):
            text = f"{versions}; work that runs there lacks the newer fixes and features"
            yield VersionDifference(text, "upgrade zlb there, and restart its processes")
        else:
            text = f"{versions}; work from here lacks the newer fixes and features"
            yield VersionDifference(text, "upgrade zlb here, and restart its processes")
    if theirs.python and theirs.python != CURRENT.python:
        text = (
            f"Python {theirs.python} (here {CURRENT.python}); "
            "calls from here need uv there, and lack its installed packages"
        )
        remedy = f"install uv there and name packages as requirements, or use Python {CURRENT.python} on both"
        yield VersionDifference(text, remedy)
