"""Solves a finished header, like `bitcoin-util grind`. Only the nonce changes: a signet signs all other fields."""

from zlb.core.errors import ExitCode, ZlbError
from zlb.core.events import Event, HitEvent
from zlb.drivers.stop_token import StopToken
from zlb.kernels.hashes.bitcoin import NONCE_AT, NONCES, header_params
from zlb.membership.grid_target import GridTarget
from zlb.search.request import SearchRequest
from zlb.search.start import find_fallback, open_search


def grind_header(header: bytes, target: GridTarget, stop: StopToken) -> bytes:
    """Raise `ValueError` for impossible nBits, and `ZlbError` if no nonce is found."""
    request = SearchRequest.create(target, "sha256d", header_params(header), ((0, NONCES),))
    nonces: list[int] = []

    def collect(event: Event) -> None:
        if isinstance(event, HitEvent):
            nonces.extend(hit.n for hit in event.hits)

    try:
        with open_search(request) as search:
            search.submit()
            ended = search.run(collect, stop)
    except ZlbError as error:
        if (fallback := find_fallback(request, error)) is None:
            raise
        return grind_header(header, fallback[0].target, stop)
    if nonces:
        return header[:NONCE_AT] + nonces[0].to_bytes(4, "little")
    if ended.status == "exhausted":
        raise ZlbError("no nonce meets the target: sign the block with another time", ExitCode.EXHAUSTED)
    code = ExitCode.INTERRUPTED if stop.requested else ExitCode.FAILED
    raise ZlbError(f"search {ended.status}: {ended.detail}", code)
