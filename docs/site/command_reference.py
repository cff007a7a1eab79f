"""Generates a page for each command from its `--help`, with the same groups of options.

The pages are committed. After changing an option, run `python -m docs.site.command_reference`.
"""

import re
import textwrap
from collections.abc import Iterable, Iterator
from pathlib import Path

import click

from zlb.cli import main

REFERENCE = Path(__file__).resolve().parents[1] / "reference"
INTRODUCTION = """\
# Commands

These pages are generated from the text of `zlb help COMMAND`. [Command line](cli.md) explains endpoints, environment
variables and exit codes.
"""


class MarkdownHelp(click.HelpFormatter):
    """A help formatter that writes Markdown, with headings at the given level."""

    def __init__(self, level: int) -> None:
        super().__init__(width=100)
        self._level = level

    def write_usage(self, prog: str, args: str = "", prefix: str | None = None) -> None:
        self._write_code(f"{prog} {args}")

    def write_heading(self, heading: str) -> None:
        self.write(f"{'#' * self._level} {escape(heading)}\n\n")

    def write_text(self, text: str) -> None:
        for paragraph in text.split("\n\n"):
            if "\b\n" in paragraph:  # click's mark for lines that must not be wrapped
                self._write_code(textwrap.dedent(paragraph.partition("\b\n")[2]))
            else:
                self.write(f"{escape(paragraph)}\n\n")

    def write_dl(self, rows: Iterable[tuple[str, str]], col_max: int = 30, col_spacing: int = 2) -> None:
        for term, description in rows:
            self.write(f"* `{term}`: {escape(description)}\n")
        self.write("\n")

    def _write_code(self, code: str) -> None:
        self.write(f"```text\n{code}\n```\n\n")


def escape(text: str) -> str:
    """Return help text as one line of Markdown, in which only options are marked up."""
    line = re.sub(r"[\\`*_<>\[\]{}&#|]", r"\\\g<0>", " ".join(text.split()))
    return re.sub(r"(?<![^ (])--[a-z][a-z0-9-]*", r"`\g<0>`", line)


def list_commands() -> str:
    lines = []
    for heading, commands in main.SECTIONS.items():
        lines += ["", f"## {heading}", ""]
        for name, (_, summary) in commands.items():
            lines.append(f"* [`zlb {name}`](commands/{name}.md): {escape(summary)}")
    return "\n".join(lines)


def describe_commands() -> Iterator[tuple[str, str]]:
    """Yield the name and the page of each command."""
    for context in _subcommands(click.Context(main.zlb, info_name="zlb")):
        yield str(context.info_name), _describe(context, level=1)


def make_pages() -> dict[Path, str]:
    pages = {f"commands/{name}.md": text for name, text in describe_commands()}
    pages["commands.md"] = INTRODUCTION + list_commands()
    return {REFERENCE / name: re.sub(r"\n{3,}", "\n\n", text).rstrip() + "\n" for name, text in pages.items()}


def _describe(context: click.Context, level: int) -> str:
    formatter = MarkdownHelp(level + 1)
    context.command.format_help(context, formatter)
    sections = [f"{'#' * level} {context.command_path}\n", formatter.getvalue()]
    sections += [_describe(child, level + 1) for child in _subcommands(context)]
    return "\n".join(sections)


def _subcommands(parent: click.Context) -> Iterator[click.Context]:
    if not isinstance(parent.command, click.Group):
        return
    for name in parent.command.list_commands(parent):
        command = parent.command.get_command(parent, name)
        if command is not None and not command.hidden:
            yield click.Context(command, parent, name, **command.context_settings)


if __name__ == "__main__":
    for path, page in make_pages().items():
        path.write_text(page, encoding="utf-8")
