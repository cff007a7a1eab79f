"""What a call sees of its worker through `multiprocessing`, which has not started that process."""

import os
import sys


def choose_process_name(name: str | None) -> str | None:
    """Replace the default. Programs name files after their workers, so it must also differ between machines."""
    if name != "MainProcess":
        return name
    import socket

    return f"ZlbWorker-{os.getpid()}@{socket.gethostname()}"


def name_process() -> None:
    if current_process := getattr(sys.modules.get("multiprocessing"), "current_process", None):
        current_process().name = choose_process_name(current_process().name)
