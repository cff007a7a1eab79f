"""Version numbers of stored data, so that no release misreads or overwrites what a newer one wrote.

The end of this file lists each format. Its reader checks the version before it parses or writes anything else.
JSON carries the version in the top-level field `format`, JSON Lines in that field of the first line, and a
directory in `format.json` (see `directory_versions`). Data without a version is version 1.

Raise a version only if older readers would misread or lose data, or drop a field that restricts access. Keep reading
all earlier versions, and migrate with one `replace_file` or one transaction, so that a crash leaves either the old data
or the new. Code that only earlier versions need stands in the package's `older/` folder, and `.importlinter` names the
modules that may import it.

SQLite databases (tracker logs, mining ledgers, checkpoints of maps) have their version in `user_version`, and tracker
snapshots in the field `format`. Certificates have it in the field `certificate`, invitations in the prefix `zlb1:`, and
the directories of `serve-names` in the last byte of each sector. Caches have none.
"""

from typing import NamedTuple

import msgspec

from zlb.core.errors import ExitCode, ZlbError


class NewerFormat(ZlbError):
    """The error raised when stored data is from a newer release.

    Not a `ValueError`, which readers of caches treat as damage.
    """


class Versioned(msgspec.Struct):
    """The field that all versions of a JSON or MessagePack object share."""

    format: int = 1


class StoredFormat(NamedTuple):
    """A kind of stored data."""

    name: str
    """For messages."""
    version: int
    """The newest one. This release reads it, and all versions from 1 on."""
    reader: str
    """The module that opens it."""
    older_reader: str = ""
    """The module with what only earlier versions need, if there is any."""

    def check(self, found: int, source: object) -> None:
        """Raise `NewerFormat` (USAGE) if version `found` is too new. `source` is a path or a noun phrase."""
        if found > self.version:
            raise NewerFormat(
                f"{source} was written by a newer zlb ({self.name} format {found}; this version of zlb reads up to "
                f"{self.version}) and was left unchanged: upgrade zlb on this machine, and restart its processes",
                ExitCode.USAGE,
            )

    def check_json(self, text: str | bytes, source: object) -> None:
        """Check the version of a JSON object. Malformed text passes: the format's own parser reports it better."""
        try:
            found = msgspec.json.decode(text, type=Versioned).format
        except msgspec.MsgspecError, UnicodeError, RecursionError:
            return
        self.check(found, source)

    def encode_json(self, record: object) -> bytes:
        """Encode a struct or dict as a JSON object with the current version."""
        encoded = msgspec.json.encode(record)
        fields = msgspec.json.decode(encoded, type=dict[str, msgspec.Raw])  # no copy of each value
        return msgspec.json.encode({"format": self.version, **fields})


STATE_DIRECTORY = StoredFormat("state directory", 1, "zlb.drivers.directory_versions")
GRID_FILES = StoredFormat("grid file", 2, "zlb.membership.grid_files")
HOST_LIST = StoredFormat("list of hosts", 1, "zlb.membership.added_hosts")
HOST_OPTIONS = StoredFormat("options of an added host", 1, "zlb.hosts.remote.agent")
HOST_TRACKER_OPTIONS = StoredFormat("options of an added host's tracker", 1, "zlb.hosts.remote.host_tracker")
TRACKER_LIST = StoredFormat("list of trackers", 1, "zlb.tracker.known_clusters", "zlb.tracker.older.clusters")
TRACKER_DIRECTORY = StoredFormat("tracker directory", 1, "zlb.tracker.raft_store")
TRACKER_SNAPSHOT = StoredFormat("tracker snapshot", 4, "zlb.protocols.tracker.registry")
SEARCH_CHECKPOINT = StoredFormat(
    "checkpoint", 1, "zlb.search.checkpoint_file", "zlb.search.older.checkpoint_code"
)
SEARCH_NOTE = StoredFormat("search note", 1, "zlb.search.search_notes")
MINING_LEDGER = StoredFormat("mining ledger", 2, "zlb.mining.store", "zlb.mining.older.ledger_1")
MAP_CHECKPOINT = StoredFormat("map checkpoint", 3, "zlb.maps.checkpoint.store", "zlb.maps.older.checkpoint_1")
JOB_FOLDER = StoredFormat("job folder", 6, "zlb.jobs.folder", "zlb.jobs.older.format_1")
COLLECTED_RESULTS = StoredFormat("job folder", 2, "zlb.jobs.submitter.collected", "zlb.jobs.older.format_1")
RUN_RECORD = StoredFormat("record of a run", 1, "zlb.calls.runners.run_records")
CHANGE_RECORD = StoredFormat(
    "record of changes", 1, "zlb.workspace.undo.record", "zlb.workspace.older.backups"
)
NUMBERED_FILES = StoredFormat("numbered files", 1, "zlb.files.numbered_files")
DIRECTORY_ENTRY = StoredFormat("directory entry", 1, "zlb.protocols.files.directory_format")
LENDING_RECORD = StoredFormat("lending record", 1, "zlb.browsers.record")
RECORDED_RUN = StoredFormat("recorded run", 1, "zlb.sim.scenarios.recorded_run")
