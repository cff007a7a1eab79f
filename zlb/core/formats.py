"""Version numbers of stored data, so that no release misreads or overwrites what a newer one wrote.

Each format declares a `StoredFormat` beside its reader, and checks the version before it parses or writes anything
else. JSON carries the version in the top-level field `format`, JSON Lines in that field of the first line, and a
directory in `format.json` (see `directory_versions`). Data without a version is version 1.

Raise a version only if older readers would misread or lose data, or drop a field that restricts access. Keep reading
all earlier versions, and migrate with one `replace_file` or one transaction, so that a crash leaves either the old data
or the new.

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
    """A kind of stored data: its name in messages, and the newest version that this release can read."""

    name: str
    version: int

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
        except (msgspec.MsgspecError, UnicodeError, RecursionError):
            return
        self.check(found, source)

    def encode_json(self, record: object) -> bytes:
        """Encode a struct or dict as a JSON object with the current version."""
        return msgspec.json.encode({"format": self.version, **msgspec.to_builtins(record)})
