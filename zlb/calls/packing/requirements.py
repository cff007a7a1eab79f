"""Reads and validates `Grid(requirements=…)` in the submitter. `environments` installs them in the workers."""

import os
import re
from collections.abc import Iterable, Iterator
from pathlib import Path

from packaging.requirements import InvalidRequirement, Requirement
from packaging.utils import canonicalize_name

from zlb.core.limits import REQUIREMENTS_BYTES_MAX, REQUIREMENTS_FILE_BYTES_MAX
from zlb.core.text_input import InputError, decode_lines
from zlb.drivers.input_files import read_chunks

_COMMENT = re.compile(r"(^|\s)#.*")
_OPTION = re.compile(r"(?:^|\s)(--?[A-Za-z][\w-]*)")
_FILE_SUFFIXES = (".txt", ".toml", ".whl", ".zip", ".tar.gz")


def read_requirements(given: Iterable[str] | str | os.PathLike[str]) -> tuple[str, ...]:
    """Return sorted PEP 508 requirements for a list, a file or "auto". Raise `InputError` or `TypeError`."""
    if given == "auto":
        from zlb.calls.packing.used_packages import pin_used_packages

        given = pin_used_packages()
    lines: Iterable[tuple[int | None, str]]
    if isinstance(given, str | os.PathLike):
        source, path = os.fspath(given), Path(given).expanduser()
        if not source or not os.path.exists(path):
            raise InputError(
                source, 'no such file; requirements takes a list of packages, a file, "auto" or "all"'
            )
        lines = _read_file(path)
    else:
        source, lines = "requirements", [(None, text) for text in _list_strings(given)]
    parsed = [_parse(text, source, number) for number, text in lines]
    # Workers have zlb already, and a package index may have an unrelated project of that name.
    requirements = sorted({str(requirement) for requirement in parsed if requirement.name != "zlb"})
    if len("\n".join(requirements).encode()) > REQUIREMENTS_BYTES_MAX:
        raise InputError(source, f"longer than the limit of {REQUIREMENTS_BYTES_MAX:,} bytes")
    return tuple(requirements)


def _list_strings(given: object) -> list[str]:
    if isinstance(given, Iterable) and not isinstance(given, dict):  # a dict would lose its versions
        items = list(given)
        if all(isinstance(item, str) for item in items):
            return items
    raise TypeError(f'requirements takes a list of strings, a file, "auto" or "all", not {given!r}')


def _read_file(path: Path) -> Iterator[tuple[int, str]]:
    """Yield each requirement with the number of its first line."""
    lines = [*decode_lines(read_chunks(path, REQUIREMENTS_FILE_BYTES_MAX), str(path)), ""]
    parts: list[str] = []
    for number, line in enumerate(lines, 1):
        line = _COMMENT.sub("", line).rstrip()
        parts.append(line.removesuffix("\\"))
        if not line.endswith("\\"):
            if text := " ".join(parts).strip():
                yield number - len(parts) + 1, text
            parts.clear()


def _parse(text: str, source: str, line: int | None) -> Requirement:
    text = re.sub(r"[\t\xa0]", " ", text.strip())
    if option := _OPTION.search(text):
        cause = f"{option[1]} is an installer option: list only packages, and configure uv on the peers"
        raise InputError(source, cause, line)
    invalid = f"{text[:80]!a} is not a valid requirement"
    try:
        requirement = Requirement(text)
    except InvalidRequirement:
        raise InputError(source, f"{invalid}, such as pandas==2.2.3", line) from None
    if not str(requirement).isprintable():
        raise InputError(source, f"{invalid}: it has a control character", line)
    if requirement.name.endswith(_FILE_SUFFIXES):
        raise InputError(source, f"{invalid}: it names a file, not a package", line)
    requirement.name = canonicalize_name(requirement.name)
    return requirement
