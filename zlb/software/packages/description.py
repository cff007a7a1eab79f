"""The answer to a request for `PACKAGE_LIST`. Detached jobs store it, so fields may only be appended."""

from pathlib import Path
from typing import Annotated

import msgspec
from msgspec import Meta, Struct

from zlb.core import limits
from zlb.core.humanize import list_some
from zlb.core.message import Count
from zlb.core.software import PACKAGE, Wanted


class Package(Struct, array_like=True, frozen=True):
    """A distribution, or the files under one top-level name that belong to none. Only the digest identifies it."""

    name: str
    version: str
    """Empty for files that belong to no distribution."""
    digest: Annotated[bytes, Meta(min_length=32, max_length=64)]
    size: Count
    may_be_indexed: bool
    """Whether it is worth asking a package index."""
    abi_tags: tuple[str, ...] = ()
    """Those of its wheel, such as "cp313t". Empty if it suits any ABI."""
    entrances: tuple[str, ...] = ()
    """See `stand_ins.py`."""

    @property
    def wanted(self) -> Wanted:
        return Wanted(PACKAGE, self.digest.hex())


class PackageList(Struct, array_like=True, frozen=True):
    """The submitter's packages for one platform. If two have the same file, the earlier one provides it."""

    packages: list[Package]
    warnings: list[str]
    managed: tuple[str, ...] = ()
    """The pins of compiled packages of conda or the system. Their files would not work elsewhere."""

    @classmethod
    def read(cls, file: Path) -> PackageList:
        """Raise `OSError` or `ValueError`."""
        if file.stat().st_size > limits.PACKAGE_LIST_BYTES_MAX:
            raise ValueError(f"the list of packages exceeds {limits.PACKAGE_LIST_BYTES_MAX:,} bytes")
        try:
            return msgspec.msgpack.decode(file.read_bytes(), type=cls)
        except msgspec.MsgspecError as error:
            raise ValueError(f"the list of packages is invalid: {error}") from None


def explain_staying(reasons: dict[str, str]) -> list[str]:
    """Return a warning for each distinct reason why packages, given by name, do not follow."""
    names: dict[str, list[str]] = {}
    for name, reason in sorted(reasons.items()):
        names.setdefault(reason, []).append(name)
    return [
        f"your {list_some(some, 8)} cannot follow, so items get the machine's own, if any: {reason}"
        for reason, some in names.items()
    ]
