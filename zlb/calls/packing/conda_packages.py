"""Adds a project's conda environments to the description of a run's packages, in the submitter."""

import os
import sys
from collections.abc import Iterable, Sequence
from pathlib import Path

from msgspec.structs import replace

from zlb.calls.exchange.virtual_environment import Activation
from zlb.calls.packing.run_packages import RunPackages, describe_for_calls, describe_whole, find_place
from zlb.software.conda.layout import hash_builds, list_sites, read_python_version
from zlb.software.conda.providers import offer_environment
from zlb.software.packages.installed import identify_sites, select_sites
from zlb.store.digests import SHA256, hash_pieces
from zlb.wire.call_batches import CONDA_REQUIREMENT, CondaOrigin, PackageOrigin


def describe_conda_calls(
    given: Iterable[str] | str | os.PathLike[str] | None,
    folders: Sequence[str],
    active: str,
    inactive: Sequence[str],
) -> RunPackages:
    """Like `describe_for_calls`. `folders` are the project's, with its root first.

    If the program's Python is that of another conda environment than the active one, as in a notebook, both follow.
    """
    root, *parts = folders
    if not active or not read_python_version(Path(sys.prefix)):
        return _add_environments(describe_for_calls(given, root, parts), root, active, inactive, "")
    python = active if os.path.samefile(active, sys.prefix) else sys.prefix
    packages = _describe_python(python, folders, is_for_commands=False)
    outside = [site for site in select_sites(map(str, sys.path)) if site not in _list_real_sites(python)]
    packages = packages._replace(staying=[f"the packages in {site}" for site in outside])
    if given not in (None, "all", "auto"):
        packages = packages._replace(requirements=describe_for_calls(given, "").requirements, origin=None)
    return _add_environments(packages, root, active, inactive, python)


def describe_conda_commands(
    packages: RunPackages, folders: Sequence[str], active: str, inactive: Sequence[str]
) -> RunPackages:
    """`packages` are those of a virtual environment, if the commands have one. It then goes in front."""
    python = ""
    if packages.origin is None and active and read_python_version(Path(active)):
        python = active
        packages = _describe_python(active, folders, is_for_commands=True)
        packages = packages._replace(staying=[*packages.staying, *_explain_user_sites(active)])
    return _add_environments(packages, folders[0], active, inactive, python)


def _explain_user_sites(prefix: str) -> list[str]:
    """Name what `pip install --user` has added. conda's Python prefers that to the environment's packages."""
    if os.environ.get("PYTHONNOUSERSITE"):
        return []
    base = os.environ.get("PYTHONUSERBASE") or os.path.expanduser("~/.local")
    sites = [base / site.relative_to(prefix) for site in list_sites(Path(prefix))]
    return [
        f"the packages in {site} (install them in the environment)" for site in sites if any(site.glob("*"))
    ]


def _list_real_sites(prefix: str) -> list[str]:
    return select_sites(map(str, list_sites(Path(prefix))))


def _describe_python(prefix: str, folders: Sequence[str], is_for_commands: bool) -> RunPackages:
    """The environment brings its packages itself, so this only adds editable ones, and pins for checkpoints."""
    version = read_python_version(Path(prefix))
    whole = describe_whole(
        prefix, _list_real_sites(prefix), folders, None, version if is_for_commands else ""
    )
    assert whole.activation is not None
    activation = Activation(is_on_path=False)
    if whole.activation.editable_files:
        activation = whole.activation._replace(is_for_commands=is_for_commands, conda_python=version)
    return whole._replace(activation=activation, providers={})


def _add_environments(
    packages: RunPackages, root: str, active: str, inactive: Sequence[str], python: str
) -> RunPackages:
    packages = packages.with_pins()
    origins = []
    providers = dict(packages.providers)
    for position, prefix in enumerate(dict.fromkeys(filter(None, [active, python, *inactive]))):
        try:
            builds = hash_builds(Path(prefix))
        except OSError as error:
            raise ValueError(f"{prefix} is not a conda environment: {error.strerror}") from None
        identity = identify_sites([prefix])
        origins.append(CondaOrigin(os.fsencode(prefix), identity, builds, prefix == active, prefix == python))
        variables = dict(os.environ) if prefix == os.environ.get("CONDA_PREFIX") else {}
        providers |= offer_environment(position, Path(prefix), variables)
    activation = packages.activation or Activation(is_on_path=False)
    if active:
        activation = activation._replace(conda_place=find_place(active, root))
    digest = hash_pieces([origin.builds for origin in origins], SHA256).hex()[:12]
    requirements = "\n".join([f"{CONDA_REQUIREMENT} ({digest})", *packages.requirements.splitlines()])
    origin = replace(packages.origin or PackageOrigin(), conda=tuple(origins))
    return packages._replace(
        requirements=requirements, origin=origin, activation=activation, providers=providers
    )
