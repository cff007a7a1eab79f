"""`map(key=...)`: the user says what identifies an item, because its arguments differ from run to run."""

from collections.abc import Callable, Sequence
from operator import attrgetter

from zlb.calls.program.submitter.digests import ArgumentWalk, Cache, ValueWalk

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
        self._first_calls: dict[bytes, tuple[int, bytes]] = {}
        """By key: the number of the first call that has it, and the digest of its arguments."""

    def list_keys(self, number: int, row: Sequence[object]) -> list[Sequence[object]]:
        """Return the row that stands for a call's arguments: its key, and the files and own code among them.

        Raise what the user's function raises, and `ValueError` if other arguments have had the same key.
        """
        try:
            identity = [KEY, self._key(*row)]
        except StopIteration as error:  # it would look like the end of the input
            raise RuntimeError("key raised StopIteration") from error
        code: Sequence[object] = ()
        try:
            arguments = ArgumentWalk.digest_row(row, self._argument_cache)
        except RecursionError:  # one reason to give a key
            values = b"call %d" % number
        except Exception:  # noqa: BLE001 - a missing file or a failed future, which the checkpoint reports
            return [row]
        else:
            values = arguments.values
            identity += sorted({file for file, _ in arguments.files}, key=lambda file: file.name)
            code = sorted(dict.fromkeys(arguments.code), key=attrgetter("__qualname__"))
        self._check_unique(number, identity, values)
        return [[*identity, *code]]

    def _check_unique(self, number: int, identity: Sequence[object], values: bytes) -> None:
        try:
            digest = ValueWalk.digest_row(identity, self._key_cache)
        except Exception:  # noqa: BLE001 - the checkpoint reports a key that cannot be compared
            return
        if len(self._first_calls) < CHECKED_MAX and not digest.opaque:
            self._first_calls.setdefault(digest.key, (number, values))
        first, first_values = self._first_calls.get(digest.key, (number, values))
        if first_values != values:
            raise ValueError(
                f"calls {first} and {number} have different arguments but the same key, so one could get the "
                "result of the other: let key= return all that tells them apart"
            )
