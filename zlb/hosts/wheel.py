"""Packs the running zlb as a wheel. It is not on PyPI, and its source tree or original wheel may be gone."""

from __future__ import annotations

import base64
import hashlib
import io
import re
from collections.abc import Mapping
from importlib.metadata import Distribution, PackageNotFoundError, distribution
from pathlib import Path
from typing import NamedTuple
from zipfile import ZipFile, ZipInfo

from zlb.core.errors import ExitCode, ZlbError
from zlb.version import __version__

PACKAGE = Path(__file__).parent.parent
_LEFT_OUT = re.compile(r"/\.|/__pycache__/|~$")
"""Hidden files, bytecode, and the backups of editors."""


class OwnWheel(NamedTuple):
    """An uncompressed wheel. The same files always give the same `content`."""

    name: str
    content: bytes
    requires_python: str


def build_wheel() -> OwnWheel:
    """Raise `ZlbError` if zlb runs from a source tree that was never installed."""
    try:
        installed = distribution("zlb")
    except PackageNotFoundError:
        why = (
            "this zlb is not installed, so its dependencies are unknown: run bin/zlb, or install it with pip"
        )
        raise ZlbError(why, ExitCode.FAILED) from None
    files = {}
    for path in sorted(PACKAGE.rglob("*")):
        name = f"zlb/{path.relative_to(PACKAGE).as_posix()}"
        if not _LEFT_OUT.search(name) and path.is_file():
            files[name] = path.read_bytes()
    info = f"zlb-{__version__}.dist-info"
    files[f"{info}/METADATA"] = _write_metadata(installed).encode()
    files[f"{info}/entry_points.txt"] = (installed.read_text("entry_points.txt") or "").encode()
    files[f"{info}/WHEEL"] = b"Wheel-Version: 1.0\nGenerator: zlb\nRoot-Is-Purelib: true\nTag: py3-none-any\n"
    content = pack_wheel(files, info)
    return OwnWheel(f"zlb-{__version__}-py3-none-any.whl", content, installed.metadata["Requires-Python"])


def pack_wheel(files: Mapping[str, bytes], info: str) -> bytes:
    """Return an archive of these files, with their RECORD in the directory `info`."""
    buffer = io.BytesIO()
    record = []
    with ZipFile(buffer, "w") as archive:
        for name, content in files.items():
            archive.writestr(ZipInfo(name), content)  # a ZipInfo has a fixed date
            digest = base64.urlsafe_b64encode(hashlib.sha256(content).digest()).decode().rstrip("=")
            record.append(f'"{name}",sha256={digest},{len(content)}\n')
        archive.writestr(ZipInfo(f"{info}/RECORD"), "".join(record) + f"{info}/RECORD,,\n")
    return buffer.getvalue()


def _write_metadata(installed: Distribution) -> str:
    """The file itself cannot be copied: in a clone it may have an earlier version, or be an egg's."""
    lines = ["Metadata-Version: 2.1", "Name: zlb", f"Version: {__version__}"]
    for field in ("Summary", "License", "Requires-Python", "Provides-Extra"):
        lines += [f"{field}: {value}" for value in installed.metadata.get_all(field) or ()]
    lines += [f"Requires-Dist: {requirement}" for requirement in installed.requires or ()]
    return "\n".join(lines) + "\n"
