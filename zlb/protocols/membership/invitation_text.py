"""Invitations as one line of text, `zlb1:…`, with the address and the key of a peer that lets machines join."""

import base64
import hashlib
import re
from contextlib import suppress
from typing import Annotated

import msgspec
from msgspec import Meta, Struct

from zlb.core.endpoints import with_key
from zlb.core.ids import Endpoint
from zlb.core.limits import ADDRESSES_TOLD_MAX, ENDPOINT_BYTES_MAX
from zlb.wire.membership_messages import Public, SignedByGrid

PREFIX = "zlb1:"
_FOREIGN = re.compile(r"[^A-Za-z0-9_:-]")
CHECKSUM_BYTES = 4
TEXT_MAX = 2_048
"""Some 270 characters are usual."""
Address = Annotated[str, Meta(max_length=ENDPOINT_BYTES_MAX)]


class InvitationText(Struct, array_like=True, frozen=True):
    """`addresses` (`HOST:PORT`) and the CURVE key `curve` of a peer of the grid `grid`, which accepts new machines."""

    addresses: Annotated[tuple[Address, ...], Meta(max_length=ADDRESSES_TOLD_MAX)]
    """Empty if the inviting machine had no network."""
    curve: Public
    grid: Public
    is_open: bool
    invitation: SignedByGrid

    @property
    def endpoints(self) -> tuple[Endpoint, ...]:
        """Where that peer listens."""
        return tuple(with_key(f"tcp://{address}", self.curve) for address in self.addresses)


def write_invitation(invitation: InvitationText) -> str:
    """Return the line."""
    packed = msgspec.msgpack.encode(invitation)
    return PREFIX + base64.urlsafe_b64encode(packed + _checksum(packed)).decode().rstrip("=")


def read_invitation(text: str) -> InvitationText:
    """Return the first complete invitation in `text`, which may be a whole mail, wrapped and quoted.

    Raises `ValueError` with one line for people.
    """
    candidates = _FOREIGN.sub("", text).split(PREFIX)[1:]
    if not candidates:
        if re.search(r"zlb[1-9][0-9]*:", text):
            raise ValueError("this invitation was made by a newer zlb: upgrade zlb on this machine")
        raise ValueError(f"an invitation must begin with {PREFIX}")
    for candidate in candidates:
        if invitation := _decode_start(candidate[:TEXT_MAX].replace(":", "")):
            return invitation
    raise ValueError("this invitation is incomplete: copy all of it")


def _decode_start(digits: str) -> InvitationText | None:
    """Words after an invitation look like more base64, so only the checksum shows where it ends."""
    if len(digits) % 4 == 1:  # less than a byte
        digits = digits[:-1]
    packed = base64.urlsafe_b64decode(digits + "==")
    for end in range(len(packed)):
        if packed.startswith(_checksum(packed[:end]), end):
            with suppress(msgspec.MsgspecError, UnicodeDecodeError):  # the checksum matched by chance
                return msgspec.msgpack.decode(packed[:end], type=InvitationText)
    return None


def _checksum(packed: bytes) -> bytes:
    return hashlib.sha256(packed).digest()[:CHECKSUM_BYTES]
