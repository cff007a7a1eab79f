"""Warns of a project's symbolic links whose targets are not sent: they lie outside, or were left out."""

import os
from collections.abc import Sequence

from zlb.core import humanize
from zlb.workspace.inputs.input_files import File
from zlb.workspace.outside_paths import PathClassifier, PathKind, advise_including
from zlb.workspace.parts import name_below
from zlb.workspace.project.scan import Omission, ProjectScan
from zlb.workspace.warned import warn_on_stderr

WARNINGS_MAX = 3


def report_lost_links(
    scan: ProjectScan, added: Sequence[File], for_commands: bool, peer_paths: Sequence[str]
) -> None:
    """Name one link for each option that is needed. All items also get the files `added`."""
    paths = PathClassifier(None, peer_paths)
    warnings: dict[str, str] = {}
    for name in sorted(filter(scan.parts.has, scan.links)):
        link = os.path.relpath(scan.parts.locate(name))
        lost, where = _find_lost(scan, link)
        if not lost or _is_added(link, added) or paths.locate(lost) is not PathKind.DATA:
            continue
        advice = advise_including(lost, for_commands, earlier=scan.parts.paths[1:], root=scan.root)
        warnings.setdefault(
            advice, f"links that lead {where}, such as {link}, are sent without their targets"
        )
        if len(warnings) == WARNINGS_MAX:
            break
    for advice, text in warnings.items():
        warn_on_stderr(f"{scan.root}: links: {advice}", humanize.text(f"{text}: to send those, {advice}"))


def _find_lost(scan: ProjectScan, link: str) -> tuple[str, str]:
    """Return the path that would have to be included, and where the link leads in words; nothing if all is well."""
    target = os.path.realpath(link)
    leads_to_part = any(name_below(target, part) for part in scan.parts.paths[1:])
    if leads_to_part or not os.path.exists(target):  # the user has chosen what is needed from there
        return "", ""
    name = scan.parts.name_of(target)
    if name is None:
        return target, "outside the project"
    omitted = scan.find_omitted(name)
    if scan.omitted.get(omitted) in (Omission.IGNORED, Omission.VERSION_CONTROL):
        return os.path.relpath(scan.parts.locate(omitted)), "into what is left out"
    return "", ""


def _is_added(link: str, added: Sequence[File]) -> bool:
    return any(
        file.includes(link) or file.includes(os.path.relpath(os.path.realpath(link))) for file in added
    )
