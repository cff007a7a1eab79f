"""Answers what programs and the job commands ask of a peer."""

from __future__ import annotations

from zlb.core.ids import NodeId
from zlb.core.message import Message
from zlb.core.node import Core, Subcore
from zlb.nodes.linked_node import Absorb
from zlb.protocols.calls.host.call_host import CallHost
from zlb.protocols.jobs.access import NOT_YOURS, Access, find_program_access
from zlb.protocols.jobs.keeper import AnswerRequest
from zlb.protocols.membership.links import Links
from zlb.wire.call_messages import RunOpen, RunOrder
from zlb.wire.capabilities import explain_outdated_calls
from zlb.wire.function_messages import (
    FunctionsAnswer,
)
from zlb.wire.job_messages import JobReply, JobRequest, OrderProgram


class ProgramRequests(Subcore):
    """The entrance to a peer's `calls`. If it `keeps_jobs`, the driver answers the questions about stored jobs."""

    def __init__(self, owner: Core, absorb: Absorb, links: Links, calls: CallHost, keeps_jobs: bool) -> None:
        super().__init__(owner)
        self._absorb = absorb
        self._links = links
        self._calls = calls
        self._keeps_jobs = keeps_jobs

    def on_call_message(self, now: int, src: NodeId, message: Message) -> None:
        match message:
            case RunOpen() if why := self._explain_outdated(src):
                self._out += self._calls.refuse(src, message, why)
            case _:
                self._out += self._calls.on_message(now, src, message)

    def on_functions_ask(self, src: NodeId) -> None:
        """Only programs of release 0.1 ask that."""
        if why := self._explain_outdated(src):
            self._send(src, FunctionsAnswer(0, why))

    def on_job_request(self, now: int, src: NodeId, message: JobRequest) -> None:
        match message:
            case JobRequest(number, OrderProgram() as ask):
                self._send(src, JobReply(number, self._forward_order(now, src, ask)))
            case JobRequest() if self._keeps_jobs:
                role = self._links.role_of(src)
                self._emit(AnswerRequest(src, role, message, self._calls.list_programs(now)))
            case JobRequest(number):
                self._send(src, JobReply(number, "it keeps no jobs", programs=self._calls.list_programs(now)))

    def _explain_outdated(self, node: NodeId) -> str:
        """Return the refusal for a program of a release that is too old. It shows that after our name."""
        why = explain_outdated_calls(self._links.software_of(node))
        return why and f"this program ({node}) {why}"

    def _forward_order(self, now: int, asker: NodeId, ask: OrderProgram) -> str:
        """Return why the order was not passed on; empty if it was."""
        links = self._links
        program = self._calls.find_program(ask.job)
        if program is None:
            return f"the program of {ask.job} does not answer: give the command on its machine"
        access = find_program_access(
            links.role_of(asker), asker, links.find_own_role(), program, links.role_of(program)
        )
        if access is not Access.CONTROL:
            return NOT_YOURS
        self._absorb(now, self._calls.on_order(now, program, RunOrder(ask.job, ask.action)))
        return ""
