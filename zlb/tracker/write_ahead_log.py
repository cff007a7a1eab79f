"""Finds damage in SQLite's write-ahead log (https://www.sqlite.org/fileformat2.html#the_write_ahead_log)."""

import struct
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    import numpy as np
    from numpy.typing import NDArray

PAGE_BYTES = 4096
FRAMES_AT_ONCE = 1024

_WAL_HEAD_BYTES = 32
_FRAME_BYTES = 24 + PAGE_BYTES


def check_wal(file: Path) -> None:
    """Raise `ValueError` if a transaction is damaged that was durable before.

    SQLite ends a WAL where a checksum fails, and forgets the rest: right for the transaction that a power cut tore,
    which was never acknowledged. But each is synced before the next is written, so whatever follows a transaction shows
    that it was whole. Damage to the very last one cannot be told from a power cut.
    """
    if not file.exists() or file.stat().st_size <= _WAL_HEAD_BYTES + _FRAME_BYTES:
        return
    import numpy as np  # only after a crash

    with file.open("rb") as wal:
        head = wal.read(_WAL_HEAD_BYTES)
        order = ">" if head[3] & 1 else "<"
        words = np.frombuffer(head[:24], order + "u4")
        sound = struct.unpack(">II", head[24:]) == tuple(_wal_sums(words[None, :], np.zeros((1, 2), "u4"))[0])
        salts, sums = (head[16:24], head[24:]) if sound else (b"", b"")
        ended = committed = False  # SQLite's reading ended; a transaction has ended since
        # Less than a frame at the end is a torn one.
        while count := len(block := wal.read(FRAMES_AT_ONCE * _FRAME_BYTES)) // _FRAME_BYTES:
            frames = np.frombuffer(block[: count * _FRAME_BYTES], "u1").reshape(count, _FRAME_BYTES)
            salts = salts or frames[0, 8:16].tobytes()  # a damaged head: then the first frame knows
            kept = np.ascontiguousarray(frames[:, 16:24])
            before = np.vstack([np.frombuffer(sums.ljust(8, b"\0"), "u1"), kept[:-1]])
            checked = np.ascontiguousarray(np.hstack([frames[:, :8], frames[:, 24:]])).view(order + "u4")
            right = (_wal_sums(checked, before.view(">u4")) == kept.view(">u4")).all(axis=1)
            ours = (frames[:, 8:16] == np.frombuffer(salts, "u1")).all(axis=1)
            ends = frames[:, 4:8].any(axis=1)
            sums = kept[-1].tobytes()
            for is_right, is_ours, is_end in np.stack([right, ours, ends], axis=1).tolist():
                is_valid = sound and is_right and is_ours
                if not is_valid:
                    ended = True
                if ended and is_ours:
                    if committed:
                        raise ValueError("its write-ahead log fails a checksum")
                    committed = is_end


def _wal_sums(words: NDArray[np.uint32], seeds: NDArray[np.uint32]) -> NDArray[np.uint32]:
    """Return SQLite's checksum of each row of `words`, each continued from its pair in `seeds`.

    Word by word it is t[k] = t[k-2] + t[k-1] + word[k], and the last two are the sum: so each word counts as often as a
    Fibonacci number says, which makes it one product, a hundred times faster than Python's steps.
    """
    import numpy as np

    length = words.shape[1]
    numbers = [0, 1]
    while len(numbers) < length + 2:
        numbers.append((numbers[-1] + numbers[-2]) & 0xFFFFFFFF)
    fibonacci = np.array(numbers, np.uint32)
    of_words = np.stack([fibonacci[length - 1 :: -1], fibonacci[length:0:-1]]).T
    of_seeds = np.stack([fibonacci[length - 1 : length + 1], fibonacci[length : length + 2]]).T
    return np.asarray(words.astype(np.uint32) @ of_words + seeds.astype(np.uint32) @ of_seeds, np.uint32)
