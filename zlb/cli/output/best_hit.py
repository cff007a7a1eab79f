"""The best hit of a ranked search, in words."""

from zlb.core import humanize
from zlb.core.work import Hit
from zlb.kernels import OWN
from zlb.kernels.interface import score_result
from zlb.search.request import SearchRequest


def describe_best(hit: Hit, kernel: str, request: SearchRequest | None) -> str:
    texts = request and request.list_written([hit.n])
    candidate = f"{humanize.text(texts[0])} ({hit.n})" if texts else str(hit.n)
    if kernel in OWN:
        return f"{candidate}, with the digest {hit.digest.hex()}"
    return f"{candidate}, with the result {score_result(hit.digest)}"
