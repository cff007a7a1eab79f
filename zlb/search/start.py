"""The one entry point for range searches, shared by the command line and `zlb.Grid`.

    request = SearchRequest.create(target, "sha256", {"difficulty": 20}, ((0, 2**32),))
    with open_search(request) as search:
        search.submit()
        ended = search.run(print, StopToken())

Imports are late so that a search on this machine loads neither ZeroMQ nor the tracker protocol.
"""

import time

from zlb.core import humanize
from zlb.core.config import Method
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.limits import COUNT_MAX, TEXT_BYTES_MAX
from zlb.search.hit_limit import check_hit_limit
from zlb.search.request import SearchRequest
from zlb.search.run import OpenSearch


def open_search(request: SearchRequest) -> OpenSearch:
    """Prepare a search at its target, without starting it.

    Raise `ValueError` if the target cannot do what is requested, and `ZlbError` for an unusable checkpoint or
    certificate file.
    """
    if request.checkpoint is not None and request.certificate is not None:
        raise ValueError("a checkpoint and a certificate cannot be combined: a certificate covers one run")
    if request.job.rule.is_ranked and request.certificate is not None:
        raise ValueError(
            "a certificate cannot show that no integer beats a hit, so it needs another stop rule"
        )
    check_hit_limit(request)
    request = request.with_options(
        certified=request.certificate is not None, submitted_wall_ns=time.time_ns()
    )
    is_elsewhere = bool(request.target.endpoints) or request.target.engine is not None
    if is_elsewhere and request.has_users_kernel and not request.sends_kernel:
        from zlb.kernels.copies.versions import explain_unnameable, identify_version

        if why := explain_unnameable(request.original_kernel):
            raise ValueError(
                f"other machines cannot search with their installed {request.job.kernel}, because {why}"
            )
        request = request.with_options(kernel_version=identify_version(request.original_kernel))
    if request.target.endpoints:
        from zlb.search.search_bans import apply_bans

        request = apply_bans(request)
    if not request.target.trackers:
        from zlb.search.direct_search import DirectSearch

        return DirectSearch(request)
    from zlb.search.tracked_search import TrackedSearch

    return TrackedSearch(prepare_for_trackers(request))


def prepare_for_trackers(request: SearchRequest) -> SearchRequest:
    """Return the request within the trackers' limits. Raise `ValueError`."""
    from zlb.search.tracked_search import fit_to_trackers

    if request.checkpoint is not None:
        raise ValueError(
            "checkpoint is for searches without a tracker: trackers keep the progress themselves"
        )
    name = request.name or ""
    if not isinstance(name, str) or len(name) > TEXT_BYTES_MAX:
        raise ValueError(f"name must be a string of at most {TEXT_BYTES_MAX} characters, not {name!r:.40}")
    request = request.with_options(chunk_count=min(request.options.chunk_count, COUNT_MAX))
    job = fit_to_trackers(request.job, request.make_oracle())
    return request._replace(job=job)


def find_fallback(request: SearchRequest, error: ZlbError) -> tuple[SearchRequest, str] | None:
    """Return the request for another target and an explanation, if `error` allows one.

    Unreachable trackers are replaced by the peers that they listed earlier, and a grid that the user did not name by
    this machine.
    """
    target = request.target
    if error.exit_code is not ExitCode.UNREACHABLE:
        return None
    if target.peers and not target.is_named:
        if request.options.verify is Method.QUORUM:  # this machine alone would wait for a second peer
            return None
        reason = "no other peer of the grid answers: searching on this machine only"
        return request._replace(target=target._replace(peers=())), reason
    from zlb.drivers.state_dir import State
    from zlb.membership.peer_status import survey
    from zlb.tracker.tracker_client import TrackersUnreachable

    if not isinstance(error, TrackersUnreachable):
        return None
    known = State(target.state_dir, target.trackers).find_peers()
    peers = tuple(peer.endpoint for peer in survey(known, target.state_dir))
    if not peers:
        return None
    request = request._replace(
        target=target._replace(trackers=(), peers=peers, is_named=True),
        timeout_ns=min(filter(None, (request.timeout_ns, request.options.within_ns)), default=None),
    )
    share = f"{len(peers)} of {humanize.count(len(known), 'peer')} known from before"
    return request, f"{error}: asking {share}; the job ends with this process"
