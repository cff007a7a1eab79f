"""Tells the user what a project sends, and what it does not."""

from collections.abc import Iterator

from zlb.core import humanize
from zlb.workspace.project.scan import UNSEEN, Omission, ProjectScan

NAMED_MAX = 5


def summarize(scan: ProjectScan) -> str:
    """Return the line with the size and what was left out."""
    files = humanize.count(len(scan.files) + len(scan.links), "file")
    title = scan.root
    if scan.parts.others:
        title += f" with {humanize.list_some(scan.parts.paths[1:], NAMED_MAX)}"
    text = f"the project {title} has {files} ({humanize.size(scan.size)})"
    if omitted := [name for name, omission in _list_omitted(scan) if omission not in UNSEEN]:
        text += f"; left out: {humanize.list_some(omitted, NAMED_MAX)}"
    return humanize.text(text)


def list_contents(scan: ProjectScan) -> Iterator[str]:
    """Yield the lines of `--dry-run`."""
    rows = {name: humanize.size(status.st_size) for name, status in scan.files.items()}
    rows |= {f"{name} -> {target}": "link" for name, target in scan.links.items()}
    rows |= {f"{name}/": "" for name in scan.directories if name not in scan.omitted}
    for name in sorted(rows):
        yield f"{rows[name]:>11}  {humanize.text(name)}"
    for name, omission in _list_omitted(scan):
        yield f"{'left out':>11}  {humanize.text(name)} ({omission})"


def _list_omitted(scan: ProjectScan) -> Iterator[tuple[str, Omission]]:
    for kind in Omission:
        names = [name + "/" * (name in scan.directories) for name, why in scan.omitted.items() if why is kind]
        for name in sorted(names, key=lambda name: (not name.endswith("/"), name)):
            yield name, kind
