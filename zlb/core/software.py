"""What a machine can ask of a submitter whose software it prepares. See `zlb/software/`.

`Platform` and `Wanted` travel between releases in `wire/call_messages.py`, encoded by position. So fields may only be
appended, with defaults.
"""

from typing import Annotated

from msgspec import Meta, Struct

Word = Annotated[str, Meta(pattern=r"^[A-Za-z0-9_.-]{0,40}\Z")]

PACKAGE_LIST = "package-list"
"""The kind of the description of the Python packages for a `Platform`. It contains none of the user's files."""
PACKAGE = "package"
"""The kind of a Python package's archive. Its name is the hexadecimal digest from that description."""
PYTHON_LIST = "conda-python.list"
"""The kind of the list of conda packages that make a Python for a `Platform`. Its name is the minor version."""


class Platform(Struct, array_like=True, frozen=True, gc=False):
    """What decides whether compiled code runs on a machine."""

    system: Word
    """Such as "Linux", "Darwin" or "Windows"."""
    machine: Word
    version: Word
    """That of glibc or macOS; empty with another C library."""


class Wanted(Struct, array_like=True, frozen=True, gc=False):
    """A file that a machine asks for. Within a run, equal requests have equal answers."""

    kind: Word
    name: Annotated[str, Meta(max_length=300)] = ""
    platform: Platform | None = None
    """Set only if the answer depends on it."""
