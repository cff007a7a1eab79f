"""Keeps the search of a kernel that carries state in order, in one thread of this process."""

import logging

from zlb.core.config import Method
from zlb.core.work import StopRule
from zlb.kernels.function_kernel import FunctionKernel
from zlb.search.request import SearchRequest

REMEDY = (
    "For more cores and machines, make each result depend only on its own integer: "
    "fill tables before the search, seed generators with the integer, or use functools.cache"
)


def explain_order(kernel: object, rule: StopRule = StopRule.ALL) -> str:
    """Return why a kernel's candidates must be tested in order; empty if any order will do."""
    if not isinstance(kernel, FunctionKernel):
        return ""
    from zlb.kernels.state.carried_state import find_carried_state
    from zlb.search.copies.kernel_snapshots import choose_own_modules

    ends_at_hit = rule in (StopRule.FIRST, StopRule.LOWEST)
    try:
        name = find_carried_state(kernel, choose_own_modules(kernel), ends_at_hit)
    except RecursionError:
        return f"{kernel.name} is nested too deeply for zlb to see whether its calls depend on each other"
    return name and f"{kernel.name} reads `{name}`, in which an earlier call may have stored something"


def refuse_order(kernel: object, what: str, rule: StopRule = StopRule.ALL) -> None:
    """Raise `ValueError` if a kernel must run in order. `what` is then impossible."""
    if why := explain_order(kernel, rule):
        raise ValueError(f"{why}, so it runs only in order, in your own process, and cannot {what}. {REMEDY}")


def keep_order(request: SearchRequest, wants_others: bool = False) -> SearchRequest:
    """Return the request for one thread here, if its kernel needs that.

    Raise `ValueError` if the user has asked for other machines: by the request, or as `wants_others` says.
    """
    target = request.target
    has_named_others = (target.is_named and bool(target.endpoints)) or target.engine is not None
    if wants_others or has_named_others or request.options.verify is Method.QUORUM:
        refuse_order(request.kernel, "use other machines", request.job.rule)
        return request
    why = explain_order(request.kernel, request.job.rule)
    if not why:
        return request
    from zlb.kernels.ordered_kernel import OrderedKernel

    assert isinstance(request.kernel, FunctionKernel)
    logging.getLogger("zlb").warning(
        "%s, so plain Python computes it in order, in one thread. %s", why, REMEDY
    )
    kernel = request.kernel.rank() if request.job.rule.is_ranked else request.kernel
    return request._replace(
        target=target._replace(slots=1, peers=(), trackers=(), is_named=True, follows_grid=False),
        kernel=OrderedKernel(kernel, request.params, request.job.spans),
    )
