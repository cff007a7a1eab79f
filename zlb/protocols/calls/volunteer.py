"""Checks what a volunteer sends in a run, before the scheduler acts on it.

A trusted peer could run any code in the submitter, so the scheduler and its driver take its word: that a blob arrives
in order, has a sensible size, and belongs to a batch. For a volunteer this filter makes those things true. It also
marks each result as `FinishedWithData`, so that the mark stays with the result whatever becomes of the session.
"""

from collections.abc import Mapping
from typing import Protocol

from msgspec.structs import astuple, replace

from zlb.core import limits
from zlb.core.humanize import escape_controls
from zlb.wire.call_batches import Died, Finished, NotRun
from zlb.wire.call_messages import BatchEnded, BlobPiece, CallBatch, CallOutput, FrameItem, RunStatus

TRUNCATED = b"\n[zlb: further output of this call is dropped]\n"


class FinishedWithData(Finished, frozen=True):
    """The outcome of a batch that a volunteer has finished. Its results must never be unpickled. It is not sent."""


class VolunteerViolation(Exception):
    """The volunteer has sent what no honest peer does. The text completes "it has sent"."""


def clean_text(text: str) -> str:
    return escape_controls(" ".join(text[: limits.TEXT_BYTES_MAX].split()))


class WatchedAttempt(Protocol):
    """What the filter needs of a `CallAttempt`."""

    batch: CallBatch
    printed_bytes: int


class VolunteerFilter:
    """A filter for what one volunteer sends in a run."""

    def __init__(self, attempts: Mapping[int, WatchedAttempt]) -> None:
        self._attempts = attempts
        self._sizes: dict[int, int] = {}
        """The blobs that the driver stores. Each waits for its last piece or for the end that names it."""
        self._named: set[int] = set()
        """The blobs that an end has named, and that are not complete."""
        self._next_piece = 0, 0
        """The blob that is arriving, or 0, and the offset. A channel sends one blob after another."""

    def check(self, item: FrameItem | BlobPiece) -> FrameItem | BlobPiece | None:
        """Return the item as the scheduler may see it; None to ignore it. Raise `VolunteerViolation`."""
        if isinstance(item, BlobPiece):
            self._check_piece(item)
        elif isinstance(item, BatchEnded):
            return self._check_end(item)
        elif isinstance(item, CallOutput):
            return self._limit_output(item)
        elif isinstance(item, RunStatus):
            return replace(item, reason=clean_text(item.reason))
        return item

    def _check_piece(self, piece: BlobPiece) -> None:
        if not self._next_piece[0] and piece.blob not in self._sizes:
            stored = sum(self._sizes.values()) + piece.size
            if piece.size > limits.VOLUNTEER_BLOB_BYTES_MAX or stored > 2 * limits.VOLUNTEER_BLOB_BYTES_MAX:
                raise VolunteerViolation(
                    f"results and files of more than {limits.VOLUNTEER_BLOB_BYTES_MAX:,} bytes"
                )
            if len(self._sizes) >= limits.VOLUNTEER_BLOBS_MAX:
                raise VolunteerViolation("too many results that belong to no call")
            self._sizes[piece.blob] = piece.size
            self._next_piece = (piece.blob, 0)
        end = piece.offset + len(piece.data)
        is_next = (piece.blob, piece.offset) == self._next_piece and piece.size == self._sizes[piece.blob]
        if not is_next or not piece.offset < end <= piece.size:
            raise VolunteerViolation("a piece of a result out of order")
        self._next_piece = (0, 0) if piece.is_last else (piece.blob, end)
        if piece.is_last and piece.blob in self._named:
            self._named.remove(piece.blob)
            del self._sizes[piece.blob]

    def _check_end(self, ended: BatchEnded) -> BatchEnded:
        outcome = ended.outcome
        if isinstance(outcome, Finished):
            if isinstance(outcome.results, int):
                self._name_blob(outcome.results)
            outcome = FinishedWithData(*astuple(replace(outcome, last_error="", decline_reason=0)))
        elif isinstance(outcome, Died):
            outcome = replace(outcome, how=clean_text(outcome.how))
        elif isinstance(outcome, NotRun):
            outcome = NotRun(clean_text(outcome.why))
        attempt = self._attempts.get(ended.number)
        expired = ended.expired and bool(attempt and attempt.batch.timeout_ns)
        return BatchEnded(ended.number, outcome, expired, ended.devices)

    def _name_blob(self, blob: int) -> None:
        if not blob or blob in self._named or len(self._named) >= limits.VOLUNTEER_BLOBS_MAX:
            raise VolunteerViolation("the end of a call without its results")
        if blob in self._sizes and blob != self._next_piece[0]:
            del self._sizes[blob]
        else:
            self._named.add(blob)

    def _limit_output(self, output: CallOutput) -> CallOutput | None:
        attempt = self._attempts.get(output.number)
        if attempt is not None and not output.data:  # a tail is neither printed nor accumulated
            return output
        if attempt is None or attempt.printed_bytes > limits.VOLUNTEER_OUTPUT_BYTES_MAX:
            return None
        attempt.printed_bytes += len(output.data)
        is_cut = attempt.printed_bytes > limits.VOLUNTEER_OUTPUT_BYTES_MAX
        return replace(output, stream=2, data=TRUNCATED) if is_cut else output
