"""Fills a new virtual environment with hard links to the trees of packages, and notices later changes to it.

Environments share the files. They are writable all the same, because a copy that an item makes inherits the mode. So
each run compares the environment with its *seal*, a digest of the names, sizes and times of its files.
"""

import csv
import marshal
import os
import shutil
from collections.abc import Sequence
from pathlib import Path

from zlb.drivers.system.fresh_status import fresh_stat
from zlb.software.conda.layout import CACHES
from zlb.software.packages.contents import is_executable, list_tree, walk_files
from zlb.software.packages.installed import list_installed
from zlb.software.packages.scripts import is_python_script, replace_interpreter
from zlb.software.uv import Uv
from zlb.store.digests import BLAKE3, hash_bytes
from zlb.store.versions import sign_copy

TREES = "zlb-packages"
"""The directory of an environment that has the trees and the seal."""
_SEAL = f"{TREES}/seal"
_LAUNCHERS = "zlb_launchers-0"


def link_file(source: str, target: str) -> None:
    try:
        if os.path.islink(source):
            os.link(source, target, follow_symlinks=False)
        else:  # Windows lacks that argument
            os.link(source, target)
    except OSError:  # a file system without hard links; any other error occurs again
        shutil.copy(source, target, follow_symlinks=False)


def add_launchers(trees: Sequence[Path], python: Path, site: Path, uv: Uv) -> None:
    """Have uv write the commands of all entry points, which on Windows are programs. Raise `InstallFailed`.

    uv starts the interpreter, so the environment must still be empty.
    """
    from zipfile import ZipFile

    launchers: dict[str, str] = {}
    for package in list_installed(str(tree / "site") for tree in trees).values():
        launchers = package.list_launchers() | launchers
    if not launchers:
        return
    files = {
        "METADATA": "Metadata-Version: 2.1\nName: zlb-launchers\nVersion: 0\n",
        "WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
        "entry_points.txt": "\n".join(["[console_scripts]", *map(" = ".join, launchers.items())]),
    }
    files["RECORD"] = "".join(f"{_LAUNCHERS}.dist-info/{name},,\n" for name in [*files, "RECORD"])
    wheel = python.parents[1] / TREES / f"{_LAUNCHERS}-py3-none-any.whl"
    with ZipFile(wheel, "w") as archive:
        for name, text in files.items():
            archive.writestr(f"{_LAUNCHERS}.dist-info/{name}", text)
    options = "--no-config", "--no-cache", "--no-index", "--offline", "--link-mode=copy"
    uv.run("pip", "install", f"--python={python}", *options, str(wheel))
    shutil.rmtree(site / f"{_LAUNCHERS}.dist-info")


def link_tree(tree: Path, python: Path, site: Path) -> None:
    """Add a package to the environment of an interpreter. Files that exist already are kept. Raise `OSError`."""
    places = {"site": site, "bin": python.parent, "data": python.parents[1]}
    ways = {
        start: "" if place == site else os.path.relpath(place, site) + "/" for start, place in places.items()
    }
    recorded = []
    for name, source in list_tree(tree).items():
        start, _, rest = name.partition("/")
        target = f"{places[start]}/{rest}"
        recorded.append(ways[start] + rest)
        if os.path.lexists(target):
            continue
        os.makedirs(os.path.dirname(target), exist_ok=True)
        if start == "bin" and is_python_script(source):
            Path(target).write_bytes(replace_interpreter(Path(source).read_bytes(), str(python)))
        else:
            link_file(source, target)
        if not os.path.islink(target):  # else it is the peer's own file
            os.chmod(target, 0o755 if is_executable(name, os.stat(source)) else 0o644)
    for metadata in tree.glob("site/*.dist-info/METADATA"):
        _write_record(site / metadata.parent.name / "RECORD", recorded)


def _write_record(record: Path, names: list[str]) -> None:
    """`importlib.metadata` lists a package's files and modules from it."""
    record.unlink(missing_ok=True)
    with open(record, "w", encoding="utf-8", errors="surrogateescape", newline="") as file:
        csv.writer(file).writerows(
            (name, "", "") for name in [*sorted(names), f"{record.parent.name}/RECORD"]
        )


def seal_environment(directory: Path) -> None:
    seal = directory / _SEAL
    seal.parent.mkdir(exist_ok=True)
    seal.unlink(missing_ok=True)
    seal.write_bytes(_sign_environment(directory))


def is_intact(directory: Path) -> bool:
    try:
        return (directory / _SEAL).read_bytes() == _sign_environment(directory)
    except OSError:
        return False


def _sign_environment(directory: Path) -> bytes:
    signatures = {}
    for folder in directory.iterdir():
        if folder.name != TREES and folder.is_dir() and not folder.is_symlink():
            for name, entry in walk_files(str(folder), f"{folder.name}/"):
                if not name.startswith(CACHES):
                    signatures[name] = sign_copy(fresh_stat(entry, follow_symlinks=False, is_listed=True))
    names = sorted(signatures)
    return hash_bytes(marshal.dumps((names, [signatures[name] for name in names]), 2), BLAKE3)
