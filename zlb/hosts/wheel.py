"""Packs the running zlb as a wheel. It is not on PyPI, and its source tree or original wheel may be gone."""

import base64
import hashlib
import io
import re
from collections.abc import Iterable
from importlib.metadata import Distribution, PackageNotFoundError, distribution
from pathlib import Path
from typing import IO, NamedTuple
from zipfile import ZIP_DEFLATED, ZipFile, ZipInfo

from zlb.core.errors import ExitCode, ZlbError
from zlb.version import __version__

PACKAGE = Path(__file__).parent.parent
UNIX = 3
"""Marks an entry of a ZIP file whose attributes are a file mode."""
_FOR_GPUS = re.compile(r"""\s*(;|and)\s*extra == ["']gpu["']$""")
"""The rest of a marker stays, for the host to evaluate: a Mac has no packages for CUDA."""
_LEFT_OUT = re.compile(r"/\.|/__pycache__/|~$")
"""Hidden files, bytecode, and the backups of editors."""


class OwnWheel(NamedTuple):
    """The wheel of this zlb. The same files always give the same `content`."""

    name: str
    content: bytes
    requires_python: str
    requirements: tuple[str, ...]
    """Its dependencies, without those of extras."""
    gpu_requirements: tuple[str, ...] = ()


class WheelEntry(NamedTuple):
    """A file in a wheel."""

    name: str
    content: bytes
    is_executable: bool = False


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
    buffer = io.BytesIO()
    pack_wheel(buffer, (WheelEntry(*file) for file in files.items()), info)
    requirements = tuple(one for one in installed.requires or () if not re.search(r"\bextra *==", one))
    for_gpus = tuple(_FOR_GPUS.sub("", one) for one in installed.requires or () if _FOR_GPUS.search(one))
    python = installed.metadata["Requires-Python"]
    return OwnWheel(f"zlb-{__version__}-py3-none-any.whl", buffer.getvalue(), python, requirements, for_gpus)


def pack_wheel(target: Path | IO[bytes], files: Iterable[WheelEntry], info: str) -> None:
    """Write an archive of these files, with their RECORD in the directory `info`."""
    record = []
    with ZipFile(target, "w") as archive:
        for name, content, is_executable in files:
            entry = ZipInfo(name)  # it has a fixed date
            entry.create_system = UNIX
            entry.external_attr = (0o100755 if is_executable else 0o100644) << 16
            archive.writestr(entry, content, ZIP_DEFLATED, compresslevel=1)
            digest = base64.urlsafe_b64encode(hashlib.sha256(content).digest()).decode().rstrip("=")
            record.append(f'"{name}",sha256={digest},{len(content)}\n')
        archive.writestr(ZipInfo(f"{info}/RECORD"), "".join(record) + f"{info}/RECORD,,\n")


def _write_metadata(installed: Distribution) -> str:
    """The file itself cannot be copied: in a clone it may have an earlier version, or be an egg's."""
    lines = ["Metadata-Version: 2.1", "Name: zlb", f"Version: {__version__}"]
    for field in ("Summary", "License", "Requires-Python", "Provides-Extra"):
        lines += [f"{field}: {value}" for value in installed.metadata.get_all(field) or ()]
    lines += [f"Requires-Dist: {requirement}" for requirement in installed.requires or ()]
    return "\n".join(lines) + "\n"
