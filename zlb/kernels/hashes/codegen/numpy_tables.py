"""The tables of `message_rows` that take rounds of a hash to compute, for thousands of blocks at once.

Only SHA-1 and digits in two blocks need them. Other searches never import numpy, which takes longer than many run.
"""

from collections.abc import Sequence
from typing import Any

import numpy as np
import numpy.typing as npt

from zlb.kernels.hashes.functions.hash_function import HashFunction, State, compress, expand_block
from zlb.kernels.hashes.functions.words import Words

CACHE_LINE_BYTES = 64


def hash_leading(function: HashFunction, rows: Words, height: int, states: int, blocks: int) -> Words:
    """Return rows without their first `blocks`, which are hashed into the `states` that each row begins with."""
    words = np.asarray(rows).reshape(height, -1).T
    first = states * len(function.initial)
    end = first + blocks * function.block_words
    after: list[Any] = []
    for midstate in np.split(words[:first], states):
        state: State = tuple(midstate)
        for block in np.split(words[first:end], blocks):
            state = compress(function.plain, function, state, list(block))
        after += state
    return np.stack([*after, *words[end:]], axis=1).ravel().data


def make_schedule_columns(
    function: HashFunction, words: Sequence[int], digit_columns: Words, length: int
) -> tuple[tuple[int, ...], Words]:
    """Return the numbers of the schedule words that the low digits in `words` change, and a column for each."""
    added = np.asarray(digit_columns).reshape(len(words), -1)
    block = np.zeros((function.block_words, length), function.typecode)
    block[list(words), : added.shape[1]] = added
    schedule = np.array(expand_block(function.plain, function, list(block)))
    changed = np.flatnonzero(schedule.any(axis=1))
    return tuple(changed.tolist()), _align(schedule[changed])


def make_schedule_quads(function: HashFunction, words: Sequence[int], columns: Words) -> Words:
    """Return `Layout.schedule_quads`, given the result of `make_schedule_columns`."""
    lines = np.asarray(columns).reshape(len(words), -1).T
    table = np.zeros((len(lines), len(function.constants)), function.typecode)
    table[:, [t ^ 3 for t in words]] = lines
    return _align(table)


def _align(table: npt.NDArray[Any]) -> Words:
    """Return a copy that begins on a cache line: a vector that straddles two takes two loads."""
    memory = np.zeros(table.nbytes + CACHE_LINE_BYTES, np.uint8)
    copy = memory[-memory.ctypes.data % CACHE_LINE_BYTES :][: table.nbytes].view(table.dtype)
    copy[:] = table.ravel()
    return copy.data
