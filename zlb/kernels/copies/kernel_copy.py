"""A user's kernel with its globals, from which any process can load as many independent kernels as it needs."""

import io
import os
import pickle
from collections.abc import Mapping, Sequence
from enum import IntEnum
from typing import Any, NamedTuple, cast

from zlb.kernels.copies.buffers import BufferGroup
from zlb.kernels.copies.library_marks import LibraryMarks, require_marks
from zlb.kernels.copies.stand_ins import HashGuard
from zlb.kernels.interface import Kernel, WordKernel


class Slot(IntEnum):
    """What a persistent id of the pickle stands for. Most come with an index."""

    KEPT = 0
    """One of `KernelCopy.kept`."""
    FLAT = 1
    """A copy of one of them."""
    BUFFER = 2
    HASH = 3
    """The built-in function."""


class LoadedCopy(NamedTuple):
    """A kernel of its own. Call `guard.check` before using one of its results."""

    kernel: Kernel
    guard: HashGuard


_latest: dict[bytes, LoadedCopy] = {}
"""By `KernelCopy.key`: see `load_once`."""


class KernelCopy:
    """A sequence of pickles, and what they refer to. The first is the kernel, and the others set its globals."""

    def __init__(self, name: str, pickles: bytes, kept: list[Any], groups: list[BufferGroup]) -> None:
        self.name = name
        self.key = os.urandom(16)
        self.pickles = pickles
        self.kept = kept
        """What belongs to libraries or never changes, and long lists and dicts of plain values."""
        self.groups = groups
        self.marks: LibraryMarks = {}
        """`take_snapshot` sets them."""

    def load(self, is_home: bool = False) -> LoadedCopy:
        """`is_home` says that this process has made the copy. Raise `KernelError`."""
        if not is_home:
            require_marks(self.marks)
        guard = HashGuard()
        file = io.BytesIO(self.pickles)
        loader = _Loader(file, self, hash if is_home else guard)
        kernel = loader.load()
        while file.tell() < len(self.pickles):
            loader.load()
        return LoadedCopy(kernel, guard)

    def load_once(self) -> LoadedCopy:
        """Return the same as last time, unless this process has been asked for another copy since.

        An attribute would not do: a worker examines its function for changes after each batch.
        """
        loaded = _latest.get(self.key) or self.load()
        _latest.clear()
        _latest[self.key] = loaded
        return loaded

    def find_words(self, params: Mapping[str, object], words: Sequence[bytes]) -> list[tuple[int, bytes]]:
        """A copy stands for its kernel in the calls of a word search."""
        kernel, guard = self.load_once()
        found = cast(WordKernel, kernel).find_words(params, words)
        guard.check()
        return found


class _Loader(pickle.Unpickler):
    """An unpickler for one `KernelCopy.load`."""

    def __init__(self, file: io.BytesIO, copy: KernelCopy, hash_function: object) -> None:
        super().__init__(file)
        self._kept, self._hash = copy.kept, hash_function
        self._flat: dict[int, object] = {}
        self._buffers = {index: made for group in copy.groups for index, made in group.open().items()}

    def persistent_load(self, pid: Any) -> Any:
        if type(pid) is not int:  # an object that was pickled in place of another
            return pid
        index, slot = divmod(pid, len(Slot))
        if slot == Slot.KEPT:
            return self._kept[index]
        if slot == Slot.BUFFER:
            return self._buffers[index]
        if slot == Slot.HASH:
            return self._hash
        if index not in self._flat:
            self._flat[index] = self._kept[index].copy()
        return self._flat[index]


def make_id(slot: Slot, index: int = 0) -> int:
    return index * len(Slot) + slot
