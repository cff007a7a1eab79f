"""Measures how old the file contents are that clients read, given the writes that were acknowledged before.

Each write has a content of its own, its version. So every read shows which write it saw.
"""

from dataclasses import dataclass, field
from typing import NamedTuple

from zlb.core.timers import NEVER


class FileRead(NamedTuple):
    """A read of file `number`: the version that came, and when the file was opened and the read began, in ns."""

    number: int
    version: int
    opened_at: int
    began_at: int


@dataclass(slots=True)
class _Written:
    """A write, and when it was acknowledged to its writer."""

    version: int
    acknowledged_at: int = NEVER


@dataclass(slots=True)
class FileHistory:
    """All writes, in the order of the server, and all reads."""

    reads: list[FileRead] = field(default_factory=list)
    lost: int = 0
    """The number of acknowledged writes that were lost when the power failed."""
    _written: dict[int, list[_Written]] = field(default_factory=dict)

    def on_write(self, number: int, version: int) -> None:
        """Add a write that the server has performed, at least in memory."""
        self._written.setdefault(number, []).append(_Written(version))

    def on_acknowledged(self, now: int, number: int, version: int) -> None:
        """Note that a write was acknowledged to its writer."""
        for written in self._written[number]:
            if written.version == version:
                written.acknowledged_at = min(written.acknowledged_at, now)

    def on_power_loss(self, number: int, version: int) -> None:
        """Remove the writes after `version`, which the server has lost."""
        written = self._written.get(number, [])
        while written and written[-1].version != version:
            self.lost += written.pop().acknowledged_at < NEVER

    def find_ages(self) -> list[tuple[int, int]]:
        """Return the age of each read in ns: when it began, and when its client had opened the file.

        The age is the time since a newer version was acknowledged. With linearizable reads it is 0 when they begin,
        with close-to-open consistency when the file is opened.
        """
        outdated_at: dict[tuple[int, int], int] = {}
        for number, all_written in self._written.items():
            at = NEVER
            for written in reversed(all_written):
                outdated_at.setdefault((number, written.version), at)
                at = min(at, written.acknowledged_at)
            outdated_at[number, 0] = at
        ages = []
        for read in self.reads:
            # a lost write was the latest when it was read
            at = outdated_at.get((read.number, read.version), NEVER)
            ages.append((max(0, read.began_at - at), max(0, read.opened_at - at)))
        return ages
