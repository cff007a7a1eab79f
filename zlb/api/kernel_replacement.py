"""Continues a search at the trackers with a kernel that the user supplies: a corrected one, or one for a new keeper."""

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING

from zlb.api.catalog.listing import Kind
from zlb.api.catalog.tracked_handles import TrackedHandle
from zlb.core.config import Method
from zlb.core.errors import ExitCode, ZlbError
from zlb.kernels import Kernel
from zlb.kernels.copies.versions import explain_unnameable, identify_version
from zlb.protocols.tracker.commands import FINISHED, NewKernel
from zlb.protocols.tracker.job_state import State
from zlb.protocols.tracker.queries import JobLine
from zlb.search.kernel_order import refuse_order
from zlb.search.reopening import reopen_search
from zlb.search.request import SearchRequest
from zlb.wire import values

if TYPE_CHECKING:
    from zlb.sent.held.submission import HeldCallTerms

PlanCalls = Callable[[SearchRequest, str | None], "HeldCallTerms"]
"""Returns how a keeper is to send the slices of a search, given its `verify`."""


def retry_with_kernel(search: TrackedHandle, kernel: Kernel, file: str, plan_calls: PlanCalls) -> bool:
    """Return False if the search has finished. Raise `ZlbError`, and `ValueError` if the kernel does not suit it.

    `file` is the `--algo` that defines the kernel, if there is one.
    """
    details = search.read_details()
    entry = details.entry
    if entry.line.status in FINISHED:
        return False
    if entry.state.state not in (State.STOPPED, State.ENDED):
        why = f"{search.job} is {entry.state.state}, and keeps its kernel"
        raise ZlbError(f"{why}. To replace that, first end it: zlb cancel {search.job}", ExitCode.FAILED)
    request = details.request
    assert request is not None
    if not request.has_users_kernel:
        raise ValueError(f"{search.job} has no kernel of yours to replace")
    params = values.unpack(request.job.params)
    kernel.validate(params, list(request.job.spans))
    refuse_order(kernel, "continue a search at the trackers", request.job.rule)
    _confirm_best(entry.line, kernel, params)
    if entry.kind is not Kind.HELD_SEARCH:
        new = _describe_installed(request, kernel)
        is_changed = new.version != request.options.kernel_version
        return reopen_search(search.connect(), entry.line, new if is_changed else None)
    from zlb.sent.held.submission import replace_kernel

    job = request.job._replace(kernel=kernel.name)
    request = request._replace(job=job, kernel=kernel, params=params).with_options(kernel_file=file)
    is_default = request.options.call_verify == Method.NONE and request.options.confirms_volunteers
    verify = None if is_default else request.options.call_verify or None
    replace_kernel(request, plan_calls(request, verify), search.connect(), entry.line)
    return True


def _confirm_best(line: JobLine, kernel: Kernel, params: Mapping[str, object]) -> None:
    """Further hits have to beat the best so far, so a kernel with other results would lose its own."""
    if line.best is None:
        return
    n, digest = line.best
    why = f"{line.job} has its best hit at {n}, for which this kernel"
    remedy = "so their results cannot be compared: submit a new search"
    try:
        found = kernel.checker(params)(n)
    except Exception as error:
        raise ValueError(f"{why} raises {error!r}, {remedy}") from error
    if found != digest:
        raise ValueError(f"{why} has another result, {remedy}")


def _describe_installed(request: SearchRequest, kernel: Kernel) -> NewKernel:
    """Peers have such a kernel themselves, so only its version can change."""
    name = request.job.kernel
    if kernel.name != name:
        raise ValueError(f"{request.job.id} runs the installed kernel {name}, and can go on only with that")
    if why := explain_unnameable(kernel):
        raise ValueError(f"other machines cannot search with their installed {name}, because {why}")
    return NewKernel(name, identify_version(kernel))
