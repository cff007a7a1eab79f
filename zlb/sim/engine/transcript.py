"""Records all events of a simulation, and hashes them: the same seed has the same digest in every process."""

import hashlib
from collections import deque

import msgspec

ENCODER = msgspec.msgpack.Encoder(enc_hook=repr)
"""Encodes events for the digest. To write them as text took a tenth of a simulation's time."""


class Transcript:
    """Hashes all events, and keeps the last `keep` of them to show."""

    def __init__(self, keep: int) -> None:
        self._digest = hashlib.blake2b(digest_size=8)
        self._kept: deque[tuple[int, str, object]] = deque(maxlen=keep)
        self.count = 0

    def add(self, now: int, who: str, what: object) -> None:
        """Record that `what` happened to `who`."""
        one = now, who, what
        try:
            self._digest.update(ENCODER.encode(one))
        except OverflowError:  # an integer of more than 64 bits
            self._digest.update(repr(one).encode())
        self._kept.append(one)
        self.count += 1

    @property
    def lines(self) -> list[str]:
        """The last events, one a line."""
        return [f"{now / 1e9:.6f} {who} {what!r}" for now, who, what in self._kept]

    @property
    def digest(self) -> str:
        """The hash of all events so far."""
        return self._digest.hexdigest()
