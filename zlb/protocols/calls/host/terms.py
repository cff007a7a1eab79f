"""What a submitter and a peer agree on when a session opens. It never changes afterwards.

A peer trusts some submitters less than others. So a feature applies only if the `RunOpen` asks
for it and the peer grants it. A new one is a field of `SessionTerms` and a line in `agree_terms`. If the submitter must
know the outcome, `SessionTable` also puts it into the `RunOpened`.
"""

from dataclasses import dataclass

from zlb.core import limits
from zlb.core.ids import NodeId
from zlb.protocols.calls.host.driver import HostDriver
from zlb.wire.call_messages import RunOpen, derive_token
from zlb.wire.job_grant import MIRROR_SUFFIX


@dataclass(frozen=True, slots=True, kw_only=True)
class SessionTerms:
    """Whose session it is, and which features it has."""

    submitter: NodeId
    """The node at the other end: a program, or the keeper that runs a detached job in its place."""
    secret: bytes
    """The submitter's random bytes, by which a repeated `RunOpen` is recognised."""
    nonce: bytes
    """This peer's random bytes, so that the frames of an earlier session never apply to this one."""
    key: bytes
    """The key whose rights the calls have."""
    opener_key: bytes
    """The key that has signed the request. It differs from `key` if that was a keeper's."""
    job: str
    """The job of the keeper's grant; empty without one."""
    grant_expiry: int
    """When that grant ends. Only those of a keeper and its standby end at the same time."""
    python: str
    """The minor version that workers must have; empty if any will do."""
    environment: str
    """The file with the submitter's interpreter and variables, relative to its state directory."""
    keeps_results: bool
    """Whether large results stay here, to become arguments of later calls."""
    reserves_room: bool
    """Whether batches wait for room on the disk. A confined session has a quota instead."""
    is_nearby: bool
    """Whether the submitter is a keeper on this machine, which links output files instead of receiving them."""
    supplies_software: bool
    """Whether the submitter answers `SoftwareWanted`."""

    @property
    def token(self) -> bytes:
        """What each of the submitter's frames carries."""
        return derive_token(self.secret + self.nonce)

    @property
    def are_outputs_pinned(self) -> bool:
        """Whether a keeper on this machine adds large outputs to the store, so that the peer need not hash them."""
        return self.is_nearby and bool(self.job)

    @property
    def grace_ns(self) -> int:
        """How long the session outlasts its link."""
        if self.job.endswith(MIRROR_SUFFIX):
            return limits.MIRROR_GRACE_NS
        return limits.RUN_GRACE_NS

    def is_replaced_by(self, request: RunOpen, is_attached: bool) -> bool:
        """Return whether an accepted request ends this session."""
        grant = request.grant
        # A job has one runner. That cannot name an earlier one of another keeper, or from before a restore.
        if grant is not None and (grant.submitter, grant.job) == (self.key, self.job):
            # A keeper and its standby that cannot reach each other would end each other's items for ever.
            is_partner = grant.keeper != self.opener_key and grant.expires_wall_ns == self.grant_expiry
            return not (is_partner and is_attached)
        return request.key == self.opener_key and self.submitter in request.replaces


def agree_terms(submitter: NodeId, request: RunOpen, nonce: bytes, driver: HostDriver) -> SessionTerms:
    """Return the terms for an accepted request."""
    is_trusted = not driver.is_confined(request.submitter_key)
    is_same_machine = bool(driver.machine) and request.machine == driver.machine
    return SessionTerms(
        submitter=submitter,
        secret=request.secret,
        nonce=nonce,
        key=request.submitter_key,
        opener_key=request.key,
        job=request.grant.job if request.grant else "",
        grant_expiry=request.grant.expires_wall_ns if request.grant else 0,
        python=request.needed_python,
        environment=request.environment,
        keeps_results=is_trusted and request.keeps_results,
        reserves_room=is_trusted,
        is_nearby=is_trusted and is_same_machine,
        supplies_software=request.supplies_software,
    )
