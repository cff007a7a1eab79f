"""Files that describe the grid of a machine: `grid.json` of each member, and `members.json` of the owner.

A process that was started before an upgrade rewrites these files without the fields that it does not know. So a new
field that restricts access needs a new format, which that process refuses.
"""

import os
from collections.abc import Callable
from pathlib import Path

import msgspec
from msgspec import Struct

from zlb.core.errors import ExitCode, ZlbError
from zlb.core.formats import GRID_FILES, StoredFormat
from zlb.drivers.directory_versions import STATE_FORMAT, check_directory
from zlb.drivers.lending import NO_LIMITS, PeerLimits
from zlb.drivers.secret_files import MODE
from zlb.drivers.system.durable_files import replace_file
from zlb.drivers.system.locks import lock_folder
from zlb.wire.membership_messages import NameReply, SignedByGrid

GRID_FILE, MEMBERS_FILE, GRID_KEY_FILE = "grid.json", "members.json", "grid.pem"
FORMAT = GRID_FILES


class GridRecord(Struct):
    """The grid that this machine belongs to, known by its public key, and the machine's certificate."""

    grid: bytes
    name: str
    is_open: bool = False
    certificate: SignedByGrid | None = None
    """None for a guest of an open grid."""
    revocation: SignedByGrid | None = None
    """The list with the highest number. See `revocations`."""
    earlier_revocations: tuple[SignedByGrid, ...] = ()
    peers: tuple[str, ...] = ()
    """The endpoints of the owner's peer, with its key. Empty on the owner's machine."""
    local: str = ""
    """Where the peer that this machine started last is reached from here."""
    listen: str = ""
    """This and the next seven are the remembered settings: see `zlb.membership.peer_settings`."""
    advertise: str = ""
    functions_from: tuple[str, ...] = ()
    beacon: bool = False
    sandbox: bool = False
    allow_read: tuple[str, ...] = ()
    allow_network: bool = False
    trust_owner: bool = False
    last_options: tuple[str, ...] = ()
    """The names of the options of the last peer that `zlb doctor` checks."""
    addresses: tuple[str, ...] = ()
    """Where peers of other members were seen, the likeliest first: see `zlb.membership.addresses`."""
    invitations: tuple[bytes, ...] = ()
    """The signatures of the invitations used here. Empty in older files."""
    names: dict[str, NameReply] = msgspec.field(default_factory=dict)
    """The members that this machine has looked up: see `zlb.membership.member_names`."""
    limits: PeerLimits = NO_LIMITS
    """Those that `--save` or `--remember` has kept."""

    @property
    def revocations(self) -> tuple[SignedByGrid, ...]:
        """All lists of revoked keys that this machine keeps."""
        return (self.revocation, *self.earlier_revocations) if self.revocation else ()


def read_record[Content: Struct](
    path: Path, kind: type[Content], stored: StoredFormat = FORMAT
) -> Content | None:
    """Read a file. Return None if there is none. Raise `ZlbError` (USAGE) if it is unreadable, damaged or too new."""
    check_directory(path.parent, STATE_FORMAT)
    try:
        text = path.read_bytes()
        stored.check_json(text, path)
        return msgspec.json.decode(text, type=kind)
    except FileNotFoundError, NotADirectoryError:
        return None
    except PermissionError:
        if not os.path.lexists(path):  # the user may not enter the directory, as with another account's HOME
            return None
        # Treating this as "no grid" would start a member's services without keys.
        remedy = "if zlb was run with sudo, chown the state directory back to your account"
        raise ZlbError(f"{path} is not readable: {remedy}", ExitCode.USAGE) from None
    except OSError as error:
        raise ZlbError(f"{path}: {error.strerror}", ExitCode.USAGE) from None
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        remedy = "restore it from a backup; without one, rename it"
        remedy += " and join the grid again" if path.name == GRID_FILE else ""
        raise ZlbError(f"{path} is damaged ({error}): {remedy}", ExitCode.USAGE) from None


def change_record[Content: Struct](
    path: Path,
    kind: type[Content],
    change: Callable[[Content | None], Content],
    stored: StoredFormat = FORMAT,
) -> Content:
    """Replace the content of a file by the result of `change`, one process at a time. Raise `ZlbError` (USAGE).

    `stored` is the format of a file other than these two.
    """
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        with lock_folder(path.parent):
            changed = change(read_record(path, kind, stored))
            replace_file(path, stored.encode_json(changed), MODE)
    except OSError as error:
        raise ZlbError(f"{path}: {error.strerror}", ExitCode.USAGE) from None
    return changed
