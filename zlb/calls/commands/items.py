"""The items of `zlb run`: from the command line or from stdin, and as the arguments of calls."""

from __future__ import annotations

import glob
import os
import threading
import time
from collections.abc import Iterable, Sequence
from functools import partial
from itertools import chain
from queue import Empty, Queue
from typing import NamedTuple

from zlb.calls.commands.execution import ShellCommand
from zlb.calls.commands.template import CommandTemplate, Item, Template
from zlb.calls.input_files import File, OutputPatterns, check_relative
from zlb.core.text_input import InputError, split_items
from zlb.drivers.input_files import CHUNK_BYTES

SEPARATOR = ":::"
PATIENCE_S = 0.5
"""Input that ends this soon is counted first, so that progress has a total. Else items start as they arrive."""
COUNTED_CHUNKS_MAX = 256


def split_sources(words: Sequence[str]) -> tuple[str, list[list[str]]]:
    """Return the command, and the items after each `:::`. Raise `ValueError`."""
    groups: list[list[str]] = [[]]
    for word in words:
        if word in ("::::", ":::+", "::::+"):
            raise ValueError(f"{word} is not supported: pass items after {SEPARATOR} or on stdin")
        if word == SEPARATOR:
            groups.append([])
        else:
            groups[-1].append(word)
    if not (command := " ".join(groups[0])).strip():
        raise ValueError("no command was given; for example: zlb run 'xz -k {}' ::: *.log")
    return command, groups[1:]


def read_items(descriptor: int, is_exact: bool) -> Iterable[Item]:
    """Return the lines of a stream, or with `is_exact` what NUL bytes separate. Raise `InputError`."""
    arrived: Queue[bytes | OSError] = Queue(COUNTED_CHUNKS_MAX)

    def read() -> None:
        try:
            for chunk in iter(partial(os.read, descriptor, CHUNK_BYTES), b""):
                arrived.put(chunk)
            arrived.put(b"")
        except OSError as error:
            arrived.put(error)

    def take(timeout: float | None = None) -> bytes:
        if isinstance(chunk := arrived.get(timeout=timeout), OSError):
            raise InputError("<stdin>", chunk.strerror or str(chunk))
        return chunk

    threading.Thread(target=read, name="zlb-stdin", daemon=True).start()
    early, deadline = list[bytes](), time.monotonic() + PATIENCE_S
    try:
        while len(early) < COUNTED_CHUNKS_MAX:
            if not (chunk := take(max(0, deadline - time.monotonic()))):
                return [(os.fsdecode(item),) for item in split_items(early, "<stdin>", is_exact)]
            early.append(chunk)
    except Empty:
        pass
    return ((os.fsdecode(item),) for item in split_items(chain(early, iter(take, b"")), "<stdin>", is_exact))


class CommandPlan(NamedTuple):
    """What to run for each item, and with which files."""

    command: CommandTemplate
    common_files: Sequence[File]
    sends: Sequence[Template]
    returns: Sequence[Template]

    def make_function(self) -> ShellCommand:
        command = self.command
        return ShellCommand(command.text, command.script, command.words, command.program)

    def make_arguments(self, item: Item, number: int) -> tuple[object, ...]:
        """Return the argument for `ShellCommand`. It is also what a checkpoint knows the item by."""
        values = self.command.read(item, number)
        if "\0" in "".join(item):
            return values, "the item has a zero byte: use -0 for input from find -print0"
        try:
            files = [_open(send.fill(item, number)) for send in self.sends]
            patterns = [
                check_relative(name.fill(item, number, glob.escape), "--return") for name in self.returns
            ]
        except ValueError as error:
            return values, str(error)
        if files or patterns:
            return values, self.command.find_problem(values), OutputPatterns(tuple(patterns)), *files
        return values, self.command.find_problem(values)


def make_plan(command: str, sources: int, sends: Sequence[str], returns: Sequence[str]) -> CommandPlan:
    """Raise `ValueError` for all that is wrong whatever the item."""
    for option, texts in (("--send", sends), ("--return", returns)):
        for text in texts:
            if not (check_relative(text, option) or (text and option == "--send")):
                raise ValueError(f"{option} needs the name of a file, not {text!r}")
    templates = [Template(text, sources) for text in sends]
    common = [_open(send.text) for send in templates if not send.fields]
    own = [send for send in templates if send.fields]
    return CommandPlan(
        CommandTemplate(command, sources), common, own, [Template(text, sources) for text in returns]
    )


def _open(path: str) -> File:
    check_relative(path, "--send")
    try:
        return File(path, writable=True)  # compressors refuse a file that has other links
    except OSError as error:
        raise ValueError(f"cannot send {path!r}: {error.strerror}") from None
