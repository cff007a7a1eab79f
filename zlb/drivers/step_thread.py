"""A thread for slow steps, such as writing files, which would make a reactor miss its heartbeats."""

import logging
import queue
import threading
from collections.abc import Callable

from zlb.green_threads import make_queue


class StepThread:
    """Runs steps in the order of `submit`. One that raises is logged with the text `failure`, and the next follows."""

    def __init__(self, name: str, failure: str) -> None:
        self._failure = failure
        self._steps: queue.SimpleQueue[Callable[[], None] | None] = make_queue()
        self._thread = threading.Thread(target=self._run, name=name, daemon=True)
        self._thread.start()

    def submit(self, step: Callable[[], None]) -> None:
        self._steps.put(step)

    def close(self) -> None:
        """End the thread after the steps that it has."""
        self._steps.put(None)

    def join(self) -> None:
        """Close it, and wait for its steps."""
        self.close()
        self._thread.join()

    def _run(self) -> None:
        while step := self._steps.get():
            try:
                step()
            except OSError as error:
                logging.getLogger("zlb").warning("%s: %s", self._failure, error)
            except BaseException:
                logging.getLogger("zlb").exception("%s", self._failure)
            del step  # it may hold large data
