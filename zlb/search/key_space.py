"""What a search covers if it is given no range, and what a range leaves out of all that could be searched."""

from collections.abc import Mapping
from typing import NamedTuple

from zlb.core import humanize
from zlb.core.ids import Span
from zlb.core.limits import INTEGERS_MAX
from zlb.kernels import KernelError
from zlb.kernels.candidates import read_candidates
from zlb.kernels.hashes.puzzles.encoding import ENCODINGS, Encoding, read_encoding
from zlb.search.request import DEFAULT_ENCODING, SearchRequest

DEFAULT_SPAN: Span = (0, 2**32)
"""The default range for plain integers, which have no natural end."""


class LeftOut(NamedTuple):
    """The number of candidates that a search does not try, and a line that describes them."""

    candidates: int
    text: str


def choose_default_span(params: Mapping[str, object], hashes: bool) -> Span:
    """Return the whole key space of a pattern such as `[a-z]:7`, or else what can be encoded of `DEFAULT_SPAN`."""
    if candidates := read_candidates(params):
        return 0, candidates.size
    encoding = _find_encoding(params)
    if hashes and encoding.is_padded_text:
        return 0, encoding.capacity
    return 0, min(DEFAULT_SPAN[1], encoding.capacity)


def find_left_out(request: SearchRequest) -> LeftOut | None:
    """Return what is missing from a pattern's key space, or lies beyond `DEFAULT_SPAN`; None if nothing.

    This depends only on the job, so it also holds for one that another program or release has submitted.
    """
    if request.words is not None or request.header is not None:
        return None
    if candidates := request.candidates:
        missing = candidates.size - request.size
        return (
            LeftOut(missing, f"{humanize.share(missing, candidates.size)} of {candidates.title}")
            if missing
            else None
        )
    encoding = _find_encoding(request.params)
    if request.hashes and encoding.is_padded_text:
        return _find_missing_strings(encoding, request.size)
    if request.ranges != (DEFAULT_SPAN,) or encoding.capacity <= DEFAULT_SPAN[1]:
        return None
    text = "all integers from 2**32 on; to go on, add a range such as --range 4Gi:1Ti"
    return LeftOut(encoding.capacity - DEFAULT_SPAN[1], text)


def _find_missing_strings(encoding: Encoding, searched: int) -> LeftOut | None:
    total = encoding.count_words()
    # Trackers count in 64 bits. So `tracked_search.fit_to_trackers` takes one integer out of a range of all 2**64,
    # after testing that it is not a hit. Such a search is still complete.
    if searched >= total or (total, searched) == (INTEGERS_MAX, INTEGERS_MAX - 1):
        return None
    share = f"{humanize.share(total - searched, total)} of the {total:,} strings of {encoding.name}"
    if total > INTEGERS_MAX:
        return LeftOut(total - searched, f"{share}; a search ends at 2**64, so move characters into --prefix")
    return LeftOut(total - searched, f"{share}; without --range, all are searched")


def _find_encoding(params: Mapping[str, object]) -> Encoding:
    try:
        return read_encoding(params.get("encoding", DEFAULT_ENCODING))
    except KernelError:  # of a kernel that does not hash
        return ENCODINGS[DEFAULT_ENCODING]
