"""Every change that zlb makes to a user's file is recorded first, and can be taken back.

    changes.py     `FileChanges`: the only way in which a delivery changes the user's files
    recorder.py    `Recorder`: one process's hold on the record of one job
    record.py      the stored format
    flusher.py     gets records and versions onto the disk, in batches
    versions.py    keeps a former version, and describes what is at a path
    reversal.py    takes steps back: for `zlb undo`, for a resumed run, and after a delivery has failed
    deletions.py   orders the steps of a delivery, so that deleted files come back first
    vacated_paths.py  decides whether a file that the user has since deleted comes back
    doubtful_outputs.py  keeps what may be the last copy of a temporary file
    old_outputs.py records what Snakemake would delete before a job
    upkeep.py      drops versions that have expired, or that fill a disk
    arrivals.py    has it make room for results from other machines

`protocols/undo/` has the rules. `jobs/undo.py` chooses a job, and `maps/checkpoint/resumption.py` keeps a checkpoint in
step with the files.
"""

from typing import NamedTuple


class JobDirectories(NamedTuple):
    """Where a plain `zlb undo` means a job, even if that has no record. Each is a real path, or empty."""

    unrecorded: str = ""
    """Where its items may change files without a record."""
    started_in: str = ""
    """Its working directory, if it may deliver files."""
    project_root: str = ""
