"""Starts threads for work that is tried again later, such as a lookup or a renewal.

No thread can start at a container's limit of processes. That must not end the connection over which a result is about
to arrive.
"""

import logging
import threading
from collections.abc import Callable


def try_thread(name: str, function: Callable[..., object], *arguments: object) -> threading.Thread | None:
    """Return a daemon thread that calls the function; None if no thread can start now."""
    thread = threading.Thread(target=function, args=arguments, name=name, daemon=True)
    try:
        thread.start()
    except RuntimeError as error:
        logging.getLogger("zlb").debug("the thread %r is put off: %s", name, error)
        return None
    return thread
