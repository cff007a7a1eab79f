"""What printing the results of a run takes. A detached job stores this, so fields are only appended."""

import os
from functools import lru_cache

from msgspec import Struct

from zlb.commands.line.placeholders import Item, PlaceholderSyntax, Template
from zlb.commands.line.template import CommandTemplate
from zlb.maps.halting import HaltRule

_find_template = lru_cache(maxsize=16)(CommandTemplate)
_find_tag_template = lru_cache(maxsize=16)(Template)


class RunDisplay(Struct, array_like=True, frozen=True):
    """The command line of a run, and the options that decide how its output appears."""

    text: str
    syntax: PlaceholderSyntax
    takes_values: bool
    """False if the items only count the commands, as with `-N0`."""
    transfers_files: bool
    checkpoint: str = ""
    keeps_order: bool = False
    is_live: bool = False
    tags_lines: bool = False
    uses_volunteers: bool = False
    halts_on_success: bool = False
    prints_json: bool = False
    items_are_commands: bool = False
    echo_stream: int = 0
    """The stream, 1 or 2, on which each command is printed before its output; otherwise 0."""
    job_log: bytes = b""
    """The absolute path of `--joblog`."""
    appends_to_log: bool = False
    halt: HaltRule | None = None
    """A job of an earlier release has only `halts_on_success`."""
    tag_text: bytes = b""
    """The template of `--tagstring`."""
    is_piped: bool = False
    """Whether the items describe blocks of stdin."""

    @property
    def name(self) -> str:
        """What errors call the command."""
        return _find_template(self.text, self.syntax, 0, self.is_piped).text

    def show(self, item: Item, number: int, slot: int = 1) -> str:
        """Return an item's command as it could be typed."""
        if self.items_are_commands:
            return " ".join(item)
        template = _find_template(self.text, self.syntax, self._count_values(item), self.is_piped)
        return template.show(template.read(item, number, slot))

    def cut_tag(self, item: Item, number: int) -> tuple[bytes, ...]:
        """Return what begins each line of an item's output, cut at each `{%}`. Without tags, return nothing."""
        if not self.tags_lines:
            return ()
        if self.tag_text:
            template = _find_tag_template(os.fsdecode(self.tag_text), self.syntax, self._count_values(item))
            pieces = template.fill_around_slots(item, number)
        else:
            pieces = ["" if self.is_piped else " ".join(item)]
        pieces[-1] += "\t"
        return tuple(map(os.fsencode, pieces))

    def make_tag(self, item: Item, number: int, slot: int = 1) -> bytes:
        return str(slot).encode().join(self.cut_tag(item, number))

    def _count_values(self, item: Item) -> int:
        return len(item) if self.takes_values else 0
