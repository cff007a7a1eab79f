"""Chooses conda packages for a machine that cannot run the submitter's. It runs in the submitter."""

import json
import os
import re
import time
from collections import Counter
from collections.abc import Iterable, Sequence
from contextlib import suppress
from pathlib import Path

import msgspec

from zlb.core import limits
from zlb.core.software import Platform
from zlb.drivers.system.directories import cache_directory
from zlb.drivers.system.durable_files import replace_file, sync_tree
from zlb.software.conda.archives import hide_credentials
from zlb.software.conda.description import name_subdir
from zlb.software.conda.installed import PackageRecord
from zlb.software.conda.micromamba import locate_conda_forge, obtain_micromamba, run_program
from zlb.software.supply import read_platform
from zlb.store.digests import SHA256, hash_bytes

CACHE_NAME = "conda-solutions-v1"
_NAME = re.compile(r"[\w.-]+")
_SYSTEM_MINIMUM = re.compile(r"__(?:glibc|osx) *>= *([\d.]+)")


class Unsolvable(ValueError):
    """The solver's explanation of why it has found no packages."""


def suits(records: Sequence[PackageRecord], platform: Platform) -> bool:
    """Return whether these very packages run on a platform."""
    if not {record.subdir for record in records} <= {"noarch", name_subdir(platform)}:
        return False
    minimums = _SYSTEM_MINIMUM.findall(" ".join(spec for record in records for spec in record.depends))
    return all(_to_numbers(minimum) <= [*_to_numbers(platform.version), 0] for minimum in minimums)


def solve_python(version: str, platform: Platform, folder: Path) -> list[PackageRecord]:
    """Return conda-forge's packages for a minor version of Python. Raise `OSError` or `ValueError`."""
    if not re.fullmatch(r"\d\.\d\d?", version):
        raise ValueError(f"{version!r:.40} is not a minor version of Python")
    return _solve([f"python={version}"], [], [locate_conda_forge()], platform, folder)


def solve_same(records: Sequence[PackageRecord], platform: Platform, folder: Path) -> list[PackageRecord]:
    """Return the same versions for another platform, from the same channels. Raise `OSError` or `ValueError`.

    Python and the packages that nothing depends on must have their versions. The others may not exist there, such as
    libgcc on macOS, so they are only pinned, and a pin is given up if the solver names it in a conflict.
    """
    pins = {record.name: f"{record.name}=={record.version}" for record in records}
    specs = [pins.pop(name) for name in _list_roots(records)]
    # A small channel, such as a private one, overrides the large one on which it builds.
    counts = Counter(record.channel for record in records if record.channel)
    channels = sorted(counts, key=counts.__getitem__)
    while True:
        try:
            solution = _solve(specs, pins.values(), channels, platform, folder)
            break
        except Unsolvable as error:
            blamed = pins.keys() & set(_NAME.findall(str(error)))
            if not blamed:
                raise
            pins = {name: pin for name, pin in pins.items() if name not in blamed}
    own = {record.name: hide_credentials(record.channel) for record in records}
    for record in solution:
        channel = hide_credentials(record.channel)
        if own.get(record.name, channel) != channel:
            raise ValueError(f"your {record.name} is from {own[record.name]}, but would come from {channel}")
    return solution


def list_differences(records: Sequence[PackageRecord], solution: Sequence[PackageRecord]) -> list[str]:
    own = {record.name: record.version for record in records}
    solved = {record.name: record.version for record in solution}
    both = sorted(own.keys() & solved.keys())
    texts = [f"{name} {solved[name]} instead of {own[name]}" for name in both if solved[name] != own[name]]
    texts += [f"no {name}" for name in sorted(own.keys() - solved.keys())]
    return texts + [f"also {name}" for name in sorted(solved.keys() - own.keys())]


def _list_roots(records: Sequence[PackageRecord]) -> list[str]:
    """Names such as `_libgcc_mutex` only steer the solver on one platform."""
    needed = {_NAME.findall(spec)[0] for record in records for spec in record.depends} - {"python"}
    return [
        record.name for record in records if record.name not in needed and not record.name.startswith("_")
    ]


def _solve(
    specs: list[str], pins: Iterable[str], channels: list[str], platform: Platform, folder: Path
) -> list[PackageRecord]:
    """A solution is kept for a while, so that the next run needs no network and finds the machine's environment."""
    question = specs, list(pins), channels, platform
    name = hash_bytes(msgspec.json.encode(question), SHA256).hex()
    kept = cache_directory() / CACHE_NAME / f"{name}.json"
    with suppress(FileNotFoundError, msgspec.MsgspecError):
        if time.time() - kept.stat().st_mtime < limits.CONDA_SOLUTION_SECONDS_MAX:
            return msgspec.json.decode(kept.read_bytes(), type=list[PackageRecord])
    kept.parent.mkdir(0o700, exist_ok=True)
    solution = _run_solver(*question, folder)
    sync_tree(kept.parent)  # the solver's copy of the channels' indexes
    replace_file(kept, msgspec.json.encode(solution))
    return solution


def _run_solver(
    specs: list[str], pins: list[str], channels: list[str], platform: Platform, folder: Path
) -> list[PackageRecord]:
    subdir = name_subdir(platform)
    settings = folder / "condarc"  # arguments would show a channel's token to other accounts
    options = {"channels": channels, "pinned_packages": pins, "remote_max_retries": 0}
    options |= {"channel_priority": "flexible", "add_pip_as_python_dependency": False}
    settings.write_text(json.dumps(options), "ascii")
    command: list[str | Path] = [obtain_micromamba(read_platform()), "create", "--dry-run", "--json"]
    command += ["--no-env", "--rc-file", settings, "--platform", subdir, "--prefix", folder / "solved"]
    command += ["--root-prefix", cache_directory() / CACHE_NAME]
    system = "OSX" if platform.system == "Darwin" else "GLIBC"
    overrides = {f"CONDA_OVERRIDE_{system}": platform.version, "CONDA_OVERRIDE_ARCHSPEC": platform.machine}
    ended = run_program([*command, *specs], os.environ | overrides)
    try:
        report = json.loads(ended.stdout)
    except ValueError:
        report = {}
    if report.get("success") and "actions" in report:
        return msgspec.convert(report["actions"]["LINK"], list[PackageRecord])
    logged = [entry.get("message", "") for entry in report.get("log_history", [])]
    # The log explains a conflict as a tree, whereas a problem may only be called an "unsupported request".
    explained = [text for text in logged if "─" in text]
    causes = [text.partition("If you run into")[0] for text in logged if not text.startswith("Retrying")]
    problems = explained or report.get("solver_problems") or causes[:1]
    why = "; ".join(problems) or ended.stderr
    raise Unsolvable(f"found no conda packages for {subdir}: {hide_credentials(' '.join(why.split()))}")


def _to_numbers(version: str) -> list[int]:
    return list(map(int, re.findall(r"\d+", version)))
