"""What has come of some consecutive calls of a `map`, on its way from the runner to the consumer."""

from collections.abc import Sequence
from concurrent.futures import CancelledError
from typing import Any, NamedTuple

from zlb.calls.packing.pickled_calls import unpack_with_notices
from zlb.protocols.calls.attempts import AttemptRecord
from zlb.store.blobs import Blob


class Unpacked(NamedTuple):
    """A value for each call, and the exceptions of those that have failed, by index."""

    values: list[Any]
    errors: dict[int, BaseException]
    size: int = 0
    notices: Sequence[tuple[str, str]] = ()
    """The worker's, which have been relayed. Of results that came as plain data, only those about missed paths."""


class MapDelivery(NamedTuple):
    """The outcome of consecutive calls.

    `results` stay packed for as long as possible. An exception applies to all the calls.
    """

    calls: int
    results: bytes | Blob | BaseException | Unpacked
    where: str = ""
    """The peer that ran them; empty for this machine."""
    is_resumed: bool = False
    """Whether they come from a checkpoint."""
    failed: int = 0
    last_error: str = ""
    """These two repeat what is in packed results, for the tally."""
    unchecked_rows: Sequence[Any] = ()
    """Their arguments, if the calls must be redone in case a spot check catches the peer."""
    attempt: AttemptRecord | None = None
    printed: bytes = b""
    """These two are for a journal. There is no attempt if the calls have not started."""

    @property
    def size(self) -> int:
        if isinstance(self.results, Blob | Unpacked):
            return self.results.size
        return len(self.results) if isinstance(self.results, bytes) else 0

    def count_failures(self) -> int:
        """Return how many of the calls have failed, without unpacking. A cancelled call has not."""
        if isinstance(self.results, Unpacked):
            return sum(not isinstance(error, CancelledError) for error in self.results.errors.values())
        if isinstance(self.results, BaseException):
            return 0 if isinstance(self.results, CancelledError) else self.calls
        return self.failed

    def load_first_error(self) -> BaseException:
        errors = self.unpack().errors
        if not errors:  # the peer's count was wrong
            return RuntimeError(self.last_error)
        return errors[min(errors)]

    def unpack(self, warns: bool = True) -> Unpacked:
        if isinstance(self.results, Unpacked):
            return self.results
        if isinstance(self.results, BaseException):
            error = self.results
        else:
            try:
                values, errors, notices = unpack_with_notices(self.results, self.where, warns)
            except (Exception, SystemExit) as raised:  # noqa: BLE001 - unpickling imports modules
                errors = {-1: raised}
            if -1 not in errors:
                return Unpacked(values, errors, self.size, notices)
            error = errors[-1]
        return Unpacked([None] * self.calls, dict.fromkeys(range(self.calls), error))
