"""The rich console of all commands. Import it late: rich is slow to load."""

import sys
from collections.abc import Iterable
from typing import Any, TextIO

from rich.console import Console, ConsoleOptions, RenderableType
from rich.segment import Segment

from zlb.cli.output.terminal import unfiltered
from zlb.core.humanize import escape_controls


class SafeConsole(Console):
    """Sends rich's own styles and cursor movements to the terminal, but escapes those inside the rendered text."""

    def __init__(self, file: TextIO | None = None, **options: Any) -> None:
        super().__init__(file=unfiltered(file or sys.stdout), **options)

    def render(self, renderable: RenderableType, options: ConsoleOptions | None = None) -> Iterable[Segment]:
        """Escape every segment that rich has not marked as a control code."""
        for segment in super().render(renderable, options):
            yield segment if segment.control else segment._replace(text=escape_controls(segment.text))
