"""Asks the submitter what a conda environment holds, and finds or builds it in this machine's environment cache."""

import os
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import msgspec

from zlb.core.humanize import list_some
from zlb.core.software import PACKAGE_LIST, Wanted
from zlb.drivers.system.directories import cache_directory
from zlb.software.conda.description import CondaList
from zlb.software.conda.installing import CondaInstaller, fetch_files
from zlb.software.conda.layout import list_sites
from zlb.software.conda.requests import CONDA_LIST
from zlb.software.environment_cache import use_environment
from zlb.software.packages.description import PackageList
from zlb.software.packages.linking import is_intact, seal_environment
from zlb.software.supply import SubmitterLink, read_platform
from zlb.store.digests import SHA256, hash_bytes

AddPackages = Callable[[SubmitterLink, PackageList, Path, Path], bool]
"""Adds Python packages to a prefix and its site-packages, and returns whether all could follow."""
_BOUND_FILES = "conda-meta/zlb-bound-files"
"""Names the result of `apply_changes`, so that later runs warn too."""


@contextmanager
def use_conda(
    link: SubmitterLink, add_packages: AddPackages, stopped: threading.Event, python: str = ""
) -> Iterator[Path]:
    """Yield the prefix of the environment in the link's scope. `python` is the version in `PYTHON_SCOPE`."""
    (file,) = fetch_files(link, [Wanted(CONDA_LIST, python, read_platform())])
    listed = msgspec.msgpack.decode(file.read_bytes(), type=CondaList)
    added = PackageList([], [])
    if listed.has_pip_packages:
        (file,) = fetch_files(link, [Wanted(PACKAGE_LIST, platform=read_platform())])
        added = PackageList.read(file)

    def build(prefix: Path) -> None:
        bound = CondaInstaller(link, stopped).install(listed, prefix)
        (prefix / _BOUND_FILES).write_bytes(os.fsencode(list_some(bound, 3)))
        if not (added.packages or added.managed) or add_packages(link, added, prefix, list_sites(prefix)[0]):
            seal_environment(prefix)

    key = hash_bytes(msgspec.msgpack.encode((listed, added.packages, added.managed)), SHA256).hex()[:16]
    with use_environment(cache_directory(), key, build, is_intact) as prefix:
        notes = list(listed.notes)
        if bound := (prefix / _BOUND_FILES).read_text("utf-8", "replace"):
            notes.append(f"has files that refer to paths of your machine, and may not work: {bound}")
        name = os.path.basename(listed.prefix).decode(errors="replace")
        for warning in [*(f"the conda environment {name} {note}" for note in notes), *added.warnings]:
            link.warn(warning)
        yield prefix
