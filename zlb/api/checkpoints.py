"""`zlb.read_checkpoint`."""

import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from zlb.drivers.system.directories import default_state_dir
from zlb.jobs.submitter.checkpoint_jobs import collect_for_reading
from zlb.maps.checkpoint.reader import list_records


def read_checkpoint(path: str | os.PathLike[str]) -> Iterator[dict[str, Any]]:
    """Yield a dict for each stored result of the latest code, and then for each item that is still failed.

    The keys are `number`, `item`, `args`, `result`, `outcome`, `error`, `peer`, `started`, `duration_s` and
    `peak_bytes`. An instance of a class that cannot be imported becomes a namespace with its attributes. The file may
    be in use. It holds pickles, so read only one that you trust. A detached job that this machine has submitted with it
    is collected first. Raise `zlb.ZlbError`.
    """
    path = Path(path)
    collect_for_reading(Path(default_state_dir()), path)
    yield from list_records(path)
