"""The format in which a submitter describes a conda environment. Detached jobs store it."""

from typing import Annotated, Literal

from msgspec import Meta, Struct

from zlb.core.software import Platform

FileName = Annotated[str, Meta(pattern=r"^\w[\w.+!-]*\Z")]


class Archive(Struct, frozen=True):
    """A conda package, or the archive of `changes.py`."""

    file_name: FileName
    sha256: Annotated[str, Meta(pattern=r"^[0-9a-f]{64}\Z")]
    size: int
    url: str = ""
    """It has no credentials."""

    @property
    def package(self) -> str:
        return self.file_name.rsplit("-", 2)[0]


class CondaList(Struct, frozen=True):
    """All that decides the contents of an environment, apart from the packages that pip has added."""

    archives: tuple[Archive, ...]
    changes: Archive | None = None
    prefix: bytes = b""
    """The submitter's directory, which the changed files may mention."""
    is_solved: bool = False
    """Whether it is for another platform. If not, `changes` has the results of post-link scripts, so none must run."""
    has_pip_packages: bool = False
    notes: tuple[str, ...] = ()
    """How it differs from the submitter's environment."""
    format: Literal[1] = 1


def name_subdir(platform: Platform) -> str:
    """Return conda's name for a platform. Raise `ValueError`."""
    system = {"Linux": "linux", "Darwin": "osx"}.get(platform.system)
    if system is None or not platform.version:
        raise ValueError("zlb installs conda packages only on macOS and on Linux with glibc")
    return f"{system}-{platform.machine.replace('x86_64', '64')}"
