"""Generates the pages of the Python API from docstrings.

`docs/reference/python-api.md` selects the names. Each of its sections becomes a page, and each list item an entry:

    * [`zlb.Grid`](api/grid.md#zlbgrid)                    with all documented members
    * [`zlb.Future`](api/grid.md#zlbfuture): `cancel`      with only the members in backticks

The pages are committed. After changing a public docstring, run `python -m docs.site.api_reference`.
"""

import inspect
import re
from collections.abc import Iterator
from pathlib import Path
from pkgutil import resolve_name
from typing import Any

import zlb
from zlb.feeds.feed import Feed
from zlb.kernels import Kernel, KernelError, Search

ROOT = Path(__file__).resolve().parents[2]
REFERENCE = ROOT / "docs/reference"
ENTRY = re.compile(r"^\* \[`(zlb[\w.]*)`\]\((api/[\w-]+\.md)#\w+\)(:.*(?:\n  .*)*)?$", re.MULTILINE)
PAGE_PATH = re.compile(r"\bdocs/([\w/-]+\.md)\b")
ARGUMENT = re.compile(r"^    (\*{0,2}\w+(?:, \w+)*): ", re.MULTILINE)
CODE_SPAN = re.compile(r"(`[^`]+`)")
MADE_BY_ZLB = (zlb.Future, zlb.Job, zlb.Shared, zlb.ZlbError, Feed, KernelError)
"""Classes whose constructors are not public."""
NOTE = "Generated from docstrings. See [all names](../python-api.md)."


def make_pages() -> dict[Path, str]:
    pages: dict[Path, str] = {}
    for section in (REFERENCE / "python-api.md").read_text(encoding="utf-8").split("\n## ")[1:]:
        title = section.splitlines()[0]
        for name, page, selection in ENTRY.findall(section):
            members = re.findall(r"`(\w+)`", selection) if selection else None
            text = pages.get(REFERENCE / page, f"# Python API: {title}\n\n{NOTE}\n")
            pages[REFERENCE / page] = f"{text}\n{describe(name, members)}\n"
    return pages


def describe(name: str, members: list[str] | None) -> str:
    """Return the entry of a function, or of a class with these members. None selects all that are documented."""
    documented = resolve_name(name)
    is_class = isinstance(documented, type)
    parts = [f"## {name}"]
    if not (is_class and (issubclass(documented, MADE_BY_ZLB) or documented in (Kernel, Search))):
        parts.append(_show_signature(name, documented))
    parts.append(to_markdown(documented.__doc__))
    if is_class:
        chosen = _list_members(documented) if members is None else members
        parts += [_describe_member(documented, member) for member in chosen]
    return "\n\n".join(parts)


def _list_members(documented: type) -> Iterator[str]:
    for name, member in vars(documented).items():
        is_code = inspect.isroutine(member) or isinstance(member, property)
        if is_code and member.__doc__ and not name.startswith("_"):
            yield name


def _describe_member(owner: type, name: str) -> str:
    member = getattr(owner, name)
    parts = [f"### {owner.__name__}.{name}"]
    if not isinstance(member, property):
        parts.append(_show_signature(name, member))
    parts.append(to_markdown(inspect.getdoc(member) or ""))
    return "\n\n".join(parts)


class _Elided:
    """Stands for a default whose text would differ between runs, or name something private."""

    def __repr__(self) -> str:
        return "..."


def _show_signature(name: str, function: Any) -> str:
    """Annotations are left out, because many name private aliases."""
    parameters = []
    for parameter in inspect.signature(function).parameters.values():
        default = parameter.default
        if default is not parameter.empty and type(default) not in (
            type(None),
            bool,
            int,
            float,
            str,
            bytes,
            tuple,
        ):
            default = _Elided()
        if parameter.name != "self":
            parameters.append(parameter.replace(annotation=parameter.empty, default=default))
    shown = str(inspect.Signature(parameters))
    if len(name + shown) > 100:
        words = shown[1:-1].split(", ")
        shown = "(\n" + "".join(f"    {word},\n" for word in words) + ")"
    return f"```text\n{name}{shown}\n```"


def to_markdown(docstring: str) -> str:
    """Backticks already mean code. Lists of arguments and indented examples need other marks, and pages a link."""
    paragraphs = []
    for paragraph in inspect.cleandoc(docstring).split("\n\n"):
        if paragraph.startswith("    "):
            paragraphs.append(f"```text\n{inspect.cleandoc(chr(10) + paragraph)}\n```")
            continue
        if paragraph.startswith("Args:\n"):
            paragraph = ARGUMENT.sub(r"* `\1`: ", paragraph.removeprefix("Args:\n"))
            paragraph = re.sub(r"^ +", "  ", paragraph, flags=re.MULTILINE)
        parts = CODE_SPAN.split(paragraph)  # prose and code take turns
        parts[::2] = map(_mark_up, parts[::2])
        paragraphs.append("".join(parts))
    return "\n\n".join(paragraphs)


def _mark_up(prose: str) -> str:
    return PAGE_PATH.sub(r"[\1](../../\1)", prose.replace("<", "&lt;"))


if __name__ == "__main__":
    (REFERENCE / "api").mkdir(exist_ok=True)
    for path, page in make_pages().items():
        path.write_text(page, encoding="utf-8")
