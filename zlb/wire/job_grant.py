"""The permit with which a keeper runs a job. Job folders store it, and several messages carry it."""

from typing import Annotated

import msgspec
from msgspec import Meta, Struct

from zlb.core.message import Count, Name
from zlb.wire.function_messages import PublicKey
from zlb.wire.membership_messages import SignedByGrid

MIRROR_SUFFIX = ".mirror"
"""Follows the job's id in a grant with which a keeper or standby reads the other's copy."""


class JobGrant(Struct, array_like=True, frozen=True, gc=False):
    """A permit that lets the key `keeper` open runs with the rights of the key `submitter`, which has signed this."""

    job: Name
    submitter: PublicKey
    keeper: PublicKey
    expires_wall_ns: Count
    signature: Annotated[bytes, Meta(max_length=64)] = b""
    certificate: SignedByGrid | None = None
    """The submitter's, for peers that have not met it since they started. The grid's key vouches for it."""

    @property
    def signed(self) -> bytes:
        fields = self.job, self.submitter, self.keeper, self.expires_wall_ns
        return b"zlb JobGrant\0" + msgspec.msgpack.encode(fields)
