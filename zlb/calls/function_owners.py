"""Decides whose Python functions a peer runs."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from pathlib import Path

from zlb.calls.other_pythons import OtherPythons
from zlb.membership.signing_key import fingerprint, is_signed, known_key
from zlb.wire.call_messages import RunOpen

PYTHON = f"{sys.version_info.major}.{sys.version_info.minor}"
"""Pickled functions run on the same minor version only."""


class FunctionOwners:
    """Whose functions run here: signed with this user's own keys, or with keys of these `fingerprints`.

    Our user's keys are in `state_dirs`. With a `refusal`, which says why, nobody's do.
    """

    def __init__(
        self, state_dirs: Sequence[Path] = (), fingerprints: Sequence[str] = (), refusal: str = ""
    ) -> None:
        self._state_dirs, self._refusal = state_dirs, refusal
        self._known = set(fingerprints)
        self._other_pythons = OtherPythons()

    def explain_refusal(self, key: bytes, python: str = PYTHON) -> str:
        """Return a line that says why functions signed with `key` do not run here; empty if they do."""
        if self._refusal:
            return self._refusal
        name = fingerprint(key)
        if name not in self._known:
            self._known.update(own.fingerprint for own in map(known_key, self._state_dirs) if own is not None)
        if name not in self._known:
            return f"it takes no functions from this key (zlb-peer --functions-from {name})"
        if python != PYTHON:
            return f"it has Python {PYTHON}, and the functions come from Python {python}"
        return ""

    def check_opening(self, request: RunOpen, signed: bytes) -> str | None:
        """See `protocols.calls.peer.CheckOpening`. Only a trusted submitter can make us fetch an interpreter."""
        if why := self.explain_refusal(request.key):
            return why
        if not is_signed(request.key, request.signature, signed):
            return "the signature is wrong"
        mismatch = self.explain_refusal(request.key, request.python)
        return mismatch and self._other_pythons.explain_refusal(request.python, mismatch)
