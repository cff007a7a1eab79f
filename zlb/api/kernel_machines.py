"""Gives a search that sends its kernel the machines of a `Grid`, or of a command, which has none."""

from collections.abc import Callable
from typing import TYPE_CHECKING

from zlb.api.grid_queues import GridQueues, plan_tracking
from zlb.api.machines import GridMachines
from zlb.calls.client.call_queue import CallQueue
from zlb.calls.client.lifecycle import pack_spec
from zlb.calls.client.options import DEFAULT_OPTIONS, Options
from zlb.calls.packing.resources import cores_here
from zlb.calls.program.submitter.environment import NamedVariables
from zlb.calls.program.submitter.program_tracker import ProgramTracker
from zlb.core.config import Method
from zlb.maps.work_kind import FUNCTIONS
from zlb.membership.grid_target import GridTarget
from zlb.search.request import SearchRequest
from zlb.sent.kernel_calls import KernelCalls, open_kernel_calls, wrap_kernel

if TYPE_CHECKING:
    from zlb.sent.desk_calls import DeskCalls
    from zlb.sent.held.submission import HeldCallTerms, HeldSubmission


def open_grid_calls(
    machines: GridMachines, queue: CallQueue, options: Options, request: SearchRequest
) -> KernelCalls:
    """Raise what `open_kernel_calls` does."""
    options = options._replace(
        confirms_volunteers=request.sends_kernel and request.options.confirms_volunteers
    )
    return open_kernel_calls(queue, options, machines.read_check_rule(options), request)


def open_command_calls(
    target: GridTarget, verify: str | None, uses_volunteers: bool, request: SearchRequest
) -> KernelCalls:
    """Return the calls of a command's search. They end with the search."""
    machines, track_program = _plan_command_calls(target, uses_volunteers)
    queues = GridQueues(machines, None, track_program)
    try:
        return open_grid_calls(machines, queues.open_calls(), DEFAULT_OPTIONS.change(verify=verify), request)
    finally:
        queues.shut_down(wait=False, cancel_waiting=False, cancel_running=False)


def open_command_desk(request: SearchRequest) -> DeskCalls:
    """Return a worker of this machine for a command's search with browsers. Raise `TypeError` or `OSError`."""
    from zlb.sent.desk_calls import DeskCalls

    machines, track_program = _plan_command_calls(GridTarget(request.target.state_dir, 1), False)
    queue = GridQueues(machines, None, track_program).open_calls()
    hold = queue.hold()
    spec = pack_spec(hold, DEFAULT_OPTIONS, wrap_kernel(request, False))
    return DeskCalls(queue, hold, spec)


def open_grid_submission(
    machines: GridMachines, program: ProgramTracker, options: Options, request: SearchRequest
) -> HeldSubmission:
    """Raise `ValueError`."""
    from zlb.sent.held.submission import HeldSubmission

    if options.verify == Method.SHARES:
        raise ValueError("the keeper of a detached kernel checks no samples: use verify='quorum:2'")
    has_strangers = machines.uses_volunteers or request.options.lends
    request = request.with_options(confirms_volunteers=has_strangers and options.verify != Method.NONE)
    return HeldSubmission(request, plan_grid_terms(machines, program, options, request))


def plan_grid_terms(
    machines: GridMachines, program: ProgramTracker, options: Options, request: SearchRequest
) -> HeldCallTerms:
    from zlb.sent.held.submission import HeldCallTerms

    options = options._replace(confirms_volunteers=request.options.confirms_volunteers)
    return HeldCallTerms(program, options, machines.read_check_rule(options), machines.uses_volunteers)


def plan_command_terms(request: SearchRequest, verify: str | None) -> HeldCallTerms:
    """For a held search that was submitted earlier."""
    machines, track_program = _plan_command_calls(request.target, request.options.uses_volunteers)
    return plan_grid_terms(machines, track_program(), DEFAULT_OPTIONS.change(verify=verify), request)


def open_command_submission(
    request: SearchRequest, verify: str | None, uses_volunteers: bool
) -> HeldSubmission:
    machines, track_program = _plan_command_calls(request.target, uses_volunteers)
    return open_grid_submission(machines, track_program(), DEFAULT_OPTIONS.change(verify=verify), request)


def _plan_command_calls(
    target: GridTarget, uses_volunteers: bool
) -> tuple[GridMachines, Callable[[], ProgramTracker]]:
    """Return the machines of a command's search, and what makes the tracker of its program."""
    machines = GridMachines(FUNCTIONS, target.endpoints, target.state_dir, None, uses_volunteers)
    machines.target = target._replace(slots=target.slots or cores_here())
    variables = NamedVariables(None, has_volunteers=uses_volunteers)
    machines.list_withheld = variables.list_withheld
    return machines, plan_tracking(None, (), None, None, None, variables)
