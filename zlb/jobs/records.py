"""What a job's folder stores besides the records of `calls/stored/formats.py`. Fields are only appended."""

from __future__ import annotations

from zlb.calls.commands.display import RunDisplay
from zlb.calls.stored.formats import Destination, Record


class SubmissionNote(Record):
    """What collecting needs to know of the submission, and how far it has come."""

    destination: Destination
    keeper_state_dir: str
    return_exceptions: bool = False
    display: RunDisplay | None = None
    """What `zlb wait` needs to print as `zlb run` would have."""
    token: str = ""
    """The directory by which peers prove that they share the submitter's."""
    is_complete: bool = False
    """Whether every item has succeeded and is here."""
    lists_replaceable: bool = True
    """Whether the submission has listed the files that its outputs may replace."""
    position: int = 0
    """Of the keeper's last delivery that is here. Only a keeper that deletes none needs this."""
    collected_round: int = -1
    """The latest round whose end was collected."""
