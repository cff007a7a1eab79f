"""What a delivery has written may be the last copy of what it has deleted, so the deleted files come back first."""

import os
from collections.abc import Iterator, Mapping

from zlb.protocols.undo.steps import Action, Kind, UndoStep


class Deletions:
    """Relates the steps of one delivery, by their positions, to the files that it has deleted."""

    def __init__(self, steps: Mapping[int, UndoStep]) -> None:
        self._steps = steps
        first = {step.path: step.before.kind for step in reversed(list(steps.values()))}
        last = {step.path: step.after.kind for step in steps.values()}
        self.deleted = {path for path in first if first[path] is Kind.FILE and last[path] is not Kind.FILE}
        self.written = {
            step.path
            for step in steps.values()
            if step.action in (Action.PUT, Action.APPEND) and last[step.path] is Kind.FILE
        }

    def order_steps(self) -> tuple[list[int], list[int]]:
        """Return the steps that bring the deleted files back, and then the others. In both, the latest is first.

        The former include whatever has taken the place of such a file or of its directory, in any letter case.
        """
        put = {step.path for step in self._steps.values() if step.action is Action.PUT}
        places = {above.casefold() for path in self.deleted for above in _walk_up(path) if above in put}
        earliest = min((at for at, step in self._steps.items() if step.path in self.deleted), default=None)
        needed, others = [], []
        for position, step in reversed(list(self._steps.items())):
            is_folder_mode = step.action is Action.MODE and step.after.kind is Kind.DIRECTORY
            is_later = earliest is not None and position >= earliest
            if is_later and (is_folder_mode or not places.isdisjoint(_walk_up(step.path.casefold()))):
                needed.append(position)
            else:
                others.append(position)
        return needed, others


def _walk_up(path: str) -> Iterator[str]:
    while path != (parent := os.path.dirname(path)):
        yield path
        path = parent
