"""A user's kernel as one search has it."""

from typing import NamedTuple

from zlb.kernels.copies.change_watch import ChangeWatch
from zlb.kernels.copies.kernel_copy import KernelCopy
from zlb.kernels.interface import Kernel

NAMED_MAX = 5


class KernelSnapshot(NamedTuple):
    """See `search/copies/kernel_snapshots.py`."""

    original: Kernel
    kernel: Kernel
    """What this process runs: a copy, or else the original."""
    copy: KernelCopy | None
    uncopied: str
    """Why the search shares something with the program, if it does."""
    tie: str
    """Why it must not leave this process; empty if it may."""
    watch: ChangeWatch

    def require_untied(self) -> None:
        if self.tie:
            raise TypeError(f"{self.kernel.name} can run only in your own process, because {self.tie}")

    def explain_change(self) -> str:
        """Return why the results so far do not count; empty if they do."""
        changed = self.watch.list_changed()
        if not changed:
            return ""
        return (
            f"{', '.join(changed[:NAMED_MAX])} changed during the search, which has no copy, as {self.uncopied}. "
            "Wait for the search before you change it"
        )
