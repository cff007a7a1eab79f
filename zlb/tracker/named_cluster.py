"""A cluster that is given by its machines' names alone, as in `--cluster lab1,lab2,lab3`.

That form implies the data directory, which may hold the log of another cluster. The log's members do not show that,
because they change while the command line stays. So the directory also keeps the list with which it was last started.
"""

from collections.abc import Collection
from pathlib import Path

from zlb.core.errors import ExitCode, ZlbError
from zlb.core.ids import NodeId
from zlb.core.replica import Configuration, Saved
from zlb.drivers.system.durable_files import replace_file
from zlb.protocols.raft.log import Log
from zlb.protocols.raft.majority import members

LIST_FILE = "cluster-list"


def claim_log(data: Path, saved: Saved, names: Collection[NodeId]) -> None:
    """Note that `data`, which holds `saved`, is for these machines. Raise `ZlbError` (USAGE) if it is for others."""
    file = data / LIST_FILE
    listed = ",".join(sorted(names)).encode()
    logged = _list_members(saved)
    try:
        is_same_list = file.exists() and file.read_bytes() == listed
        if logged and logged != sorted(names) and not is_same_list:
            raise refuse_log(data, logged)
        if not is_same_list:
            replace_file(file, listed)
    except OSError as error:
        raise ZlbError(f"{file}: {error.strerror}", ExitCode.USAGE) from None


def refuse_log(data: Path, logged: Collection[NodeId]) -> ZlbError:
    return ZlbError(
        f"{data} holds the log of another cluster, with {', '.join(logged)}. To keep its jobs, start this tracker as "
        "before, and use zlb tracker add. For a new cluster, give a new --data DIR",
        ExitCode.USAGE,
    )


def _list_members(saved: Saved) -> list[NodeId]:
    """Return none until a cluster has formed, so that a mistyped list can be corrected."""
    log = Log(saved, Configuration(()))
    if not log.last:
        return []
    _, configuration = log.configuration
    return sorted(members(configuration))
