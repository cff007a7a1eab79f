"""A job ruins `notes.txt`, and the user deletes it. Undoing then restores it, because that overwrites nothing."""

from collections.abc import Sequence
from functools import cached_property

from zlb.protocols.undo.steps import Action, Kind
from zlb.workspace.undo.record import RecordedDelivery, UndoRecord, read_jobs


class VacatedPaths:
    """Decides for all deliveries of one job which steps are undone although their path is vacant now."""

    def __init__(self, record: UndoRecord, deliveries: Sequence[RecordedDelivery]) -> None:
        self._record = record
        self._replaced_at: dict[str, int] = {}
        """By path: the position of the first step that has replaced a file or link of the user's."""
        created = set()
        for delivery in deliveries:
            for position, step in delivery.steps.items():
                if step.before.kind not in (Kind.FILE, Kind.LINK):
                    created.add(step.path)
                elif step.action is Action.PUT and step.path not in created:
                    self._replaced_at.setdefault(step.path, position)

    def may_refill(self, position: int, delivery: RecordedDelivery) -> bool:
        path = delivery.steps[position].path
        if path not in self._replaced_at or position < self._replaced_at[path]:  # an append keeps no version
            return False
        return self._changed_ns.get(path, 0) < delivery.line.wall_ns  # else that job must be undone first

    @cached_property
    def _changed_ns(self) -> dict[str, int]:
        """When another job that is not undone has last changed each path."""
        times: dict[str, int] = {}
        for job, history in read_jobs(self._record.state_dir):
            if job == self._record.job:
                continue
            for delivery in history.deliveries:
                for step in delivery.steps.values():
                    times[step.path] = max(times.get(step.path, 0), delivery.line.wall_ns)
        return times
