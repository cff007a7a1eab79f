"""The packages that hosts get from the owner's machine: its versions, and wheels for hosts without an index.

uv has no command that only downloads, and pip may be missing and resolves for the wrong system. So uv installs for the
host's platform in a temporary directory, without running any code of the packages, and each is packed again.
"""

import os
import re
import sys
import tempfile
import threading
from collections.abc import Iterator, Sequence
from contextlib import suppress
from importlib.metadata import Distribution, distributions
from pathlib import Path

import msgspec
from packaging.utils import canonicalize_name
from packaging.version import Version

from zlb.calls.packing.requirements import read_requirements
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.software import Platform
from zlb.core.text_input import InputError
from zlb.drivers.pip_settings import translate_pip_settings
from zlb.hosts.dialogue import FileWanted
from zlb.hosts.remote.installer import try_command, write_preferences
from zlb.hosts.remote.machine import describe_platform
from zlb.hosts.wheel import OwnWheel, WheelEntry, pack_wheel
from zlb.software.packages.installed import INSTALLERS_FILES
from zlb.software.uv import name_platform

UNRESOLVED = re.compile("No solution found|unsatisfiable")


def list_own_versions() -> dict[str, str]:
    """Return the versions of the packages that this process would import, by normalized name."""
    versions: dict[str, str] = {}
    for installed in distributions():
        with suppress(ValueError, TypeError):  # broken metadata names no version that an index could have
            name = canonicalize_name(installed.name, validate=True)
            versions.setdefault(name, str(Version(installed.version)))
    versions.pop("zlb", None)
    return versions


def check_packages(texts: Sequence[str]) -> tuple[str, ...]:
    """Return these requirements in their normal form. Raise `ZlbError` (USAGE)."""
    try:
        requirements = read_requirements(texts)
    except InputError as error:
        raise ZlbError(f"--package: {error.cause}", ExitCode.USAGE) from None
    if any("@" in requirement for requirement in requirements):
        raise ZlbError("hosts get packages from an index: name no URL or path", ExitCode.USAGE)
    return requirements


class WheelSupply:
    """The wheels of one `zlb grid add`, in `folder`. Each host asks in its thread, and equal ones share a download."""

    def __init__(self, folder: Path, own: OwnWheel, versions: dict[str, str]) -> None:
        self._folder = folder
        self._versions = versions
        self._own = folder / own.name
        self._own.write_bytes(own.content)
        self._lock = threading.Lock()
        self._prepared: dict[object, list[Path] | str] = {}
        """The wheels for each request, or why there are none."""

    def provide(self, wanted: FileWanted) -> list[Path]:
        """Raise `ZlbError` and `OSError`."""
        if wanted.name == "wheel":
            return [self._own]
        key = wanted.name, wanted.platform, wanted.python, wanted.requirements, *wanted.kept.items()
        with self._lock:
            if key not in self._prepared:
                self._prepared[key] = self._prepare(wanted, Path(tempfile.mkdtemp(dir=self._folder)))
        prepared = self._prepared[key]
        if isinstance(prepared, str):
            if wanted.name == "python":
                raise ZlbError(
                    f"this machine cannot fetch a Python for it either: {prepared}", ExitCode.FAILED
                )
            why = f"neither it nor this machine can fetch its {wanted.name}. Here, uv said: {prepared}"
            if wanted.name == "uv" or not UNRESOLVED.search(prepared):  # else the requirements are at fault
                why += f" There: {wanted.error}"
            raise ZlbError(why, ExitCode.FAILED)
        return prepared

    def _prepare(self, wanted: FileWanted, folder: Path) -> list[Path] | str:
        if wanted.name == "python":
            return _gather_python(wanted, folder)
        uv = _find_own_uv()
        if wanted.name == "uv" and wanted.platform == describe_platform() and uv.is_absolute():
            path = folder / "uv.whl"  # this needs no index here either
            pack_wheel(path, [WheelEntry("uv.data/scripts/uv", uv.read_bytes())], "uv.dist-info")
            return [path]
        requirements = ["uv"] if wanted.name == "uv" else list(check_packages(wanted.requirements))
        check_packages([f"{name}=={version}" for name, version in wanted.kept.items()])
        source, lock = write_preferences(folder, requirements, wanted.kept | self._versions)
        variables, options = translate_pip_settings()
        options += ["--quiet", "--color=never", "--no-build", f"--python={sys.executable}"]
        options += [
            f"--python-version={wanted.python}",
            f"--python-platform={name_platform(*wanted.platform)}",
        ]
        system, _, version = wanted.platform
        if system == "Darwin":
            variables["MACOSX_DEPLOYMENT_TARGET"] = version
        prefix = folder / "installed"
        for step in (("compile", source, "-o", lock), ("install", "--prefix", prefix, "-r", lock)):
            if error := try_command(uv, "pip", *step, *options, **variables):
                return error
        return [repack(info, prefix, folder) for info in sorted(prefix.glob("**/*-packages/*.dist-info"))]


def _gather_python(wanted: FileWanted, folder: Path) -> list[Path] | str:
    from zlb.software.conda.sources import gather_python

    try:
        return gather_python(wanted.python, msgspec.convert(wanted.platform, Platform), folder)
    except (OSError, ValueError, msgspec.ValidationError) as error:
        return str(error)


def repack(info: Path, prefix: Path, folder: Path) -> Path:
    """Write the wheel of the package whose metadata is in `info`, and which is installed under `prefix`."""
    tags = re.findall(r"^Tag: *(\S+)-(\S+)-(\S+)", (info / "WHEEL").read_text("utf-8"), re.MULTILINE)
    tag = "-".join(".".join(sorted(set(part))) for part in zip(*tags, strict=True))
    path = folder / f"{info.stem}-{tag}.whl"
    pack_wheel(path, _read_installed(info, prefix), info.name)
    return path


def _read_installed(info: Path, prefix: Path) -> Iterator[WheelEntry]:
    """Yield the files under their names in the original wheel, without those that the installer has generated."""
    installed = Distribution.at(info)
    launchers = {point.name for point in installed.entry_points if point.group.endswith("_scripts")}
    for file in installed.files or ():
        path = Path(os.path.normpath(info.parent / file))
        if path.parent == info and path.name in INSTALLERS_FILES:
            continue
        content = path.read_bytes()
        inside = path.relative_to(prefix)
        if path.is_relative_to(info.parent):
            name = file.as_posix()
        elif inside.parts[0] not in ("bin", "Scripts"):
            name = f"{info.stem}.data/data/{inside.as_posix()}"
        elif path.name.removesuffix(".exe") in launchers:
            continue
        else:
            name = f"{info.stem}.data/scripts/{path.name}"
            # uv starts Python through sh if its path is relative, long or has spaces.
            content = re.sub(rb"\A#!(?:.*python.*|/bin/sh\n'{3}exec'.*\n' '{3})", b"#!python", content)
        yield WheelEntry(name, content, os.access(path, os.X_OK))


def _find_own_uv() -> Path:
    try:
        from uv import find_uv_bin

        return Path(find_uv_bin())
    except ImportError, FileNotFoundError:
        return Path("uv")
