"""Generates a page for each command from its `--help`, with the same groups of options.

An option that several commands have in the same words is described once, and the others link to that.

The pages are committed. After changing an option, run `python -m docs.site.command_reference`.
"""

import re
import textwrap
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path

import click

from zlb.cli import main

REFERENCE = Path(__file__).resolve().parents[1] / "reference"
INTRODUCTION = """\
# Commands

These pages are generated from the text of `zlb help COMMAND`. [Command line](cli.md) explains endpoints, environment
variables and exit codes. Every command has `-h`, `--help` and `--version`.
"""
EVERYWHERE = "-h, --help", "--version"
SHARED = "[Shared options](../commands.md#shared-options)"
SHARED_MIN = 9
"""So many commands make an option a shared one."""
LINKED_WORDS_MIN = 6
"""A shorter description is repeated, rather than replaced by a link."""

Row = tuple[str, str]
"""An option, and its description."""


class MarkdownHelp(click.HelpFormatter):
    """A help formatter that writes Markdown, with headings at the given level.

    It omits the rows in `elsewhere`, which has the reference to each.
    """

    def __init__(self, level: int, elsewhere: Mapping[Row, str]) -> None:
        super().__init__(width=100)
        self._level = level
        self._elsewhere = elsewhere
        self._heading = ""
        self._omitted: dict[str, list[str]] = defaultdict(list)
        """By their reference: the names of the options that it has omitted."""

    def write_usage(self, prog: str, args: str = "", prefix: str | None = None) -> None:
        self._write_code(f"{prog} {args}")

    def write_heading(self, heading: str) -> None:
        self._heading = heading

    def write_text(self, text: str) -> None:
        for paragraph in text.split("\n\n"):
            if "\b\n" in paragraph:  # click's mark for lines that must not be wrapped
                self._write_code(textwrap.dedent(paragraph.partition("\b\n")[2]))
            else:
                self.write(f"{escape(paragraph)}\n\n")

    def write_dl(self, rows: Iterable[Row], col_max: int = 30, col_spacing: int = 2) -> None:
        if self._heading == "Commands":  # each has a section of its own
            return
        lines = []
        for row in rows:
            if row in self._elsewhere:
                self._omitted[self._elsewhere[row]].append(f"`{_name_option(row)}`")
            elif row[0] not in EVERYWHERE:
                lines.append(_show_row(row))
        if lines:
            self.write(f"{'#' * self._level} {escape(self._heading)}\n\n")
            self.write("\n".join(lines) + "\n\n")

    def write_references(self) -> None:
        for reference, names in self._omitted.items():
            self.write(f"{reference}: {', '.join(names)}\n\n")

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
    users = _list_users()
    shared = _choose_shared(users)
    for command in _subcommands(click.Context(main.zlb, info_name="zlb")):
        sections = [_describe(context, users, shared) for context in _walk(command)]
        yield str(command.info_name), "\n".join(sections)


def make_pages() -> dict[Path, str]:
    pages = {f"commands/{name}.md": text for name, text in describe_commands()}
    shared = "\n".join(map(_show_row, _choose_shared(_list_users())))
    pages["commands.md"] = f"{INTRODUCTION}{list_commands()}\n\n## Shared options\n\n{shared}"
    return {REFERENCE / name: re.sub(r"\n{3,}", "\n\n", text).rstrip() + "\n" for name, text in pages.items()}


def _list_users() -> dict[Row, list[str]]:
    """Return the commands that have each option, those without a parent first."""
    users = defaultdict(list)
    contexts = _walk(click.Context(main.zlb, info_name="zlb"))
    for context in sorted(contexts, key=lambda context: context.command_path.count(" ")):
        for parameter in context.command.params:
            row = parameter.get_help_record(context)
            if row is not None and row[0] not in EVERYWHERE:
                users[row].append(context.command_path)
    return users


def _choose_shared(users: Mapping[Row, list[str]]) -> list[Row]:
    """Of several descriptions of one option, only the most frequent is shared."""
    by_name: dict[str, Row] = {}
    for row in sorted(users, key=lambda row: -len(users[row])):
        if len(users[row]) >= SHARED_MIN:
            by_name.setdefault(_name_option(row), row)
    return [by_name[name] for name in sorted(by_name)]


def _describe(context: click.Context, users: Mapping[Row, list[str]], shared: list[Row]) -> str:
    path = context.command_path
    elsewhere = dict.fromkeys(shared, SHARED)
    for row, commands in users.items():
        if commands[0] != path and len(row[1].split()) >= LINKED_WORDS_MIN:
            elsewhere.setdefault(row, _refer_to(commands[0]))
    level = path.count(" ")
    formatter = MarkdownHelp(level + 1, elsewhere)
    context.command.format_help(context, formatter)
    formatter.write_references()
    return f"{'#' * level} {path}\n\n{formatter.getvalue()}"


def _refer_to(path: str) -> str:
    words = path.split()
    return f"As in [`{path}`]({words[1]}.md#{'-'.join(words)})"


def _name_option(row: Row) -> str:
    return next(word for word in row[0].split() if word.startswith("--"))


def _show_row(row: Row) -> str:
    term, description = row
    return f"* `{term}`: {escape(description)}"


def _walk(context: click.Context) -> Iterator[click.Context]:
    yield context
    for child in _subcommands(context):
        yield from _walk(child)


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
