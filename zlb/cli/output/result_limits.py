"""Says where the hits of a continued search are not those of one kernel over its whole range."""

from collections.abc import Sequence

from zlb.core import humanize
from zlb.core.ids import Span
from zlb.search.request import SearchRequest

RANGES_SHOWN = 8


def list_limits(request: SearchRequest, by_earlier_kernels: Sequence[Span]) -> list[str]:
    lines = []
    if earlier := humanize.text(request.options.rest_of):
        lines.append(f"this job covers only the part that {earlier} has left, and lacks the hits of that job")
    if by_earlier_kernels:
        ranges = humanize.list_some([f"{start}:{stop}" for start, stop in by_earlier_kernels], RANGES_SHOWN)
        lines.append(f"its kernel was replaced: the earlier kernel has searched {ranges}")
    return lines


def limit_fields(request: SearchRequest, by_earlier_kernels: Sequence[Span]) -> dict[str, object]:
    fields: dict[str, object] = {}
    if request.options.rest_of:
        fields["rest_of"] = request.options.rest_of
    if by_earlier_kernels:
        fields["earlier_kernel"] = [[str(start), str(stop)] for start, stop in by_earlier_kernels]
    return fields
