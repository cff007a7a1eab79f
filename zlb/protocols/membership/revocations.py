"""What a grid has revoked: a set that only grows.

The owner signs numbered lists, each with all that it knows to be revoked. Believing only the highest number is not
enough: an owner that was restored from a backup has forgotten entries, and uses their numbers again. Members cannot
sign a union, so they keep and pass on every list that has an entry which the others lack. When the owner receives
those, it signs their union, and one list remains.
"""

import math
from collections.abc import Callable, Collection, Iterable

from zlb.wire.membership_messages import Revocation, SignedByGrid


class RevocationSet:
    """The union of signed lists. `read` returns the content of a list, or None if its signature is wrong."""

    def __init__(
        self, read: Callable[[SignedByGrid], Revocation | None], lists: Iterable[SignedByGrid] = ()
    ) -> None:
        self._read = read
        self._contents: dict[SignedByGrid, Revocation] = {}
        self.lists: tuple[SignedByGrid, ...] = ()
        """Enough lists to prove every entry, the highest number first."""
        self.curves: dict[bytes, None] = {}
        """CURVE keys. Like the next two, they are in the order in which they were learnt."""
        self.signing_keys: dict[bytes, None] = {}
        self.invitations: dict[bytes, int] = {}
        """When each withdrawn invitation was withdrawn, by its id."""
        for signed in lists:
            self.add(signed)

    @property
    def number(self) -> int:
        """The highest number of a list; 0 if there is none."""
        return self._contents[self.lists[0]].number if self.lists else 0

    def has_machine(self, curve: bytes, signing: bytes) -> bool:
        """Return whether either key of a machine is revoked."""
        return curve in self.curves or signing in self.signing_keys

    def find_latest(self) -> Revocation | None:
        """Return the list with the highest number; None unless there is exactly one."""
        latest = [content for content in self._contents.values() if content.number == self.number]
        return latest[0] if len(latest) == 1 else None

    def add(self, signed: SignedByGrid) -> bool:
        """Merge a list. Return whether it is news, and has to be stored and passed on."""
        if signed in self._contents or (content := self._read(signed)) is None:
            return False
        if content.number < self.number and _is_covered(content, self._contents.values()):
            return False
        self.curves |= dict.fromkeys(content.revoked)
        self.signing_keys |= dict.fromkeys(content.signing_keys)
        for invitation, at_s in content.invitations:
            self.invitations[invitation] = min(at_s, self.invitations.get(invitation, at_s))
        self._contents[signed] = content
        self._drop_covered_lists()
        return True

    def _drop_covered_lists(self) -> None:
        """Lists with the highest number stay, so that the owner can see if it has used that number twice."""
        ascending = sorted(
            self._contents, key=lambda signed: (self._contents[signed].number, signed.signature)
        )
        highest = self._contents[ascending[-1]].number
        for signed in ascending:
            content = self._contents[signed]
            others = [other for other in self._contents.values() if other is not content]
            if content.number < highest and _is_covered(content, others):
                del self._contents[signed]
        self.lists = tuple(signed for signed in reversed(ascending) if signed in self._contents)


def _is_covered(content: Revocation, others: Collection[Revocation]) -> bool:
    """Return whether the other lists have all entries of one. An invitation must not be withdrawn later in them."""
    withdrawals = sorted((entry for other in others for entry in other.invitations), reverse=True)
    earliest = dict(withdrawals)
    return (
        not set(content.revoked).difference(*(other.revoked for other in others))
        and not set(content.signing_keys).difference(*(other.signing_keys for other in others))
        and all(earliest.get(invitation, math.inf) <= at_s for invitation, at_s in content.invitations)
    )
