"""Decides where a user's kernel runs: here, on machines that know it by name, or on machines to which it is sent.

A search by name runs as leases, also on volunteers and at trackers, so a kernel is sent only where that cannot work:

    the user has given   and the target is   so it is
    anything             this machine        run here: see `kernel_runs.py`
    a name               any other           named
    a file               any other           sent
    the kernel itself    an engine           named if it is installed here, else sent
    the kernel itself    peers               named if one has the same version, else sent. With trackers none may have
                                             another version, as it might coordinate.

A detached search is the same, except that a keeper holds the kernel that it sends: see `zlb.sent.held`.

An engine's workers are not asked, and peers may not answer in time. If a search by name then fails because its machines
lack that version, the kernel is sent after all.
"""

import random
import time
from enum import Enum, auto

from zlb.core.config import Method
from zlb.core.events import JobEnded
from zlb.core.ids import Endpoint
from zlb.core.work import UNKNOWN_KERNEL
from zlb.drivers.random_names import draw_node_id
from zlb.kernels import OTHER_VERSION, kernel_names
from zlb.search.request import SearchRequest

ENDS_WITH_PROGRAM = (
    "the trackers only supply the peers: a search that sends its kernel ends with this program"
)


class Origin(Enum):
    """How the user has given a kernel."""

    NAME = auto()
    FILE = auto()
    OBJECT = auto()


class Route(Enum):
    HERE = auto()
    NAMED = auto()
    SENT = auto()


def choose_route(request: SearchRequest, origin: Origin) -> Route:
    """This may ask the peers. Raise `ZlbError` if no tracker answers."""
    target = request.target
    if target.engine is None and not target.endpoints:
        return Route.HERE
    if origin is Origin.FILE or (origin is Origin.OBJECT and _cannot_be_named(request)):
        return Route.SENT
    return Route.NAMED


def has_lacked_kernel(ended: JobEnded) -> bool:
    """Return whether a search by name has failed because its machines lack the kernel. Reports say that in words."""
    reasons = UNKNOWN_KERNEL, OTHER_VERSION
    return ended.status == "failed" and not ended.tested and any(reason in ended.detail for reason in reasons)


def send_kernel(request: SearchRequest) -> SearchRequest:
    """Return a request that this process coordinates, and whose slices are calls. Those do the checks by repetition."""
    options = request.options
    limits_ns = filter(None, (request.timeout_ns, options.within_ns))
    has_samples = options.verify is not Method.NONE and request.can_verify(Method.SHARES)
    request = request._replace(
        target=request.target._replace(peers=(), trackers=()),
        timeout_ns=min(limits_ns, default=None),
        sends_kernel=True,
    )
    return request.with_options(verify=Method.SHARES if has_samples else Method.NONE, copies=1, within_ns=0)


def _cannot_be_named(request: SearchRequest) -> bool:
    from zlb.kernels.copies.versions import explain_unnameable

    if explain_unnameable(request.original_kernel):
        return True
    if request.target.engine is not None:
        return request.job.kernel not in kernel_names()
    return not request.can_verify(request.options.verify) or _do_peers_lack(request)


def _do_peers_lack(request: SearchRequest) -> bool:
    from zlb.kernels.copies.versions import identify_version, is_same_version

    target = request.target
    peers = target.peers
    if target.trackers:
        from zlb.tracker.tracker_client import find_peers

        peers = find_peers(target.trackers, target.state_dir)
    ours = identify_version(request.original_kernel)
    versions = _ask_peers(request, peers, None if target.trackers else ours) if peers else set()
    if not versions:
        return False
    matching = {version for version in versions if is_same_version(ours, version)}
    has_others = bool(versions - matching - {""})
    return not matching or (has_others and bool(target.trackers))


def _ask_peers(request: SearchRequest, peers: tuple[Endpoint, ...], enough: str | None) -> set[str]:
    """Return the different versions that they have: see `KernelInquiry`."""
    from zlb.drivers.reactor import Reactor
    from zlb.membership.connections import open_bus
    from zlb.nodes.kernel_inquiry import KernelInquiry

    bus = open_bus(draw_node_id("u"), request.target.state_dir, peers, dials_peers=True)
    inquiry = KernelInquiry(bus.me, time.time_ns(), peers, request.job.kernel, enough, random.Random())
    Reactor(inquiry, bus, lambda event: None).run()
    return set(inquiry.versions.values())
