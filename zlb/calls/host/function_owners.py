"""Decides whose Python functions a peer runs, and which of them in its sandbox."""

import time
from collections.abc import Sequence
from pathlib import Path

from zlb.calls.pool.confinement import Confinement
from zlb.calls.pool.other_pythons import OtherPythons
from zlb.calls.pool.replaced_files import explain_replacement
from zlb.calls.pool.submitter_environment import SubmitterEnvironment
from zlb.core.humanize import clip
from zlb.drivers.bus.link_guard import Rules
from zlb.drivers.system.host_name import read_host_name
from zlb.membership.signing_key import fingerprint, is_signed, known_key
from zlb.protocols.calls.host.driver import LacksPython
from zlb.wire.call_messages import OTHER_PYTHON, RunOpen
from zlb.wire.capabilities import CURRENT, explain_old_python
from zlb.wire.job_grant import JobGrant

PYTHON = CURRENT.python
"""Pickled functions run on the same minor version only."""


class FunctionOwners:
    """The policy for whose functions run here.

    They are signed with this user's own keys, or with keys of these `fingerprints`.

    Our user's keys are in `state_dirs`, of which the first is the peer's.
    With a `refusal`, which says why, nobody's do. With a `confinement`, those
    of all other keys run there. In a grid, its `rules` say which keys are revoked, and which belong to the owner's own
    machines, whose functions run here with `trusts_owner`.
    """

    def __init__(
        self,
        state_dirs: Sequence[Path] = (),
        fingerprints: Sequence[str] = (),
        refusal: str = "",
        confinement: Confinement | None = None,
        rules: Rules | None = None,
        trusts_owner: bool = False,
        is_owners_machine: bool = False,
    ) -> None:
        self._is_owners_machine = is_owners_machine
        self._rules = rules
        self._trusts_owner = trusts_owner
        self.confinement = confinement
        self._state_dirs = state_dirs
        self._refusal = refusal
        self._listed = frozenset(fingerprints)
        self._own_keys: set[bytes] = set()
        self._other_pythons = OtherPythons()

    def find_confinement(self, key: bytes) -> Confinement | None:
        """Return where an accepted run of that key is confined; None if it has the rights of our user."""
        return None if self.confinement is None or self._is_trusted(key) else self.confinement

    def find_submitter(self, key: bytes, file: str) -> SubmitterEnvironment | None:
        """Return the environment of a submitter with this host and state directory, else None. Raise `OSError`."""
        if not (file and self._is_ours(key)):
            return None
        submitter = SubmitterEnvironment.read(self._state_dirs[0] / file)
        if submitter is None or submitter.host != read_host_name():
            return None
        return submitter

    def explain_refusal(self, key: bytes, python: str = PYTHON) -> str:
        """Return why functions signed with `key` do not run here unconfined; empty if they do."""
        if self._refusal:
            return self._refusal
        if self._is_revoked(key):
            return "this key was revoked by the owner of the grid"
        if not self._is_trusted(key):
            why = "it takes no functions from this key"
            if self.confinement is not None:
                why += " outside its sandbox, as a keeper would need"
            return f"{why} (zlb-peer {self._suggest_trust(key)})"
        return _explain_mismatch(python)

    def _suggest_trust(self, key: bytes) -> str:
        """Someone else's machine is not advised to trust all of the owner's."""
        if self._rules is None:
            return f"--functions-from {fingerprint(key)}"
        if self._is_owners_machine and self._rules.is_owners_signer(key, int(time.time())):
            return "--trust-owner --save"
        return f"--functions-from {fingerprint(key)} --save"

    def check_opening(self, request: RunOpen, signed: bytes) -> str | LacksPython | None:
        """See `HostDriver.check_opening`. Only an accepted submitter can make us fetch an interpreter."""
        key = request.submitter_key
        grant = request.grant
        if grant and grant.keeper != request.key:
            return "the job's grant is for another keeper"
        if grant and (why := self.explain_void_grant(grant, time.time_ns())):
            return why
        if grant and grant.certificate and self._rules is not None:
            self._rules.introduce(grant.certificate)
        may_be_confined = self.confinement is not None and not (self._refusal or self._is_revoked(key))
        if not may_be_confined and (why := self.explain_refusal(key)):
            return why
        if not is_signed(request.key, request.signature, signed):
            return "the signature is wrong"
        if why := explain_replacement():
            return why
        return self._check_interpreter(request)

    def _check_interpreter(self, request: RunOpen) -> str | LacksPython | None:
        if why := explain_old_python(request.needed_python):
            return f"{_explain_mismatch(request.needed_python)} ({why})"
        try:
            submitter = self.find_submitter(request.submitter_key, request.environment)
        except OSError as error:
            return clip(str(error))
        if submitter and not submitter.explain_missing(needs_zlb=False):
            return ""
        if request.supplies_python and self.find_confinement(request.submitter_key) is None:
            return ""
        mismatch = _explain_mismatch(request.needed_python)
        return mismatch and self._other_pythons.explain_refusal(request.python, mismatch)

    def explain_void_grant(self, grant: JobGrant, wall_ns: int) -> str:
        """Return why a grant no longer lets its keeper act for its submitter; empty if it does."""
        if not is_signed(grant.submitter, grant.signature, grant.signed):
            return "the signature of the job's grant is wrong"
        if wall_ns >= grant.expires_wall_ns:
            return (
                "the job's grant has expired: zlb retry on the machine that has submitted it signs a new one"
            )
        if self._is_revoked(grant.submitter):
            return "the machine that has submitted the job was revoked"
        # The keeper's own peer stops too: the submitter can no longer cancel the job, and is told to submit it again.
        is_keeper_revoked = self._rules is not None and self._rules.is_signer_revoked(grant.keeper)
        return "the job's keeper was revoked" if is_keeper_revoked and grant.keeper != grant.submitter else ""

    def explain_unwelcome(self, grant: JobGrant) -> str:
        """Return why this peer does not keep the job of a grant; empty if it does.

        A job's runner is not confined. It loads the submitter's pickles, and runs the calls that check volunteers.
        """
        if grant.certificate and self._rules is not None:
            self._rules.introduce(grant.certificate)
        why = self.explain_refusal(grant.submitter)
        return why and f"the keeper no longer runs its submitter's code: {why}"

    def _is_revoked(self, key: bytes) -> bool:
        """A removed machine can still use its own peer."""
        return self._rules is not None and self._rules.is_signer_revoked(key) and not self._is_ours(key)

    def _is_trusted(self, key: bytes) -> bool:
        if self._is_revoked(key):
            return False
        if fingerprint(key) in self._listed or self._is_ours(key):
            return True
        rules = self._rules if self._trusts_owner else None
        return rules is not None and rules.is_owners_signer(key, int(time.time()))

    def _is_ours(self, key: bytes) -> bool:
        if key not in self._own_keys:  # a key is created when it is first used
            self._own_keys.update(own.public for own in map(known_key, self._state_dirs) if own is not None)
        return key in self._own_keys


def _explain_mismatch(python: str) -> str:
    if python in ("", PYTHON):
        return ""
    return f"{OTHER_PYTHON} {PYTHON}, and the functions come from Python {python}"
