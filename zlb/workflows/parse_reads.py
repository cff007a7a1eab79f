"""Records the files that a Snakefile opens while it is parsed, such as a sample sheet.

Every job needs them, even if they are also another job's input. Snakemake imports its plugins before it parses, and
creates the executor only afterwards, so the recording has to begin at import.
"""

import os
import sys
import traceback
from collections.abc import Callable
from functools import partial
from typing import Any

opened_paths: set[str] = set()


def start_recording(on_first_read: Callable[[], None]) -> None:
    """`on_first_read` is called as the first Snakefile is opened."""
    sys.addaudithook(partial(_audit, on_first_read))


def _audit(on_first_read: Callable[[], None], event: str, arguments: tuple[Any, ...]) -> None:
    if event == "open" and not isinstance(arguments[0], int) and _is_parsing():
        is_first = not opened_paths
        opened_paths.add(os.path.abspath(os.fsdecode(arguments[0])))
        if is_first:
            on_first_read()


def _is_parsing() -> bool:
    stack = traceback.walk_stack(sys._getframe())
    return any(frame.f_code.co_qualname == "Workflow.include" for frame, _ in stack)
