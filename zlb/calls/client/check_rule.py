"""What `verify` asks of the calls of a function."""

from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from zlb.calls.client.call_queue import CallQueue
    from zlb.calls.client.verification import Check


class CheckRule(NamedTuple):
    """A quorum of `copies`, or a spot check of a `share` of the volunteers' calls. The defaults check nothing."""

    copies: int = 1
    share: float = 0.0
    withheld: tuple[str, ...] = ()
    """The submitter's variables that may explain a disagreement, because other machines do not get them."""
    trusted_suffice: bool = False
    """Whether only volunteers need the quorum."""

    @property
    def is_active(self) -> bool:
        return self.copies > 1 or self.share > 0

    def check_possible(self, has_peers: bool) -> None:
        """Raise `ValueError`."""
        if self.copies > 1 and not (has_peers or self.trusted_suffice):
            needed = f"verify=quorum:{self.copies} needs peers on {self.copies} machines"
            raise ValueError(f"{needed}, but this grid has no peers")

    def open_check(self, queue: CallQueue) -> Check | None:
        """Return the check for the calls of one `map` or `submit`, if they get any. Raise `ValueError`."""
        from zlb.calls.client.verification import Check

        referee = queue.find_referee()
        self.check_possible(has_peers=referee is not None)
        if referee is None or not self.is_active:
            return None
        queue.open_output_writer()
        return Check(referee, self.copies, self.share, self.withheld, self.trusted_suffice)
