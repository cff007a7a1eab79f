"""How one thread, or a signal handler, ends what another thread runs."""

from collections.abc import Callable


class StopToken:
    """Ends what runs elsewhere: `request` may be called from any thread or signal handler, more than once."""

    def __init__(self) -> None:
        self.requested = False
        self._callbacks: list[Callable[[], None]] = []

    def request(self) -> None:
        """Ask everything that was registered to stop, soon."""
        self.requested = True
        self._call_all()

    def on_request(self, callback: Callable[[], None]) -> None:
        """Call `callback` once when a stop is requested; at once if that has happened."""
        self._callbacks.append(callback)
        if self.requested:
            self._call_all()

    def _call_all(self) -> None:
        while self._callbacks:  # without a lock: a signal handler may interrupt this very loop
            try:
                callback = self._callbacks.pop()
            except IndexError:
                return
            callback()
