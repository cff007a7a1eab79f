"""Replaces a project's path by that of a worker's copy in what a call gets, and the reverse in what it returns.

Values are translated as pickles. That reaches strings at any depth, in any class and among the keys of dicts, and runs
none of the user's code. A pickle that does not name the project is only searched.
"""

import os
import pickle
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import cache
from pathlib import PurePath

from zlb.workspace.parts import OtherParts, ProjectParts

_BEFORE = r"""(?:^|[\s=:,;(\[{<>|&@`]|://+|:-|(?<!\S)-[A-Za-z])["']*"""
"""What precedes an absolute path, as in `--in=/a`, `-I/a` or `file:///a`, and unlike in `/b/a` or `"$b"/a`."""
_AFTER = r"""(?![^/\\\s"':,;)\]}<>|&`])"""

_STRINGS = frozenset(pickle.SHORT_BINUNICODE + pickle.BINUNICODE + pickle.BINUNICODE8)
_GETS = frozenset(pickle.BINGET + pickle.LONG_BINGET)
_TUPLE_SIZES = {pickle.TUPLE1[0]: 1, pickle.TUPLE2[0]: 2, pickle.TUPLE3[0]: 3}
_MARK = object()


class ProjectPaths:
    """The two directions for one worker. Paths below `kept` are this machine's own, and stay as they are.

    `places` has the path in this worker for each of the submitter's paths of the project. The real one comes first.
    `others` are the further real paths at which this worker has a part, each after its name.

    Only the attribute `home` is a home directory. In `to_home` and in all parameters and local variables, *home* is a
    path as the submitter has it, and *here* is the corresponding path in this worker.
    """

    def __init__(self, places: Mapping[str, str], kept: Iterable[str] = (), others: OtherParts = ()) -> None:
        self.root, self.copy = next(iter(places.items()))
        self.parts = ProjectParts(self.copy, others)
        """With the paths of this worker."""
        self.originals = list(places)
        self.is_overlay = False
        """Whether the copy is an overlay mount, and not a portable copy. `ProjectCopy` sets it after construction."""
        self.home = ""
        """The submitter's home directory, if the project lies in it. `ProjectCopy` sets it after construction, except
        for a copy with a `Mirror`, which provides for `HOME` itself."""
        moved = {home: here for home, here in places.items() if home != here}
        escaped = {_escape(home): here.replace(home, _escape(home)) for home, here in moved.items()}
        staying = {path: path for path in kept if any(is_within(path, home) for home in moved)}
        self._kept = list(staying)
        self.to_copy = PathReplacer(staying | escaped | moved, _BEFORE, _AFTER)
        self.to_home = PathReplacer({here: home for home, here in moved.items()})

    def redirect(self, home: str, here: str) -> None:
        """Let `to_copy` replace a further directory."""
        self.to_copy = PathReplacer({**self.to_copy.replacements, home: here}, _BEFORE, _AFTER)

    def is_kept(self, path: str) -> bool:
        return any(is_within(path, kept) for kept in self._kept)

    def contains(self, path: str) -> bool:
        """Return whether a path of this worker leads into the copy."""
        return self.parts.contains(path)

    def restore(self, here: str, home: str) -> None:
        """Let `to_home` replace a further directory."""
        self.to_home = PathReplacer({**self.to_home.replacements, here: home})


def _escape(path: str) -> str:
    """Return a path as it is typed in a shell."""
    return path.replace(" ", r"\ ")


def is_within(path: str, directory: str) -> bool:
    """Return whether a normalized path is that directory, or lies below it."""
    return path == directory or path.startswith(directory + os.sep)


class PathReplacer:
    """A function that replaces directories in a text. `before` and `after` are patterns that must surround them."""

    def __init__(self, replacements: Mapping[str, str], before: str = "", after: str = "") -> None:
        self.replacements = replacements
        longest_first = sorted(replacements, key=len, reverse=True)
        self._pattern = f"({before})({'|'.join(map(re.escape, longest_first))}){after}"
        self._clues = {_encode(os.path.basename(path)) for path in replacements}
        """The pickle of a `Path` has only its parts."""

    def __call__(self, text: str) -> str:
        if not any(path in text for path in self.replacements):
            return text
        return re.sub(self._pattern, lambda found: found[1] + self.replacements[found[2]], text)

    def occurs_in(self, data: bytes | memoryview) -> bool:
        """Return whether data names one of the directories."""
        if not any(_occurs(os.fsencode(path), data) for path in self.replacements):
            return False
        return re.search(os.fsencode(self._pattern), data) is not None

    def in_pickle[Data: bytes | memoryview](self, data: Data) -> Data | bytes:
        """Translate the strings and paths of a pickle of protocol 4 or 5. Return `data` itself if none changes."""
        if not any(_occurs(clue, data) for clue in self._clues):
            return data
        if not any(_occurs(_encode(text), data) for text in (*self.replacements, "pathlib")):
            return data
        if bytes(data[:2]) not in (pickle.PROTO + b"\4", pickle.PROTO + b"\5"):
            return data
        view = memoryview(data)
        edits = list(_list_edits(view, self))
        if not any(new for _, _, new in edits):
            return data
        pieces: list[bytes | memoryview] = []
        position = 0
        for start, end, new in edits:
            pieces += view[position:start], new
            position = end
        return b"".join([*pieces, view[position:]])


class StreamReplacer:
    """Replaces paths in a stream of bytes, also where one spans two pieces. Binary data stays as it is."""

    def __init__(self, replacements: Mapping[str, str]) -> None:
        self._replacements = {os.fsencode(old): os.fsencode(new) for old, new in replacements.items()}
        self.held = b""
        """The end of the stream so far, which may be the start of a path."""

    def feed(self, data: bytes) -> bytes:
        data = self.held + data
        if b"\0" in data:  # as in an archive, which has the lengths of its contents
            self._replacements = {}
        for old, new in self._replacements.items():
            data = data.replace(old, new)
        end = len(data)
        for old in self._replacements:
            start = data.find(old[:1], max(0, len(data) - len(old)))
            while start >= 0 and not old.startswith(data[start:]):
                start = data.find(old[:1], start + 1)
            if start >= 0:
                end = min(end, start)
        self.held = data[end:]
        return data[:end]


def _list_edits(data: memoryview, replace: Callable[[str], str]) -> Iterator[tuple[int, int, bytes]]:
    """Yield the spans of a pickle that change, with their new opcodes. Frames are optional, and are dropped.

    `stack` is the top of the unpickler's stack, as far as it consists of strings, tuples and classes of `pathlib`. A
    path's parts may be shared with other values, so the old path is built, dropped, and followed by the new one.
    """
    stack: list[object] = []
    memo: list[object] = []
    for code, start, argument, end in _read_opcodes(data):
        if code == pickle.MEMOIZE[0]:
            memo.append(stack[-1] if stack else None)
        elif code in _STRINGS:
            text = str(data[argument:end], "utf-8", "surrogatepass")
            stack.append(text)
            if (new := replace(text)) != text:
                yield start, end, _pickle_text(new)
        elif code in _GETS:
            stack.append(memo[int.from_bytes(data[argument:end], "little")])
        elif code == pickle.FRAME[0]:
            yield start, end, b""
        elif code == pickle.REDUCE[0]:
            if opcodes := _replace_path(stack[-2:], replace):
                yield end, end, opcodes
            stack.clear()
        else:
            _follow(code, stack)


def _follow(code: int, stack: list[object]) -> None:
    """Apply another opcode to the stack. A class of `pathlib` is represented by the opcodes that load it."""
    if code == pickle.MARK[0]:
        stack.append(_MARK)
    elif code == pickle.TUPLE[0] and _MARK in stack:
        start = len(stack) - stack[::-1].index(_MARK)
        stack[start - 1 :] = [tuple(stack[start:])]
    elif 0 < (size := _TUPLE_SIZES.get(code, 0)) <= len(stack):
        stack[-size:] = [tuple(stack[-size:])]
    elif code == pickle.STACK_GLOBAL[0] and stack[-2:-1] in (["pathlib"], ["pathlib._local"]):
        stack[-2:] = [_pickle_text(str(stack[-2])) + _pickle_text(str(stack[-1])) + pickle.STACK_GLOBAL]
    else:
        stack.clear()


def _replace_path(call: list[object], replace: Callable[[str], str]) -> bytes:
    """Return the opcodes that follow a call if it has made a path that changes."""
    match call:
        case [bytes(load_class), tuple(parts)] if all(type(part) is str for part in parts):
            path = str(PurePath(*parts))
            if (new := replace(path)) != path:
                return pickle.POP + load_class + _pickle_text(new) + pickle.TUPLE1 + pickle.REDUCE
    return b""


def _read_opcodes(data: memoryview) -> Iterator[tuple[int, int, int, int]]:
    """Yield each opcode with its start, the start of its argument, and its end. `pickletools.genops` copies data."""
    sizes = _list_argument_sizes()
    start = 0
    while (code := data[start]) != pickle.STOP[0]:
        length_bytes, size = sizes[code]
        argument = start + 1 + length_bytes
        if length_bytes:
            size = int.from_bytes(data[start + 1 : argument], "little")
        yield code, start, argument, argument + size
        start = argument + size


@cache
def _list_argument_sizes() -> dict[int, tuple[int, int]]:
    """Return for each binary opcode the size of its length field, and that of its argument if it has no such field."""
    import pickletools

    length_bytes = {
        pickletools.TAKEN_FROM_ARGUMENT1: 1,
        pickletools.TAKEN_FROM_ARGUMENT4: 4,
        pickletools.TAKEN_FROM_ARGUMENT4U: 4,
        pickletools.TAKEN_FROM_ARGUMENT8U: 8,
    }
    sizes = {}
    for opcode in pickletools.opcodes:
        size = opcode.arg.n if opcode.arg else 0
        if size != pickletools.UP_TO_NEWLINE:
            sizes[ord(opcode.code)] = length_bytes.get(size, 0), size
    return sizes


def _occurs(part: bytes, data: bytes | memoryview) -> bool:
    return re.search(re.escape(part), data) is not None  # a view has no `find`


def _encode(text: str) -> bytes:
    return text.encode("utf-8", "surrogatepass")


def _pickle_text(text: str) -> bytes:
    encoded = _encode(text)
    return pickle.BINUNICODE8 + len(encoded).to_bytes(8, "little") + encoded
