"""Tells the present keeper of a job from a former one."""

from zlb.core import limits
from zlb.wire.job_grant import JobGrant


class LatestGrants:
    """A peer's memory of who keeps each recent job. Of two grants, the one that expires later was signed later."""

    def __init__(self) -> None:
        self._latest: dict[tuple[bytes, str], JobGrant] = {}

    def admit(self, grant: JobGrant) -> bool:
        """Note a valid grant. Return False if its job has since moved to another keeper."""
        key = grant.submitter, grant.job
        latest = self._latest.get(key, grant)
        if grant.expires_wall_ns < latest.expires_wall_ns:
            return grant.keeper == latest.keeper  # which may have been restored from a backup
        self._latest.pop(key, None)
        self._latest[key] = grant
        if len(self._latest) > limits.GRANTS_KNOWN_MAX:
            del self._latest[next(iter(self._latest))]
        return True
