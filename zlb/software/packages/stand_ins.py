"""Replaces a package whose files are gone with modules and commands that fail when an item uses them.

Leaving the package out would not do: items would import the machine's own version, and one job would mix two.
A package's *entrances* are the names of the files through which it is used, as in `contents.py`.
"""

from collections.abc import Sequence
from pathlib import Path

from zlb.core import limits
from zlb.software.packages.contents import Files, is_valid_name
from zlb.software.packages.description import Package
from zlb.software.packages.installed import list_installed
from zlb.software.packages.inventory import FileGroup


def list_entrances(group: FileGroup) -> tuple[str, ...]:
    """Return none if an item could use the package unnoticed: it has only data, or runs whenever Python starts."""
    entrances = set()
    for name in group.files:
        if name.endswith((".pth", "/sitecustomize.py")) and name.count("/") == 1:
            return ()
        if name.startswith("bin/"):
            entrances.add(name)
        elif name.startswith("site/") and name.endswith((".py", ".pyc", ".so", ".pyd")):
            entrances.add(_find_first_import(name, group.files))
    if group.distribution:
        entrances.update(f"bin/{name}" for name in group.distribution.list_launchers())
    entrances.discard("")
    if len(entrances) > limits.PACKAGE_ENTRANCES_MAX:
        return ()
    return tuple(sorted(entrances))


def _find_first_import(module: str, files: Files) -> str:
    """Return the file that importing a module runs first, if any. Distributions share namespace packages."""
    path, *folders, file = module.split("/")
    for folder in folders:
        if not folder.isidentifier():  # such as numpy.libs
            return ""
        path += f"/{folder}"
        if f"{path}/__init__.py" in files:
            return f"{path}/__init__.py"
    return f"{path}/{file.partition('.')[0]}.py"


def write_stand_in(package: Package, reason: str, tree: Path, inherited: Sequence[str]) -> None:
    """`inherited` are the sites that may have another version. Raise `OSError` or `ValueError`."""
    message = f"cannot use {package.name}: {reason}"
    files = {}
    for name in package.entrances:
        if name.startswith("bin/"):
            files[name] = f"#!python\nraise SystemExit({message!a})\n"
        else:  # an optional import would swallow an ImportError
            files[name] = f"raise RuntimeError({message!a})\n"
    if package.version:
        metadata = f"site/{package.name.replace('-', '_')}-{package.version}.dist-info"
        files[f"{metadata}/METADATA"] = (
            f"Metadata-Version: 2.1\nName: {package.name}\nVersion: {package.version}\n"
        )
        if other := list_installed(inherited).get(package.name):  # a plug-in must fail, not vanish
            files[f"{metadata}/entry_points.txt"] = other.read("entry_points.txt")
    for name, text in files.items():
        if not is_valid_name(name):
            raise ValueError(f"the list of packages has the invalid entry {name[:80]!a}")
        (tree / name).parent.mkdir(parents=True, exist_ok=True)
        (tree / name).write_text(text, "utf-8")
