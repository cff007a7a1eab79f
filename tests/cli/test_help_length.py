"""The help of every command stays short. Details belong in the manual."""

import re
import textwrap
from collections.abc import Iterable, Iterator

import click
import pytest

from zlb.cli.main import zlb

WIDTH = 78
"""What click uses of a terminal with 80 columns."""
NOTES = re.compile(r"  \[.*")
"""The default, the variable and the range that follow the description of an option."""
INTRODUCTION_WORDS_MAX = 90


class OptionLengths(click.HelpFormatter):
    """A formatter that collects the options that take over two lines, or over three with their notes."""

    def __init__(self) -> None:
        super().__init__(width=WIDTH)
        self.too_long: list[str] = []

    def write_dl(self, rows: Iterable[tuple[str, str]], col_max: int = 30, col_spacing: int = 2) -> None:
        texts = dict(rows)
        first_column = min(max(map(len, texts)), col_max) + col_spacing
        room = WIDTH - self.current_indent - first_column
        for name, text in texts.items():
            description = NOTES.sub("", text)
            if len(textwrap.wrap(description, room)) > 2 or len(textwrap.wrap(text, room)) > 3:
                self.too_long.append(name)


def find_long_options(context: click.Context) -> list[str]:
    formatter = OptionLengths()
    context.command.format_options(context, formatter)
    return formatter.too_long


def walk(command: click.Command, parent: click.Context | None = None) -> Iterator[click.Context]:
    context = click.Context(command, parent, command.name, **command.context_settings)
    yield context
    if isinstance(command, click.Group):
        for name in command.list_commands(context):
            yield from walk(command.get_command(context, name), context)


CONTEXTS = {context.command_path: context for context in walk(zlb)}


@pytest.mark.parametrize("path", CONTEXTS)
def test_help_is_short(path: str) -> None:
    context = CONTEXTS[path]
    assert find_long_options(context) == []
    assert len(context.command.help.split()) <= INTRODUCTION_WORDS_MAX


def test_subcommands_are_checked() -> None:
    assert {"zlb run", "zlb grid add", "zlb sim balance"} <= set(CONTEXTS)


def test_long_descriptions_and_notes_are_found() -> None:
    options = [
        click.Option(["--fits"], help="word " * 24),
        click.Option(["--long"], help="word " * 25),
        click.Option(["--note"], help="word", show_default="word " * 40),
    ]
    context = click.Context(click.Command("example", params=options))
    assert find_long_options(context) == ["--long TEXT", "--note TEXT"]
