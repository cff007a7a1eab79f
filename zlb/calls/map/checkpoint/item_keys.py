"""`map(key=...)`: the user says what identifies an item, because its arguments differ from run to run."""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from contextlib import suppress

from zlb.calls.program.digests import ArgumentWalk, Cache, ValueWalk

KEY = "key="
"""The name of the function among the parts of the code. It also sets keys apart from equal arguments."""
CHECKED_MAX = 100_000
"""So many keys are remembered to find duplicates. The input may be endless."""


class ItemKeys:
    """The keys of one map's items. One thread at a time may use it."""

    def __init__(self, key: Callable[..., object]) -> None:
        self._key = key
        self._key_cache = Cache()
        self._argument_cache = Cache()
        self._numbers: dict[bytes, int] | None = {}
        """The first call with each key. None after the warning about a duplicate."""

    def list_keys(self, number: int, row: Sequence[object]) -> list[Sequence[object]]:
        """Return the row that stands for a call's arguments: its key, and its files, whose contents always count.

        Raise what the user's function raises.
        """
        try:
            identity = [KEY, self._key(*row)]
        except StopIteration as error:  # it would look like the end of the input
            raise RuntimeError("key raised StopIteration") from error
        try:
            arguments = ArgumentWalk.digest_row(row, self._argument_cache)
        except RecursionError:  # one reason to give a key
            pass
        except Exception:  # noqa: BLE001 - a missing file or a failed future, which the checkpoint reports
            return [row]
        else:
            identity += sorted({file for file, _ in arguments.files}, key=lambda file: file.name)
        self._check_unique(number, identity)
        return [identity]

    def _check_unique(self, number: int, identity: Sequence[object]) -> None:
        if self._numbers is None or len(self._numbers) >= CHECKED_MAX:
            return
        first = number
        with suppress(Exception):  # the checkpoint reports a key that cannot be compared
            digest = ValueWalk.digest_row(identity, self._key_cache)
            first = self._numbers.setdefault(digest.key, number)
        if first != number:
            self._numbers = None
            text = "calls %d and %d have the same key, so a later run may give one the result of the other"
            logging.getLogger("zlb").warning(text, first, number)
