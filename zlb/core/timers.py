"""Named deadlines. The driver asks for the earliest, so no timer can be left running."""

NEVER = 1 << 62
"""ns; later than any deadline."""


class Timers:
    """Deadlines by name, in ns of the driver's clock."""

    __slots__ = ("_at",)

    def __init__(self) -> None:
        self._at: dict[str, int] = {}

    def set(self, name: str, at: int) -> None:
        """Set or move the deadline `name`."""
        self._at[name] = at

    def cancel(self, name: str) -> None:
        """Remove the deadline `name`, if there is one."""
        self._at.pop(name, None)

    def next(self) -> int:
        """Return the earliest deadline, or `NEVER`."""
        return min(self._at.values()) if self._at else NEVER

    def __contains__(self, name: str) -> bool:
        return name in self._at

    def due(self, now: int) -> list[str]:
        """Remove and return the names whose deadline has passed, earliest first."""
        if not self._at:
            return []
        names = sorted((name for name, at in self._at.items() if at <= now), key=self._at.__getitem__)
        for name in names:
            del self._at[name]
        return names
