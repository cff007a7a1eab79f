"""Verifies the hits in task results, at one hash each.

Results return along the path that their task took, and the `worker` field is only a claim. So every node checks what
it receives before it passes it on. A false hit then never gets past an honest node, and the blame can go to the link
that delivered it, which cannot be forged.
"""

from functools import lru_cache

from zlb.core.work import Checker, Oracle, SearchRange
from zlb.wire.balancing_messages import TaskResult

ORACLES_KEPT = 64
"""Tasks of one run usually share their parameters, and building an oracle costs more than using it."""


class Unverifiable(Exception):
    """The kernel is missing on this node, or its check has failed. That says nothing about the result."""


class ResultChecks:
    """Checks results with the kernels that `checker` loads."""

    def __init__(self, checker: Checker) -> None:
        @lru_cache(ORACLES_KEPT)
        def find_oracle(kernel: str, params: bytes) -> Oracle | str:
            return checker(kernel, params, None)

        self._find_oracle = find_oracle

    def find_falsehood(self, search: SearchRange, result: TaskResult) -> str:
        """Return why `result` cannot be true, or "" if all its hits are right. Raise `Unverifiable`."""
        if not result.hits:
            return ""
        oracle = self._find_oracle(search.kernel, search.params)
        if isinstance(oracle, str):
            raise Unverifiable(oracle)
        for n, digest in result.hits:
            try:
                is_hit = search.start <= n < search.stop and (oracle.by_vote or oracle.check(n) == digest)
            except Exception as error:  # a kernel is third-party code, and must not end a peer
                raise Unverifiable(f"kernel {search.kernel} failed to check {n}: {error!r}") from error
            if not is_hit:
                return f"{result.worker} reported {n}, which is not a hit"
        return ""
